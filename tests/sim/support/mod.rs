//! The simulation harness.

pub mod report;
mod requests;
pub mod site;
pub mod store;
pub mod transport;
