//! pooldeck manages on-prem servers as resource pools, each a kubeadm Kubernetes cluster.
//!
//! An operation in [`ops`] turns a request into a [`plan`]. The [`captain`] executes it as a
//! [`run`] over [`external::ssh`] and journals every event in the [`store`]. The [`cli`], [`tui`] and
//! [`wall`] show the [`status`] derived from the store. See `docs/architecture.md`.

// First, so that its macros are in scope everywhere.
#[macro_use]
pub mod model;

pub mod api;
pub mod captain;
pub mod cli;
pub mod client;
pub mod commands;
pub mod external;
pub mod inventory;
pub mod json;

pub mod ops;
pub mod plan;
pub mod rules;
pub mod run;
pub mod services;
pub mod sim;
pub mod start;
pub mod status;
pub mod steps;
pub mod store;
pub mod tui;
pub mod wall;
