//! An in-memory simulator of servers, clusters and faults. Used only by the demo and tests.

mod api;
pub mod clock;
pub mod cluster;
pub mod demo;
pub mod fault;
pub mod fleet;
pub mod furnish;
pub mod machine;
pub mod odd;
mod operator;
mod pods;
pub mod prng;
mod probe;
pub mod rack;
mod script;
mod transport;
pub mod unit;
pub mod world;

pub use self::{
    clock::Clock,
    fault::{ApiFault, Disconnect, ScriptFault, LinkFault},
    rack::Simulator,
};
