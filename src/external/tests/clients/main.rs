//! Tests of the clients for backup storage, Kubernetes and Redfish.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod backup_archive;
mod pool_usage;
mod redfish;
