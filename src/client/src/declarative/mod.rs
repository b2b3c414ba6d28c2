//! Declarative pools: the pools file, and the changes that make a fleet match it.
//!
//! This module performs no I/O. Every change is an ordinary request or settings command, so the
//! captain does not know about files.

mod changes;
mod diff;
mod export;
mod parse;
mod projection;
mod spec;

pub use self::{
    changes::{Change, ChangeKind, Difference, Effect},
    diff::{PoolDiff, diff},
    projection::Projection,
    spec::{PoolFile, PoolSpec},
};
