//! pooldeck manages on-prem servers as resource pools, each a kubeadm Kubernetes cluster.
//!
//! An operation in [`ops`] turns a request into a [`plan`]. The [`captain`] executes it as a
//! [`run`] over [`ssh`] and journals every event in the [`store`]. The [`cli`], [`tui`] and
//! [`wall`] show the [`status`] derived from the store. See `docs/architecture.md`.

pub mod access;
pub mod api;
pub mod automation;
pub mod backup;
pub mod captain;
pub mod cli;
pub mod client;
pub mod commands;
pub mod declarative;
pub mod download;
mod http;
pub mod inventory;
pub mod k8s;
pub mod model;
pub mod notifications;
pub mod ops;
pub mod plan;
pub mod power;
pub mod proxmox;
pub mod recovery;
pub mod rules;
pub mod run;
pub mod scheduler;
mod secret;
pub mod sim;
pub mod ssh;
pub mod status;
pub mod steps;
pub mod store;
pub mod tui;
pub mod wall;
