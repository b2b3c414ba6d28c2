
use super::{EventKind, Run};
use crate::{fleet::ServerName, plan::StepId};

impl Run {
    /// Returns the events that accompany [`EventKind::RollingBack`].
    ///
    /// Removals that wait for an operator or a PDB are reverted if possible. All other waits end.
        pub fn after_rollback_started(&self) -> Vec<EventKind> {
        let awaiting = self.awaiting_operator.iter().map(|server| {
            let stays =
                self.try_revert(server, "the run was ended while it waited for a person");
            stays.unwrap_or_else(|| EventKind::WaitEnded {
                server: server.clone(),
            })
        });
        let blocked = self.blocked_drains().map(|it| it.server);
        let blocked = blocked.filter(|it| !self.awaiting_operator.contains(*it));
        let blocked = blocked.filter_map(|it| self.try_revert(it, CANCELLED_WHILE_BLOCKED));
        let waiting = self.waiting.keys().filter(|it| !self.awaiting_operator.contains(*it));
        let resumed = waiting.cloned().map(|server| EventKind::WaitEnded { server });
        let emptied = self.emptied().into_iter().map(|server| EventKind::RemovalReverted {
            server: server.clone(),
            reason: "it is not put into maintenance".to_owned(),
        });
        awaiting.chain(blocked).chain(resumed).chain(emptied).collect()
    }

    /// Reverts a removal whose drain becomes blocked during a rollback, instead of waiting for its
    /// timeout.
        pub fn after_drain_blocked(&self, drain: StepId) -> Option<EventKind> {
        self.rollback.as_ref()?;
        let server = &self.plan().step(drain)?.target;
        let decided = self.reverted.contains_key(server) || self.skipped.contains_key(server);
        self.try_revert(server, CANCELLED_WHILE_BLOCKED).filter(|_| !decided)
    }

    fn try_revert(&self, server: &ServerName, reason: &str) -> Option<EventKind> {
        let can_stay = self.is_leaving(server) && !self.has_left(server) && !self.must_finish();
        can_stay.then(|| EventKind::RemovalReverted {
            server: server.clone(),
            reason: reason.to_owned(),
        })
    }
}

const CANCELLED_WHILE_BLOCKED: &str = "the run was ended while a disruption budget kept its pods";
