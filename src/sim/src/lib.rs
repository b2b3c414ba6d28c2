//! An in-memory simulator of servers, clusters and faults. Used only by the demo and tests.
//!
//! The simulator lets the production captain run without servers. It implements the five traits
//! through which the captain reaches them: `Transport`, `ClusterApi`, `BmcConnector`,
//! `ProxmoxConnector` and `Downloader`. The planner, the run engine, the parsers and the steps of
//! `pooldeck-cluster` are the real ones. No script is executed: each has a model in Rust that changes
//! the simulated state.
//!
//! # Main types
//!
//! - [`Simulator`] is the handle that implements those traits. Tests also use it to inspect the
//!   state and to inject a [`ScriptFault`], [`LinkFault`], [`ApiFault`] or [`Disconnect`].
//! - [`SimState`](simulator::SimState), usually named `world`, is all state behind one lock.
//! - [`SimHost`](host::SimHost) is a server: its hardware, its disk, and what a reboot discards.
//! - [`SimCluster`](cluster::SimCluster) is a cluster: its Nodes, pods and etcd members.
//! - [`SimFleet`](fleet::SimFleet) is a simulator with a matching inventory. [`fleet::generate`]
//!   creates one, [`populate`] adds running pools to it, and [`demo`] runs a captain on it.
//!
//! # The path of a step
//!
//! When the captain joins a worker to a pool:
//!
//! 1. It calls `Transport::check`. `transport.rs` applies the connection's latency and faults, and
//!    `steps/mod.rs` selects the model by the script's name. `kubeadm::is_joined` is unsatisfied.
//! 2. It calls `Transport::start`, which adds a [`SimUnit`](host::SimUnit) to the host and spawns
//!    a task for it. Like a systemd unit, the task survives a disconnect but not a reboot.
//! 3. In that task, `steps/shell.rs` takes the host lock, checks the machine ID, claim and epoch,
//!    and looks for an injected fault. `kubeadm::join` then validates the token, changes the
//!    host's disk and registers its Node.
//! 4. The captain reads the unit's output and exit code with `Transport::follow`, and checks again.
//! 5. The watch in `api.rs` reports the new Node, and `probe.rs` reports the host's new state.
//!
//! A step on the Kubernetes API, such as the drain, has no model. The captain runs it on a
//! [session], which answers its requests as an API server would.
//!
//! # Time and determinism
//!
//! [`Clock`] follows tokio's clock, which tests pause so that a long timeout costs no real time.
//! Clusters have no task of their own: heartbeats and scheduling catch up when a caller
//! [advances](simulator::SimState::advance) them.
//!
//! Latencies, step durations and IDs are drawn from a seeded [`Prng`](prng::Prng), so a seed
//! reproduces a test exactly. Adding, removing or reordering a draw changes all later ones, and a
//! seed may then no longer reach a bug that it has found.

pub mod addons;
mod api;
pub mod bmc;
pub mod clock;
pub mod cluster;
pub mod demo;
mod drill;
pub mod fault;
pub mod fleet;
pub mod host;
mod inspection;
mod load;
mod logs;
mod pool_usage;
pub mod populate;
pub mod prng;
mod probe;
pub mod proxmox;
pub mod session;
pub mod simulator;
mod steps;
mod transport;
pub mod unmanaged;

pub use self::{
    clock::Clock,
    fault::{ApiFault, Disconnect, LinkFault, ScriptFault},
    simulator::Simulator,
};
