//! The simulation harness.

pub mod automation;
pub mod backups;
pub mod control_planes;
mod requests;
pub mod site;
pub mod store;
pub mod transport;
