//! Steps put together by server: as much of one server as can be done before another's turn comes.
//! Must never put a step before one that it needs.

use super::{Part, Task, ahead::is_before};
use crate::{
    model::{ScriptVerb, ServerName},
    plan::{Action, Step},
    run::Run,
};

/// Parts in an order in which they can be done, each naming those that it waits for.
pub(super) fn parts(
    run: &Run,
    steps: &[(&Step, ScriptVerb)],
    task: impl Fn(&Step, ScriptVerb) -> Task,
) -> Vec<Part> {
    let mut left: Vec<&(&Step, ScriptVerb)> = steps.iter().collect();
    let mut parts: Vec<(Part, Vec<&(&Step, ScriptVerb)>)> = Vec::new();
    while !left.is_empty() {
        let free =
            |it: &&(&Step, ScriptVerb)| !left.iter().any(|other| comes_before(run, other, it));
        let now = parts.last().map(|(part, _)| &part.server);
        let same = left
            .iter()
            .position(|it| Some(&it.0.target) == now && free(it));
        let at = same.or_else(|| left.iter().position(free)).unwrap_or(0);
        let next = left.remove(at);
        if same.is_none() {
            let number = parts.len() + 1;
            parts.push((part(run, &next.0.target, number), Vec::new()));
        }
        let before = |(part, done): &(Part, Vec<&(&Step, ScriptVerb)>)| {
            let waits = done.iter().any(|other| comes_before(run, other, next));
            waits.then_some(part.number)
        };
        let waits: Vec<usize> = parts.iter().filter_map(before).collect();
        if let Some((part, done)) = parts.last_mut() {
            let number = part.number;
            part.after
                .extend(waits.into_iter().filter(|it| *it != number));
            part.after.sort_unstable();
            part.after.dedup();
            part.tasks.push(task(next.0, next.1));
            done.push(next);
        }
    }
    parts.into_iter().map(|(part, _)| part).collect()
}

/// A part of that server without tasks.
pub(super) fn part(run: &Run, server: &ServerName, number: usize) -> Part {
    let pool = run.plan().pool.as_ref();
    let member = pool.and_then(|pool| Some((pool, pool.members.get(server)?)));
    let what = member.map_or_else(String::new, |(pool, member)| {
        let role = member.role.as_str().replace('-', " ");
        format!("{role} of {} at {}", pool.name, member.address)
    });
    Part {
        number,
        server: server.clone(),
        what,
        after: Vec::new(),
        tasks: Vec::new(),
    }
}

/// True when `other` has to be done before `step` begins.
fn comes_before(run: &Run, other: &(&Step, ScriptVerb), step: &(&Step, ScriptVerb)) -> bool {
    let ((before, way), (after, verb)) = (other, step);
    match (*way, *verb) {
        (ScriptVerb::Undo, ScriptVerb::Undo) => is_before(run, before, after),
        // The proof comes when nobody is half in the pool any more; and one server goes one way at a time.
        (ScriptVerb::Undo, _) => {
            after.action == Action::VerifyPool || before.target == after.target
        }
        (_, ScriptVerb::Undo) => false,
        _ => after.needs.contains(&before.id),
    }
}
