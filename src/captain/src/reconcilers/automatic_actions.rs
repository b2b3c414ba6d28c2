//! Submits the actions of auto-heal and autoscale to the command queue, one at a time.
//!
//! They are probed, planned again, linted and audited like an operator's commands.

use jiff::Timestamp;
use pooldeck_model::{
    Actor, Diagnostic, ErrorKind,
    host::{power::PowerAction, vm::VmCommand},
};
use pooldeck_planner::{ops::plan, plan::Confirmation};
use pooldeck_state::{
    rules::hold::{Hold, JobKind},
    store::{
        Commit, StoreError,
        audit::AuditEntry,
        command::{Command, CommandKind, Submission},
        decision::{AutomaticChange, Decision, DecisionState},
        json,
        record::key,
    },
};

use crate::{activity_log, captain_state::CaptainState, services::automation::Scanner};

/// Scans the pools if that is due, and submits the most urgent action.
pub fn submit_due(
    scanner: &mut Scanner,
    state: &mut CaptainState,
    now: Timestamp,
) -> Result<(), StoreError> {
    if !scanner.is_due(now) {
        return Ok(());
    }
    scan(scanner, state, now);

    // Only one automatic command is pending at a time.
    let snapshot = &state.snapshot;
    if snapshot
        .commands
        .values()
        .any(|command| command.result.is_none() && command.by.automation().is_some())
    {
        return Ok(());
    }

    let Some((decision, kind)) = due_actions(scanner)
        .find_map(|(decision, action)| Some((decision, command_for(state, action, now)?)))
    else {
        return Ok(());
    };

    let command = Command::new(Actor::Automation(decision.automation), now, kind);
    let name = format!("{:015}-{}", now.as_millisecond(), decision.automation);
    let mut commit = Commit::default();
    commit.put(snapshot, key::command(&name), Some(json(&command)?));
    AuditEntry::new(
        &command.by,
        now,
        format!(
            "decision for {}: {}",
            decision.pool, decision.verdict.reason
        ),
        None,
    )
    .about(Some(&decision.pool), decision.server.as_ref())
    .add_to(&mut commit, &format!("{name}-decision"))?;
    state.commit(commit)
}

/// Skips the remaining servers of each run whose maintenance window has closed.
pub fn close_windows(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    for run in state.snapshot.runs.values() {
        let events = run.close_window(now);
        if !events.is_empty() {
            return state.record(run.id(), &events, now);
        }
    }
    Ok(())
}

/// Rejects an automatic command that a new scan would no longer submit.
pub fn obsolete_action(
    scanner: &mut Scanner,
    state: &CaptainState,
    command: &Command,
    now: Timestamp,
) -> Option<Diagnostic> {
    // An operator's command is never obsolete.
    command.by.automation()?;

    scan(scanner, state, now);
    let is_due = due_actions(scanner).any(|(_, action)| action.matches(&command.kind));
    if is_due {
        return None;
    }
    Some(Diagnostic::new(
        ErrorKind::Cancelled,
        "the situation changed before the action started",
    ))
}

fn scan(scanner: &mut Scanner, state: &CaptainState, now: Timestamp) {
    let halted = state.conditions().hold(JobKind::NewRun).map(Hold::reason);
    let previous = scanner.decisions_to_log();
    scanner.scan(&state.snapshot, &state.site, halted, now);
    activity_log::decisions(&previous, &scanner.decisions_to_log());
}

fn due_actions(scanner: &Scanner) -> impl Iterator<Item = (&Decision, &AutomaticChange)> {
    scanner
        .decisions()
        .iter()
        .filter(|decision| decision.verdict.state == DecisionState::Acting)
        .filter_map(|decision| Some((decision, decision.verdict.action.as_ref()?)))
}

/// Returns the command for an action. The pool's `auto` mode stands in for the operator's typed confirmation,
/// except to delete volumes.
///
/// Returns `None` if the action cannot be submitted. The next scan tries again.
fn command_for(
    state: &CaptainState,
    action: &AutomaticChange,
    now: Timestamp,
) -> Option<Submission> {
    let snapshot = &state.snapshot;
    Some(match action {
        AutomaticChange::PowerOff(server) => CommandKind::Power {
            server: server.clone(),
            action: PowerAction::Off,
        }
        .typed(Some(server.to_string())),
        AutomaticChange::PowerOn(server) => CommandKind::Power {
            server: server.clone(),
            action: PowerAction::On,
        }
        .into(),
        AutomaticChange::CreateVm(request) => {
            CommandKind::Vm(VmCommand::Create((**request).clone())).into()
        }
        AutomaticChange::Run(request) => {
            let plan = plan(
                &snapshot.fleet,
                &snapshot.observed,
                request,
                now,
                &state.site,
            )
            .inspect_err(|error| tracing::debug!("cannot plan `{request}`: {error}"))
            .ok()?;
            if plan.deletes_local_volumes() {
                tracing::debug!("`{request}` would delete local volumes, so it needs an operator");
                return None;
            }

            let typed = match &plan.summary.confirm {
                Confirmation::Yes => None,
                Confirmation::TypeName { name, .. } => Some(name.clone()),
            };
            CommandKind::Confirm(Box::new(plan)).typed(typed)
        }
    })
}
