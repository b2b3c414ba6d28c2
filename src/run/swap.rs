
use super::Run;
use crate::fleet::ServerName;

impl Run {
    /// Returns whether the server is exempt from rollback because a removal in the same run is
    /// irreversible.
    ///
    /// Ready replacements then stay, so the pool never loses both the old and the new server.
    pub(super) fn survives_rollback(&self, server: &ServerName) -> bool {
        let effects = &self.record.plan.summary;
        let mut leaves = effects.outgoing.iter();
        !effects.incoming.is_empty()
            && leaves.any(|it| self.is_irreversible(&it.server))
            && !self.is_leaving(server)
            && (self.role_of_newcomer(server).is_none() || self.has_joined(server))
    }

    /// Returns the new Ready nodes that a rollback would now reset without a drain, losing their
    /// pods' local data.
        pub fn nodes_lost_on_rollback(&self) -> Vec<&ServerName> {
        let effects = &self.record.plan.summary;
        if effects.outgoing.iter().any(|it| self.is_irreversible(&it.server)) {
            return Vec::new();
        }
        let joining = effects.incoming.iter().map(|it| &it.server);
        joining.filter(|name| self.has_joined(name)).collect()
    }

    /// Returns the outcome's label, distinguishing a replacement that completed despite being
    /// cancelled.
        pub fn outcome_label(&self) -> Option<&'static str> {
        let outcome = self.outcome.as_ref()?;
        let effects = &self.record.plan.summary;
        let (joining, leaving) = (&effects.incoming, &effects.outgoing);
        let is_done = self.rollback.is_some()
            && !joining.is_empty()
            && !leaving.is_empty()
            && joining.iter().all(|it| self.has_joined(&it.server))
            && leaving.iter().all(|it| self.has_left(&it.server));
        Some(if is_done {
            "cancelled too late"
        } else {
            outcome.label()
        })
    }
}
