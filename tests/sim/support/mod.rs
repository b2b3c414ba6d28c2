//! The simulation harness.

pub mod automation;
pub mod backups;
pub mod control_planes;
pub mod rates;
pub mod requests;
pub mod site;
pub mod store;
pub mod transport;
