//! What is ahead: which steps are still to be done or taken back, in an order in which they can be.
//! Must never list what is proved and stays, nor forget what nobody will carry on.

use crate::{
    model::ScriptVerb,
    plan::{Action, Step, Undo},
    run::{Direction, Run, StepState},
};

/// What is taken back comes first: nothing of it waits for anything that goes forward.
pub(super) fn ahead(run: &Run) -> Vec<(&Step, ScriptVerb)> {
    let mut stands: Vec<&Step> = run
        .progress()
        .filter(|(step, _)| {
            run.direction(&step.target) == Direction::Back && is_to_be_undone(run, step)
        })
        .map(|(step, _)| step)
        .collect();
    let mut ahead = Vec::new();
    while !stands.is_empty() {
        let free = |step: &&Step| !stands.iter().any(|other| is_before(run, other, step));
        // The order has no circle; were there one, the last step would be as good as any.
        let at = stands.iter().rposition(free).unwrap_or(stands.len() - 1);
        ahead.push((stands.remove(at), ScriptVerb::Undo));
    }
    let forward = run
        .progress()
        .filter(|(step, progress)| progress.state != StepState::Verified && goes_on(run, step));
    ahead.extend(forward.map(|(step, _)| (step, ScriptVerb::Apply)));
    ahead
}

/// True when `other` is to be taken back before `step`.
pub(super) fn is_before(run: &Run, other: &Step, step: &Step) -> bool {
    other.id != step.id && run.undoes_before(other, step)
}

/// True for a step that is to be done yet. A server that was left out on its way out is finished by somebody, else it owes; and a
/// member that stays wants its routes and its proof, also where the run itself goes on without it.
fn goes_on(run: &Run, step: &Step) -> bool {
    let is_of_members = matches!(step.action, Action::Routes | Action::VerifyPool);
    let stays = !run.is_joining(&step.target) && run.rollback.is_none();
    match run.direction(&step.target) {
        Direction::Forward | Direction::Halted => true,
        Direction::Back => is_of_members && stays,
    }
}

/// As the captain decides it, and also what is at work just now or could not be taken back: a person has to see to that.
fn is_to_be_undone(run: &Run, step: &Step) -> bool {
    let by_join = step.action == Action::AwaitReady && run.has_undo_work(step);
    let Some(progress) = run
        .progress_of(step.id)
        .filter(|_| step.action.undo() == Undo::Reversible)
    else {
        return false;
    };
    match progress.state {
        StepState::Undone => false,
        StepState::Pending => by_join,
        _ => by_join || progress.changes,
    }
}
