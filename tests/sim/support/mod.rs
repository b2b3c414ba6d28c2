//! The simulation harness.

mod requests;
pub mod site;
pub mod store;
pub mod transport;
