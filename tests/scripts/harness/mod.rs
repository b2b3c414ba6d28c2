//! Executes step scripts on a fake server, and injects faults into them.

mod call;
mod faults;
mod host;
mod root;
mod shell;
mod step;

pub use self::{
    call::{Call, Reply},
    faults::FaultSearch,
    host::Host,
    root::Root,
    shell::{BYTE_FF, SHELLS},
    step::{Outcome, Step},
};
