//! The stored state of a fleet, and what is derived from it.

pub mod commands;
pub mod rules;
pub mod run;
pub mod status;
pub mod store;
