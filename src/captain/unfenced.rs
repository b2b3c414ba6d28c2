
use jiff::{SignedDuration, Timestamp};

use super::{state::ControllerState, step::StepTask};
use crate::{
    fleet::{ServerName, ScriptVerb},
    run::EventKind,
    ssh::Transport,
};

impl<T: Transport> StepTask<T> {
    /// Returns an error once an unfenced server has been unreachable, or its fence has kept
    /// failing, for `unreachable_timeout`. Access errors count only during a rollback.
        pub fn fence_timeout_error(&self, state: &ControllerState, server: &ServerName, now: Timestamp) -> Option<String> {
        let limit = SignedDuration::try_from(self.unreachable_timeout).unwrap_or(SignedDuration::MAX);
        let minutes = self.unreachable_timeout.as_secs().div_ceil(60);
        if let Some(Some((since, output))) = state.unfenced.get(server) {
            let reason = format!(
                "{server} could not hear of this captain for more than {minutes} min: {output}\nhint: mend that there: nothing touches it before it has heard"
            );
            return (limit < now.duration_since(*since)).then_some(reason);
        }
        let status = state.snapshot.observed.servers.get(server);
        // Ignore the previous controller's probes: its own network may have been down.
        let tried = status.filter(|status| status.last_attempt.is_some_and(|tried| state.is_in_epoch(tried, now)));
        let error = tried.and_then(|status| status.error.as_ref())?;
        let reverting = self.job.verb == ScriptVerb::Undo || self.reverting;
        let expired = (error.kind.is_unresponsive() || reverting) && limit < now.duration_since(error.since);
        expired.then(|| {
            format!(
                "{server} was out of reach for more than {minutes} min, and may not be touched before it has heard of this captain\nhint: is it on, and is the network up?"
            )
        })
    }

    /// Fails the attempt without contacting the server, where an older unit may still be running.
    pub async fn fail_unfenced(self, reason: String) {
        let (step, attempt) = (self.step.id, self.job.attempt);
        let control_plane = self.control_plane.as_ref().map(|it| it.name.clone());
        let started = EventKind::UndoStarted {
            step,
            attempt,
            executor: control_plane,
        };
        let events = match self.job.verb {
            ScriptVerb::Undo if self.resumed => vec![EventKind::UndoFailed { step, reason }],
            ScriptVerb::Undo => vec![started, EventKind::UndoFailed { step, reason }],
            _ => vec![EventKind::Failed { step, reason }],
        };
        // If this is rejected, the step is scheduled again.
        self.reporter.record(events).await.ok();
    }
}
