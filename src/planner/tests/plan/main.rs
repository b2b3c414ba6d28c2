//! Tests of the planner. Those that need the Kubernetes or SSH client are in `tests/previews`.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod addons;
mod adopt;
mod causes;
mod certainty;
mod compare;
mod control_planes;
mod create;
mod desired_size;
mod drill;
mod instability;
mod lint;
mod maintain;
mod network;
mod pods;
mod properties;
mod reboot;
mod renew_certs;
mod resize;
mod restore;
mod reuse;
mod rollout;
mod scripts;
mod security;
mod selection;
mod size;
mod spares;
mod stated_sizes;
