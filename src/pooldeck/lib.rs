//! pooldeck manages on-prem servers as resource pools, each a kubeadm Kubernetes cluster.

pub mod api;
pub mod cli;
pub mod json;
mod logging;
pub mod start;
