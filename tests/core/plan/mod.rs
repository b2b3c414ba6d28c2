//! Planner tests.

mod addons;
mod adopt;
mod causes;
mod compare;
mod control_planes;
mod create;
mod drill;
pub mod fixtures;
mod lint;
mod maintain;
mod network;
mod pods;
mod preview;
mod properties;
mod reboot;
mod renew_certs;
mod resize;
mod restore;
mod rollout;
mod scripts;
mod security;
mod settings;
mod size;
mod what_if;
mod workloads;
