//! Checks that reject a request or add warnings to its preview.

pub(crate) mod availability;
pub(crate) mod etcd_upgrade;
pub mod health;
pub(crate) mod local_volumes;
pub(crate) mod next_boot;
pub mod preflight;
pub mod quota;
pub mod removal;
pub mod skip;
pub mod stored_data;
