//! Tests of previews, from Kubernetes objects and inventories to the text that an operator reads.
//!
//! Those that need only the planner are in `src/planner/tests/plan`.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod availability;
mod harmless;
mod kube_scheduler;
mod limits;
mod node_roles;
mod scaling;
mod settings;
mod stored_data;
mod verdicts;
mod what_if;
mod workloads;

/// Faster than the system allocator for the many small allocations of plans and parsers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
