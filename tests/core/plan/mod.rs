//! Tests of the planner together with the Kubernetes and SSH clients.

mod availability;
#[expect(dead_code, reason = "the planner's own tests use the rest")]
#[path = "../../../src/planner/tests/plan/fixtures.rs"]
pub mod fixtures;
mod harmless;
mod limits;
mod node_roles;
#[expect(dead_code, reason = "the planner's own tests use the rest")]
#[path = "../../../src/planner/tests/plan/preview.rs"]
mod preview;
mod scaling;
mod settings;
mod stored_data;
mod verdicts;
mod what_if;
mod workloads;
