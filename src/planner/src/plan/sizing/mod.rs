//! Decides which servers give a pool its requested cores and memory.
//!
//! [`candidates`] finds the spares, and [`placement`] keeps those that suit the pool. `rank` defines
//! which selection is best, `search` finds it, and `select` confirms it with simulated drains.
//! [`workers`] is the entry point for operations, and [`reach_target`] for automation.
//!
//! If the spares are too few, [`offers`] looks for workers of other pools. [`forecast`] predicts the
//! selections of automation for a later time.

pub mod candidates;
pub(crate) mod combinations;
pub mod forecast;
pub mod offers;
pub mod placement;
pub mod rank;
pub mod reach_target;
pub(crate) mod reason;
mod search;
pub(crate) mod select;
pub(crate) mod surplus;
pub(crate) mod worker_option;
pub mod workers;
