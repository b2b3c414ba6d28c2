//! Sequences of steps that several operations share, with their preconditions.

pub mod backup;
pub mod control_planes;
pub mod endpoint;
pub mod gates;
pub mod gpus;
pub(crate) mod node_test;
pub(crate) mod passing;
pub mod power;
pub(crate) mod reuse;
pub(crate) mod rollout;
pub mod succession;
pub mod warm;
