//! An in-memory simulator of servers, clusters and faults. Used only by the demo and tests.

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
mod pool_usage;
pub mod populate;
pub mod prng;
mod probe;
pub mod proxmox;
pub mod simulator;
mod steps;
mod transport;
pub mod unmanaged;

pub use self::{
    clock::Clock,
    fault::{ApiFault, Disconnect, LinkFault, ScriptFault},
    simulator::Simulator,
};
