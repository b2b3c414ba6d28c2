//! Runs the real controller against simulated servers in virtual time.
//!
//! - `invariants`: safety properties checked after every commit and remote command.
//! - `seeds`: randomized simulations with fault injection.
//! - `crash`: enumeration of controller crash points.
//! - `scenarios`: hand-written tests of specific behaviour.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

/// A simulation makes about 100,000 small allocations; mimalloc makes it a sixth faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod acts;
mod agent;
mod answers;
mod aside;
mod away;
mod blocked;
mod by_hand;
mod chance;
mod clocks;
mod copies;
mod crash;
mod debts;
mod doctor;
mod ends;
mod full;
mod gate;
mod handed_on;
mod headless;
mod history;
mod laws;
mod left_behind;
mod lies;
mod lost;
mod maintenance;
mod meets;
mod notes;
mod others;
mod payers;
mod planes;
mod proof;
mod prune;
mod quiet;
mod rack;
mod recover;
mod recover_held;
mod request;
mod restart;
mod seats;
mod site;
mod stale;
mod storm;
mod strikes;
mod tell;
mod tenants;
mod two_stores;
mod unheard;
mod view;
mod watched;
mod whole;
mod wire;
mod wishes;
mod zombie;
mod zombies;
