//! The tests, with one module for each step or group of steps.

mod api_certificate;
mod backup;
mod claim;
mod cleanup;
mod collect_logs;
mod drain;
mod drill;
mod etcd_members;
mod gate;
mod hardware_probe;
mod join;
mod kubeadm_errors;
mod node;
mod prepare;
mod reconfigure_control_plane;
mod reconfigure_kubelet;
mod recovery;
mod removed_apis;
mod renew_certs;
mod restart;
mod restore;
mod rollout;
mod startup;
mod upgrade;
mod upgrade_containerd;
mod upgrade_packages;
