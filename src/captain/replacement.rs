//! Suggests another server to remove when a blocked drain was reverted.
//!
//! The suggestion is never executed automatically: it is a new plan that needs its own
//! confirmation.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::state::ControllerState;
use crate::model::Diagnostic;
use crate::model::ErrorKind;
use crate::{
    model::{ServerName, SizeChange},
    plan::{IfBlocked, Plan, Request, Resize, plan},
    run::{EventKind, Reply, Run},
    store::record::ControllerStatus,
};

impl ControllerState {
    /// Returns the suggestion for a finished run, if the operator asked for one.
    pub(super) fn suggest_replacement(&self, run: &Run, now: Timestamp) -> Option<EventKind> {
        let Request::Resize(resize) = &run.plan().request else {
            return None;
        };
        let answered = run.answers.iter().any(|it| it.reply == Reply::Another);
        let wanted = answered || resize.if_blocked == IfBlocked::Suggest;
        if !wanted || run.rollback.is_some() || run.reverted.is_empty() {
            return None;
        }
        let retained: BTreeSet<ServerName> = run.reverted.keys().cloned().collect();
        let instead = names(&retained);
        let text = match self.plan_retaining(run, resize, &retained, now) {
            Ok(plan) if !plan.is_empty() && plan.summary.all_blocked(1).is_empty() => {
                let named = |moves: &[crate::plan::MemberChange]| -> BTreeSet<ServerName> {
                    moves.iter().map(|it| it.server.clone()).collect()
                };
                let request = Resize {
                    add: named(&plan.summary.incoming),
                    remove: named(&plan.summary.outgoing),
                    cores: None,
                    memory: None,
                    shrink: false,
                    ..resize.clone()
                };
                let removed = names(&request.remove);
                let request = Request::Resize(request);
                Diagnostic::new(
                    ErrorKind::FailedPrecondition,
                    format!("{removed} can be removed instead of {instead}"),
                )
                .with_hint(format!("run `{request}`"))
            }
            found => {
                let reason = match found {
                    Ok(plan) => {
                        let blocked = plan.summary.all_blocked(1).into_iter().next();
                        blocked
                            .or(plan.summary.cannot_shrink.map(|it| it.message))
                            .unwrap_or_default()
                    }
                    Err(error) => error.to_string(),
                };
                let reason = reason.lines().next().unwrap_or_default();
                let request = &run.plan().request;
                Diagnostic::new(
                    ErrorKind::FailedPrecondition,
                    format!("no other server can be removed instead of {instead}"),
                )
                .with_cause(reason)
                .with_hint(format!("unblock its pods, then run `{request}`"))
            }
        };
        Some(EventKind::Proposed { text })
    }

    /// Plans the same target size again while keeping the `retained` servers.
    fn plan_retaining(
        &self,
        run: &Run,
        resize: &Resize,
        retained: &BTreeSet<ServerName>,
        now: Timestamp,
    ) -> Result<Plan, crate::plan::PlanError> {
        let mut fleet = self.snapshot.fleet.clone();
        fleet.busy.retain(|_, by| *by != run.id());
        if let Some(pool) = fleet.pools.get_mut(&resize.pool) {
            pool.members.retain(|name, _| !run.has_left(name));
            // The planner removes servers only if the request lowers the desired size.
            pool.desired = pool.capacity();
        }
        let desired = run.plan().summary.desired;
        let request = Request::Resize(Resize {
            cores: Some(SizeChange::To(desired.cores)),
            memory: Some(SizeChange::To(desired.memory)),
            add: retained.clone(),
            remove: BTreeSet::new(),
            shrink: true,
            ..resize.clone()
        });
        let captain = self.snapshot.captain.as_ref();
        let site = captain.map(ControllerStatus::site).unwrap_or_default();
        plan(&fleet, &self.snapshot.observed, &request, now, &site)
    }
}

fn names(servers: &BTreeSet<ServerName>) -> String {
    let names: Vec<&str> = servers.iter().map(ServerName::as_str).collect();
    names.join(", ")
}
