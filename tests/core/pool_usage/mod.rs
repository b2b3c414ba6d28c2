//! The usage of a pool's workloads, from the Kubernetes API to the report.

mod history;
mod watch;
