//! Tests of the dashboard.

pub mod fixture;
#[path = "../../support/pty.rs"]
pub mod pty;
