//! What open runs do with their servers now, as a word or two.

use std::collections::HashMap;

use crate::{
    model::ServerName,
    run::{Direction, StepState},
    status::Health,
    store::snapshot::Snapshot,
};

/// What an open run does with a server now.
pub type AtWork<'a> = HashMap<&'a ServerName, (Health, String)>;

/// What open runs do with their servers now; the latest step that was begun counts.
pub fn at_work(snapshot: &Snapshot) -> AtWork<'_> {
    let mut all = HashMap::new();
    for run in snapshot.runs.values().filter(|run| run.is_open()) {
        // Between two of its steps a server still comes, or goes, or is emptied.
        let effects = &run.plan().summary;
        let begun = |server: &ServerName| {
            run.progress()
                .any(|(step, progress)| step.target == *server && progress.started_at.is_some())
        };
        let comes = effects.incoming.iter().map(|it| &it.server);
        let comes = comes.filter(|it| begun(it) && !run.has_joined(it));
        all.extend(comes.map(|it| (it, (Health::Changing, "joining".to_owned()))));
        let goes = effects.outgoing.iter().map(|it| &it.server);
        let aside = run
            .plan()
            .request
            .maintenance_target()
            .filter(|it| begun(it));
        all.extend(aside.map(|it| (it, (Health::Changing, "changing".to_owned()))));
        let goes = goes.filter(|it| begun(it) && run.direction(it) == Direction::Forward);
        all.extend(goes.map(|it| (it, (Health::Changing, "leaving".to_owned()))));
        for (step, progress) in run.progress() {
            let goes_back = run.direction(&step.target) == Direction::Back;
            let doing = match progress.state {
                // Its last attempt is still waited for, and nobody wants it any more.
                StepState::Running | StepState::Retrying { .. } if goes_back => {
                    "undoing".to_owned()
                }
                StepState::Running | StepState::Retrying { .. } => {
                    step.action.spec().label.to_owned()
                }
                StepState::Undoing | StepState::UndoRetrying { .. } => "undoing".to_owned(),
                _ => continue,
            };
            all.insert(&step.target, (Health::Changing, doing));
        }
        for server in run.waiting.keys() {
            all.insert(server, (Health::Degraded, "parked".to_owned()));
        }
    }
    all
}
