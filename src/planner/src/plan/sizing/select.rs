//! Selects the servers with the best rank, including the harm that only shows when they leave together.
//!
//! Workers that are safe to remove one by one may not be together, such as the only two with a label.
//! The harm that `search` adds up is therefore a lower bound, and a simulated drain gives the real one.
//! This is a branch and bound over those drains: any other selection keeps one of the leaving workers.

use std::collections::VecDeque;

use super::{
    rank::{Direction, Goal, Rank},
    search::{self, Decided},
    worker_option::WorkerOption,
};
use crate::plan::pods::risk::JointRisk;

/// Predicts the drain of a selection.
pub(crate) struct DrainSimulator<'s, 'a> {
    /// Takes the servers that move. Returns `None` if the cluster was not observed.
    pub simulate: &'s dyn Fn(&[WorkerOption<'a>]) -> Option<JointRisk>,
    /// The most selections to compare. The result is the best one if fewer are needed.
    pub attempts: usize,
}

/// The servers that join or leave.
pub(crate) struct Choice<'a> {
    pub moved: Vec<WorkerOption<'a>>,
    pub rank: Rank,
    /// Set if the drain was simulated.
    pub risk: Option<JointRisk>,
}

/// Returns the selections that were compared, best first. There are none if the floor is unreachable.
pub(super) fn select<'a>(
    goal: &Goal,
    fixed: &[WorkerOption<'a>],
    movable: &[WorkerOption<'a>],
    simulator: Option<&DrainSimulator<'_, 'a>>,
) -> Vec<Choice<'a>> {
    let ranks = goal.ranks_of_servers(fixed, movable);
    let mut choices: Vec<Choice<'a>> = Vec::new();
    let mut best: Option<Rank> = None;
    let mut untried = VecDeque::from([Decided::new()]);

    for _ in 0..simulator.map_or(1, |simulator| simulator.attempts) {
        let Some(decided) = untried.pop_front() else {
            break;
        };
        let Some(found) = search::best(goal, movable, &ranks, &decided) else {
            continue;
        };
        let mut choice = Choice {
            moved: found.moves.iter().map(|index| movable[*index]).collect(),
            rank: found.rank,
            risk: None,
        };

        // A simulation can only make a rank worse.
        let may_be_best = best.is_none_or(|best| choice.rank < best);
        if may_be_best && choice.moved.iter().any(|server| server.member) {
            choice.risk = simulator.and_then(|simulator| (simulator.simulate)(&choice.moved));
        }

        if let Some(risk) = &choice.risk {
            choice.rank.harm = choice.rank.harm.max(risk.harm);
            let mut others = alternatives(decided, risk, movable);

            // Build on an improvement before trying anything else.
            if best.is_none_or(|best| choice.rank < best) {
                best = Some(choice.rank);
                others.append(&mut untried);
                untried = others;
            } else {
                untried.append(&mut others);
            }
        }
        choices.push(choice);
    }

    choices.sort_by_key(|choice| choice.rank);
    choices
}

/// Divides the other selections by the first of the leaving workers that they keep, riskiest first.
fn alternatives(
    mut decided: Decided,
    risk: &JointRisk,
    movable: &[WorkerOption<'_>],
) -> VecDeque<Decided> {
    let mut alternatives = VecDeque::new();
    for name in &risk.worst_first {
        if let Some(index) = movable.iter().position(|server| server.name == name)
            && !decided.contains_key(&index)
        {
            let mut kept = decided.clone();
            kept.insert(index, false);
            alternatives.push_back(kept);
            decided.insert(index, true);
        }
    }
    alternatives
}

/// Sorts the `movable` servers by the rank of moving that one alone, for a pool that changes one
/// server at a time.
pub(super) fn order<'a>(
    goal: &Goal,
    fixed: &[WorkerOption<'a>],
    movable: &[WorkerOption<'a>],
) -> Vec<WorkerOption<'a>> {
    let mut ranked: Vec<_> = goal
        .ranks_of_servers(fixed, movable)
        .into_iter()
        .zip(movable)
        .map(|(rank, server)| {
            // Further removals make up for a small worker, so only one that is too large misses the amount.
            let moved = match goal.direction {
                Direction::Remove => server.capacity.max(goal.amount),
                Direction::Add | Direction::Exchange => server.capacity,
            };
            let rank = Rank {
                shortfall: 0,
                ..rank + goal.rank_of_total(moved)
            };
            (rank, *server)
        })
        .collect();

    ranked.sort_unstable_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, server)| server).collect()
}
