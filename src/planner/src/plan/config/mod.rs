//! Generates the configuration of a pool's Kubernetes components.

pub mod cidr;
pub(crate) mod config_patch;
pub mod flannel;
pub(crate) mod kubeadm;
pub mod repos;
pub(crate) mod reservation;
pub(crate) mod security;
