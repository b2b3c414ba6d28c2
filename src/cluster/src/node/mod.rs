//! The steps on one Node, which the variable `NODE` names.
//!
//! None of them changes a Node whose machine ID differs from `MACHINE_ID`. Its kubelet can write its
//! annotations, so those are only ever compared with a known value.

pub mod cordon;
pub mod gpus;
pub mod labels;
pub mod ready;
pub mod remove;
pub mod smoke_test;
pub mod startup;
pub mod verify_pool;
