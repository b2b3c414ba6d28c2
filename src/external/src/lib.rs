//! Clients for everything outside pooldeck: servers, clusters, BMCs, Proxmox and storage.

pub mod allowlist;
pub mod backup;
pub mod certificate;
pub mod download;
pub mod http;
pub mod k8s;
pub mod power;
pub mod proxmox;
pub mod secret;
pub mod ssh;
