
use jiff::Timestamp;

use super::owner::Controller;
use crate::{
    cluster::ClusterApi,
    fleet::{RunId, ScriptVerb},
    run::EventKind,
    ssh::Transport,
};

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    pub(super) fn start_ready_steps(&mut self) {
        let suspended = self.is_suspended();
        self.engine
            .start_ready(&self.state, &self.options.holder, suspended);
    }

    /// Rejects events for a finished run, and the start of a step that was paused or cancelled
    /// while its first check ran.
    pub(super) fn accepts_events(&self, id: RunId, events: &[EventKind], now: Timestamp) -> bool {
        let open = |run: &&crate::run::Run| run.is_open();
        let Some(run) = self.state.snapshot.runs.get(&id).filter(open) else {
            return false;
        };
        let starting = events.iter().find_map(|event| match event {
            EventKind::Started { step, .. } => Some((*step, ScriptVerb::Apply)),
            EventKind::UndoStarted { step, .. } => Some((*step, ScriptVerb::Undo)),
            _ => None,
        });
        starting.is_none_or(|starting| {
            let ready = run.ready(now);
            !self.is_suspended() && ready.iter().any(|job| (job.step, job.verb) == starting)
        })
    }

    fn is_suspended(&self) -> bool {
        let stop = self.state.snapshot.stop.as_ref();
        stop.is_some_and(|stop| stop.all) || self.partition.is_some() || self.is_low_on_disk()
    }
}
