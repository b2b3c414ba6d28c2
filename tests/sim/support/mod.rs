//! The simulation harness.

pub mod automation;
mod requests;
pub mod site;
pub mod store;
pub mod transport;
