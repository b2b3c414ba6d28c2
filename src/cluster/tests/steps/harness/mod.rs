//! A fake API server with virtual time, and the means to execute steps on it as the captain does.

mod cluster;
mod faults;
mod session;
mod step;

pub use self::{
    cluster::{
        ADDRESS, Cluster, MACHINE_ID, NODE, Request, VERSION, YESTERDAY, controlled_by, metadata,
    },
    faults::FaultSearch,
    session::{SERVICE_ADDRESS, refused, unavailable},
    step::{Outcome, Status, Step},
};
