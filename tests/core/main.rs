//! Tests of the inventory, planner, run state machine, store and Redfish client.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod backup_archive;
mod declarative;
mod fuzz_corpus;
#[path = "../support/hostile.rs"]
mod hostile;
mod inventory;
mod plan;
mod pool_usage;
mod redfish;
mod run;
mod scheduler;
mod store;
mod tidy;

/// Faster than the system allocator for the many small allocations of plans and parsers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
