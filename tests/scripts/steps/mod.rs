//! The tests, with one module for each step or group of steps.

mod gate;
mod upgrade_containerd;
