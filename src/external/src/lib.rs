//! Clients for everything outside pooldeck: servers, clusters, BMCs, Proxmox and storage.
//!
//! The planner decides what should happen, and the captain decides when. This crate makes the calls.
//! It knows nothing about the store or the state of a run.
//!
//! # Main types
//!
//! Five traits separate the rest of pooldeck from the network. Each has a real implementation here
//! and an in-memory one in the simulator, so the demo and the tests run the production captain.
//!
//! | Trait | Implementation | Purpose |
//! |---|---|---|
//! | [`ssh::Transport`] | [`ssh::openssh::OpenSsh`] | Runs scripts, probes and usage samples on servers |
//! | [`k8s::ClusterApi`] | [`k8s::watch::KubeApi`] | Watches a cluster through an SSH tunnel |
//! | [`power::BmcConnector`] | [`power::NetworkBmcs`] | Reads and switches power with Redfish or IPMI |
//! | [`proxmox::ProxmoxConnector`] | [`proxmox::NetworkProxmox`] | Creates and deletes VMs |
//! | [`download::Downloader`] | [`download::NetworkDownloader`] | Fetches and verifies the files of add-ons |
//!
//! [`backup`] builds on a transport to move encrypted archives between control planes and a directory
//! or S3. [`secret`], [`allowlist`], [`http`] and [`certificate`] are small shared helpers.
//!
//! # How a step reaches a server
//!
//! 1. The captain builds a [`Script`](pooldeck_model::Script), and [`ssh::secrets::attach`] adds the
//!    passwords that it needs.
//! 2. The captain calls [`ssh::Transport::run`], and [`ssh::scripts::render`] assembles the script's
//!    text from `assets/steps/`.
//! 3. The transport opens a session on the server's pooled connection, logging in first if necessary.
//!    If sudo needs a password, [`ssh::sudo::authenticate`] answers its prompt.
//! 4. The script is sent on stdin and starts as a transient systemd unit. The session streams the
//!    unit's output, and ends with its exit code in a [`ssh::UnitState`].
//! 5. If the connection is lost instead, the call fails with a [`ssh::TransportError`] while the unit
//!    keeps running. [`ssh::Transport::follow`] reattaches to it.
//!
//! # Rules
//!
//! - **Servers and clusters are untrusted.** A pool's administrators are root on its servers, and one
//!   captain serves all pools. Whatever is read from them needs a size limit.
//! - **Secrets are read when they are used.** They must not appear in a command line or an error.
//! - **Clusters are only read.** Changes to them are scripts that run kubectl on a control plane.

pub mod allowlist;
pub mod backup;
pub mod certificate;
pub mod download;
pub mod http;
pub mod k8s;
pub mod power;
pub mod proxmox;
pub mod secret;
pub mod ssh;
