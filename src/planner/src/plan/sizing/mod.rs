//! Decides which servers give a pool its requested cores and memory.

pub mod candidates;
pub mod forecast;
pub mod lending;
pub mod placement;
pub mod select;
pub mod workers;
