//! Fuzz targets, one per kind of untrusted input.
//!
//! `tests/long/fuzz/run` drives them with libFuzzer, and `cargo test` replays `corpus/`.

use jiff::Timestamp;

pub use self::{
    claims::claims,
    cluster_output::cluster_output,
    events::{events, load_store},
    inventory::inventory,
    known_hosts::known_hosts,
    names::names,
    node_output::node_output,
    probe::probe,
};

mod claims;
mod cluster_output;
mod events;
mod inventory;
mod known_hosts;
mod names;
mod node_output;
mod probe;

/// A fuzz target. It panics if an invariant is violated.
pub type Target = fn(&[u8]);

/// All targets, by corpus directory name.
pub const TARGETS: [(&str, Target); 8] = [
    ("cluster_output", cluster_output),
    ("claims", claims),
    ("events", events),
    ("inventory", inventory),
    ("known_hosts", known_hosts),
    ("names", names),
    ("node_output", node_output),
    ("probe", probe),
];

/// Decodes bytes the way the transport does.
fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

/// A fixed time, for reproducibility.
fn now() -> Timestamp {
    Timestamp::from_second(1_795_000_000).unwrap_or_default()
}
