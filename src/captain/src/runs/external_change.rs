//! Detects outside changes to a run's servers: a reboot, an uncordon, or being disabled in the
//! inventory.
//!
//! Someone else may be working on such a server, so its steps wait for the operator.

use pooldeck_model::{ClusterStatus, Diagnostic, ErrorKind, ServerName, hint, suggest};
use pooldeck_planner::steps::NodeEffect;
use pooldeck_state::run::{EventKind, Run, StepState};

const INVESTIGATE_HINT: &str = "check whether someone is working on it";

/// Puts a rebooted server on hold if the run has started but not finished changing it.
pub fn rebooted(run: &Run, server: &ServerName) -> Option<EventKind> {
    let started = run.progress().any(|(step, progress)| {
        let in_progress = !matches!(progress.state, StepState::Verified | StepState::Pending);
        step.target == *server
            && (in_progress || progress.state == StepState::Verified && progress.changes)
    });
    let unfinished = run.progress().any(|(step, progress)| {
        step.target == *server
            && !matches!(
                progress.state,
                StepState::Verified | StepState::Failed { .. }
            )
    });
    if !started || !unfinished {
        return None;
    }

    // No step runs on a force-removed server; node removal checks whether it came back.
    if run.is_force_removed(server) {
        return None;
    }

    // A probe can notice a planned reboot long after its step was verified.
    let planned = run.has_started(server, NodeEffect::Reboots)
        || run.has_started(server, NodeEffect::PowersOn)
        || run.plan().policy.power.is_some();
    if planned {
        return None;
    }

    hold(run, server, "was rebooted", INVESTIGATE_HINT)
}

/// Puts nodes on hold that became schedulable while the run had them cordoned.
pub fn uncordoned(run: &Run, before: &ClusterStatus, after: &ClusterStatus) -> Vec<EventKind> {
    let cordons = run.progress().filter(|(step, progress)| {
        step.effect() == NodeEffect::Cordons && progress.state == StepState::Verified
    });

    cordons
        .map(|(step, _)| &step.target)
        .filter(|server| is_cordoned(before, server) == Some(true))
        .filter(|server| is_cordoned(after, server) == Some(false))
        .filter(|server| !run.has_started(server, NodeEffect::Uncordons))
        .filter_map(|server| {
            hold(
                run,
                server,
                "was uncordoned outside pooldeck",
                INVESTIGATE_HINT,
            )
        })
        .collect()
}

/// Returns whether the server's Node is cordoned, or `None` if it has no Node.
fn is_cordoned(status: &ClusterStatus, server: &ServerName) -> Option<bool> {
    status.nodes.get(server.as_str()).map(|node| node.cordoned)
}

/// Puts a disabled server on hold if it has not joined yet or is being cleaned.
pub fn disabled(run: &Run, server: &ServerName) -> Option<EventKind> {
    let must_be_enabled = run.plan().must_be_enabled().any(|name| name == server);
    if !must_be_enabled || run.has_joined(server) {
        return None;
    }

    hold(
        run,
        server,
        "was disabled in the inventory",
        "enable it again",
    )
}

/// Returns the hold event, unless the server is being rolled back or is already on hold.
fn hold(run: &Run, server: &ServerName, change: &str, remedy: &str) -> Option<EventKind> {
    let proceeding = run.is_open() && run.is_advancing(server);
    if !proceeding || run.awaiting_operator.contains(server) {
        return None;
    }

    let id = run.id();
    let cancel_effect = if run.is_committed(server) {
        "completes its remaining steps"
    } else {
        "undoes its reversible steps"
    };
    let reason = Diagnostic::new(
        ErrorKind::Conflict,
        format!("server {change} during run {id}"),
    )
    .with_hint(hint!(
        "{remedy}, then run {}; {} {cancel_effect}",
        suggest!("run resume", "{id}"),
        suggest!("run cancel", "{id}")
    ));
    let server = server.clone();
    Some(EventKind::AwaitingOperator { server, reason })
}
