//! What a run that has ended left owing: servers that nobody proved clean.
//! Must never name a server whose debt another run made.

use super::{End, Way, parts, recipe};
use crate::{
    model::{Fleet, Role, ScriptVerb, ServerName},
    plan,
    run::Run,
};

/// Servers that owe because of this run.
pub(super) fn servers(run: &Run, fleet: &Fleet) -> Vec<ServerName> {
    let owing = fleet
        .pending_cleanups
        .iter()
        .filter(|(_, debt)| debt.run == run.id());
    owing.map(|(name, _)| name.clone()).collect()
}

/// How each of them is cleaned; none when nobody owes.
pub(super) fn way(run: &Run, fleet: &Fleet) -> Option<Way> {
    let owing = servers(run, fleet);
    let parts = owing.iter().zip(1..).filter_map(|(name, number)| {
        let debt = fleet.pending_cleanups.get(name)?;
        let planned = run.plan().pool.as_ref();
        let role = planned.and_then(|pool| Some(pool.members.get(name)?.role));
        let role = role.unwrap_or(Role::Worker);
        let living = fleet.pools.get(&debt.pool);
        let steps = plan::cleanup_steps(name, debt, role, living.is_some());
        let env = run.env(&fleet.id);
        let mut part = parts::part(run, name, number);
        part.tasks = steps
            .iter()
            .map(|step| {
                let mut task = recipe::task(run, step, ScriptVerb::Apply, &env);
                (task.step, task.stands) = (None, format!("owed: {}", debt.reason));
                task
            })
            .collect();
        Some(part)
    });
    let parts: Vec<_> = parts.collect();
    let end = End::Paid;
    (!parts.is_empty()).then_some(Way { end, parts })
}
