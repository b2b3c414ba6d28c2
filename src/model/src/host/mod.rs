//! A single server: how to reach it, its hardware, and what its probes report.

pub mod bmc_health;
pub mod boot_problem;
pub mod claim;
pub mod cni_configuration;
pub mod connect;
pub mod devices;
pub mod disks;
pub mod evidence;
pub mod hardware_id;
pub mod network_mount;
pub mod packages;
pub mod power;
pub mod preflight;
pub mod proxmox;
pub mod server;
pub(crate) mod source_report;
pub(crate) mod ssh_option;
pub mod stored_data;
pub(crate) mod sudo_password;
pub mod sync_latency;
pub mod vm;
pub mod warning;
