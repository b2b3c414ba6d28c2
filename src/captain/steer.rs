
use super::state::ControllerState;
use crate::{
    run::{RollbackCause, EventKind, Run, AnswerRequest},
    store::record::CommandKind,
};

const NO_RUN: &str = "there is no such run\nhint: `pooldeck run list` shows them";

/// Translates an operator's decision about one server into run events.
pub fn decision_events(state: &ControllerState, decision: &AnswerRequest, by: &str) -> Result<Vec<EventKind>, String> {
    let run = state.snapshot.runs.get(&decision.run).ok_or(NO_RUN)?;
    run.answer(decision, by, state.snapshot.is_protected(run))
}

/// Translates pause, resume, cancel or rollback into run events.
///
/// # Errors
/// If the run does not exist, has finished or is already in the requested state.
pub fn run_control_events(run: Option<&Run>, kind: &CommandKind, by: &str) -> Result<Vec<EventKind>, String> {
    let Some(run) = run else {
        return Err(NO_RUN.to_owned());
    };
    if let Some(outcome) = &run.outcome {
        let id = run.id();
        return Err(format!(
            "run {id} has ended: {}\nhint: `pooldeck run show {id}` shows how",
            outcome.label()
        ));
    }
    let by = by.to_owned();
    let resume = || {
        let servers = run.waiting.keys().cloned();
        let resumed = servers.map(|server| EventKind::WaitEnded { server });
        resumed
            .chain(
                run.paused
                    .is_some()
                    .then(|| EventKind::Resumed { by: by.clone() }),
            )
            .collect()
    };
    let events: Vec<EventKind> = match kind {
        CommandKind::Pause(_) if run.paused.is_none() => {
            let reason = "until somebody says that it goes on".to_owned();
            vec![EventKind::Paused { by, reason }]
        }
        CommandKind::Resume(_) => resume(),
        CommandKind::Cancel(_) if run.rollback.is_none() => vec![EventKind::RollingBack {
            by,
            cause: RollbackCause::Cancel,
        }],
        CommandKind::Rollback(_) if run.rollback.is_none() => {
            vec![EventKind::RollingBack {
                by,
                cause: RollbackCause::Rollback,
            }]
        }
        _ => Vec::new(),
    };
    if events.is_empty() {
        let id = run.id();
        return Err(format!(
            "run {id} is in that state already, nothing was changed\nhint: `pooldeck run show {id}` shows where it stands"
        ));
    }
    Ok(events)
}
