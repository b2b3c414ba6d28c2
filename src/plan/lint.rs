//! Checks the invariants of a finished plan.
//!
//! The captain lints every plan before starting it. The linter shares no code with the planner, so
//! a planner bug cannot hide itself.

mod order;
mod people;

use std::collections::BTreeSet;

use super::{Plan, Request};
use crate::fleet::ServerName;

/// Describes every violated invariant. Empty for a valid plan.
pub fn lint(plan: &Plan) -> Vec<String> {
    let mut found = Vec::new();
    order::check_steps(plan, &mut found);
    people::check_summary(plan, &mut found);
    found
}

fn incoming(plan: &Plan) -> BTreeSet<&ServerName> {
    plan.summary.incoming.iter().map(|it| &it.server).collect()
}

fn outgoing(plan: &Plan) -> BTreeSet<&ServerName> {
    plan.summary.outgoing.iter().map(|it| &it.server).collect()
}

const fn cleaned(plan: &Plan) -> Option<&ServerName> {
    match &plan.request {
        Request::Clean(clean) => Some(&clean.server),
        _ => None,
    }
}
