//! Decides which servers give a pool its requested cores and memory.
//!
//! [`candidates`] finds the spares, and [`placement`] keeps those that suit the pool. [`workers`]
//! chooses among them with the search in [`select`], and `closest` corrects a choice that is far from the
//! request. If they are too few, [`lending`] looks for workers of other pools. [`scaling`] selects the
//! servers that automation adds and removes, and [`forecast`] predicts them for a later time.

pub mod candidates;
pub(crate) mod closest;
pub(crate) mod combinations;
pub mod forecast;
pub mod lending;
pub mod placement;
pub mod scaling;
pub mod select;
pub mod workers;
