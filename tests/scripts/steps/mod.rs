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
mod reconfigure_control_plane;
mod reconfigure_kubelet;
mod recovery;
mod removed_apis;
mod restart;
mod rollout;
mod startup;
mod upgrade;
mod upgrade_containerd;
mod upgrade_packages;
