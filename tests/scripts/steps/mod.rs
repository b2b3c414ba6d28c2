//! The tests, with one module for each step or group of steps.

mod claim;
mod cleanup;
mod gate;
mod upgrade_containerd;
