//! Documents printed by `-o json`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::events;
use crate::model::Diagnostic;
use crate::{
    model::{Bytes, Capacity, ServerName, pods::Resources},
    plan::{
        Confirmation, MemberChange, Plan,
        pods::{PodImpact, PoolLoad},
    },
    run::{BlockedDrain, Outcome, Run, StepState},
};

pub fn capacity(capacity: Capacity) -> Value {
    let Capacity {
        cores,
        memory: Bytes(memory),
    } = capacity;
    json!({ "cores": cores, "memory_bytes": memory })
}

pub fn asked(capacity: Capacity) -> Value {
    let (cores, memory) = capacity.constraints();
    json!({ "cores": cores, "memory_bytes": memory.map(|memory| memory.0) })
}

pub fn plan(plan: &Plan) -> Value {
    let effects = &plan.summary;
    let quorum = |(healthy, all): (u8, u8)| json!({ "healthy": healthy, "all": all });
    let left_out: Vec<Value> = effects
        .excluded
        .iter()
        .map(|left| json!({ "server": left.server, "why": left.reason }))
        .collect();
    json!({
        "id": plan.id,
        "request": plan.request.to_string(),
        "pool": plan.request.pool(),
        "title": effects.title,
        "nothing_to_do": plan.is_empty(),
        "nothing_to_do_why": effects.cannot_shrink,
        "lost": effects.all_lost(usize::MAX),
        "blocked": effects.all_blocked(usize::MAX),
        "pods": pods(&effects.pods),
        "capacity": {
            "before": capacity(effects.before),
            "after": capacity(effects.after),
            "asked": asked(effects.desired),
        },
        "quorum": {
            "before": quorum(effects.quorum.before),
            "lowest": quorum(effects.quorum.lowest),
            "after": quorum(effects.quorum.after),
        },
        "incoming": moves(&effects.incoming),
        "outgoing": moves(&effects.outgoing),
        "left_out": left_out,
        "unknown": effects.unknown,
        "notes": effects.notes,
        "offer": effects.near_match.as_ref().map(|offer| json!({
            "servers": offer.servers,
            "capacity": capacity(offer.capacity),
            "text": offer.text,
        })),
        "confirm": match &effects.confirm {
            Confirmation::Yes => json!({ "with": "yes", "name": null, "why": null }),
            Confirmation::TypeName { name, reason } => json!({ "with": "name", "name": name, "why": reason }),
        },
        "steps": plan.steps.iter().map(|step| json!({
            "number": step.id,
            "server": step.target,
            "action": step.action,
            "phase": step.action.phase(),
            "needs": step.needs,
            "deadline_seconds": step.timeout_s,
        })).collect::<Vec<_>>(),
    })
}

fn pods(pods: &PodImpact) -> Value {
    let need =
        |need: Resources| json!({ "millicores": need.millicores, "memory_bytes": need.memory.0 });
    let load = |load: PoolLoad| {
        json!({
            "req_millicores": load.requested.millicores,
            "max_millicores": load.allocatable.millicores,
            "req_bytes": load.requested.memory.0,
            "max_bytes": load.allocatable.memory.0,
            "short_without_largest": need(load.short_without_largest()),
        })
    };
    let named = pods.affected.iter().map(|it| {
        json!({
            "name": it.pod.name,
            "server": it.server,
            "owner": it.pod.owner,
            "local_data": it.pod.local_data,
            "local_volume": it.pod.local_volume,
            "kept_by": it.pod.blocked_by,
        })
    });
    json!({
        "named": named.collect::<Vec<_>>(),
        "room": pods.rescheduling.map(|room| json!({
            "pods": room.pods,
            "waiting": room.pending,
            "largest_free": need(room.free),
            "before": load(room.before),
            "after": load(room.after),
        })),
    })
}

fn moves(moves: &[MemberChange]) -> Vec<Value> {
    let one = |it: &MemberChange| {
        json!({
            "server": it.server,
            "role": it.role,
            "capacity": capacity(it.capacity),
            "why": it.reason,
        })
    };
    moves.iter().map(one).collect()
}

pub fn run(run: &Run) -> Value {
    let steps: Vec<Value> = run
        .progress()
        .map(|(step, progress)| {
            json!({
                "number": step.id,
                "server": step.target,
                "action": step.action,
                "phase": step.action.phase(),
                "state": run.step_status(step, progress),
                "why": why(&progress.state),
                "attempt": progress.attempt,
                "began": progress.started_at,
                "ended": progress.ended_at,
            })
        })
        .collect();
    let mut value = run_in_short(run);
    value["steps"] = json!(steps);
    value["blocked"] = run.blocked_drains().map(|it| blocked(&it)).collect();
    let answers = run.answers.iter().map(
        |it| json!({ "at": it.at, "by": it.by, "server": it.server, "answer": it.reply.describe() }),
    );
    value["answers"] = answers.collect();
    value
}

fn blocked(it: &BlockedDrain<'_>) -> Value {
    json!({
        "server": it.server,
        "step": it.step,
        "since": it.since,
        "until": it.until,
        "then": it.on_timeout,
        "pods": it.pods.iter().map(|kept| json!({
            "pod": kept.pod,
            "owner": kept.owner,
            "budget": kept.budget,
            "ready": kept.ready,
            "all": kept.all,
        })).collect::<Vec<_>>(),
    })
}

pub fn run_in_short(run: &Run) -> Value {
    let (done, all) = run.step_counts();
    let reasons = |all: &BTreeMap<ServerName, Diagnostic>| -> Vec<Value> {
        let all = all.iter();
        all.map(|(server, reason)| json!({ "server": server, "why": reason }))
            .collect()
    };
    json!({
        "id": run.id(),
        "title": run.plan().summary.title,
        "request": run.plan().request.to_string(),
        "pool": run.plan().request.pool(),
        "plan": run.plan().id,
        "by": run.record.by,
        "accepted": run.record.accepted,
        "last_event": run.last_event_at,
        "steps_proved": done,
        "steps_all": all,
        "pruned": run.is_pruned(),
        "state": events::state(run),
        "outcome": run.outcome.as_ref().map(Outcome::label),
        "why": match &run.outcome {
            Some(Outcome::Failed(reason) | Outcome::Stuck(reason)) => Some(reason),
            _ => None,
        },
        "without": reasons(&run.skipped),
        "put_back": reasons(&run.reverted),
        "parked": run.waiting,
        "proposed": run.proposed,
    })
}

pub fn why(state: &StepState) -> Option<&str> {
    match state {
        StepState::Retrying { reason, .. }
        | StepState::UndoRetrying { reason, .. }
        | StepState::Failed { reason }
        | StepState::UndoFailed { reason } => Some(reason.message.as_str()),
        StepState::Pending
        | StepState::Running
        | StepState::Verified
        | StepState::Undoing
        | StepState::Undone => None,
    }
}
