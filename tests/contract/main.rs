//! The behaviour of an API server that the steps of `pooldeck-cluster` rely on.
//!
//! `cargo test` runs these cases against the simulator. `tests/contract/run` runs them against a real
//! API server and its controllers, so a case that passes in both shows that the simulator is faithful.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod cluster;
mod objects;
mod pods;
mod real;
mod simulated;
