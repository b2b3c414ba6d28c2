//! Runs the real captain against simulated servers in virtual time.
//!
//! - `invariants`: safety properties checked after every commit and remote command.
//! - `seeds`: randomized simulations with fault injection.
//! - `crash`: enumeration of captain crash points.
//! - `scenarios`: hand-written tests of specific behaviour.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod crash;
mod invariants;
mod scenarios;
mod seeds;
mod support;

/// A simulation makes about 100,000 small allocations; mimalloc makes it a sixth faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
