//! Ensures that only one captain acts: the lease, standby captains and fencing.

pub(crate) mod fence;
pub(crate) mod lifecycle;
pub(crate) mod standby;
