//! The tests, with one module for each step or group of steps.

mod claim;
mod cleanup;
mod collect_logs;
mod drain;
mod drill;
mod gate;
mod hardware_probe;
mod kubeadm_errors;
mod node;
mod prepare;
mod recovery;
mod removed_apis;
mod startup;
mod upgrade_containerd;
