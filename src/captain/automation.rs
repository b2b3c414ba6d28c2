//! Submits the actions of auto-heal and autoscale to the command queue, one at a time.
//!
//! They are probed, planned again, linted and audited like an operator's commands.

use jiff::Timestamp;

use super::controller::Controller;
use crate::{
    k8s::ClusterApi,
    model::{Automation, Diagnostic, ErrorKind, power::PowerAction, vm::VmCommand},
    plan::{Confirmation, plan},
    ssh::Transport,
    store::{
        Commit, StoreError,
        audit::AuditEntry,
        command::{Command, CommandKind},
        decision::{AutomaticChange, Decision, DecisionState},
        json,
        record::key,
    },
};

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Scans the pools if that is due, and submits the most urgent action.
    pub(super) fn automate(&mut self, now: Timestamp) -> Result<(), StoreError> {
        if !self.scanner.is_due(now) {
            return Ok(());
        }
        self.scan(now);
        let snapshot = &self.state.snapshot;
        if snapshot
            .commands
            .values()
            .any(|it| it.result.is_none() && Automation::from_actor(&it.by).is_some())
        {
            return Ok(());
        }
        let Some((decision, kind)) = self
            .due_actions()
            .find_map(|(decision, action)| Some((decision, self.command_for(action, now)?)))
        else {
            return Ok(());
        };
        let by = decision.automation.actor();
        let command = Command {
            by: by.to_owned(),
            at: now,
            kind,
            result: None,
        };
        let name = format!("{:015}-{}", now.as_millisecond(), decision.automation);
        let mut commit = Commit::default();
        commit.put(snapshot, key::command(&name), Some(json(&command)?));
        AuditEntry::new(
            by,
            now,
            format!(
                "decision for {}: {}",
                decision.pool, decision.verdict.reason
            ),
            None,
        )
        .add_to(&mut commit, &format!("{name}-decision"))?;
        self.state.commit(commit)
    }

    /// Rejects an automatic command that a new scan would no longer submit.
    pub(super) fn obsolete_action(
        &mut self,
        command: &Command,
        now: Timestamp,
    ) -> Option<Diagnostic> {
        Automation::from_actor(&command.by)?;
        self.scan(now);
        let is_due = self
            .due_actions()
            .any(|(_, action)| action.matches(&command.kind));
        (!is_due).then(|| {
            Diagnostic::new(
                ErrorKind::Cancelled,
                "the situation changed before the action started",
            )
        })
    }

    fn scan(&mut self, now: Timestamp) {
        let (site, halted) = (self.site(), self.halt_reason());
        self.scanner.scan(&self.state.snapshot, &site, halted, now);
    }

    fn due_actions(&self) -> impl Iterator<Item = (&Decision, &AutomaticChange)> {
        self.scanner
            .decisions()
            .iter()
            .filter(|it| it.verdict.state == DecisionState::Acting)
            .filter_map(|it| Some((it, it.verdict.action.as_ref()?)))
    }

    /// The pool's `auto` mode stands in for the operator's typed confirmation.
    fn command_for(&self, action: &AutomaticChange, now: Timestamp) -> Option<CommandKind> {
        let snapshot = &self.state.snapshot;
        Some(match action {
            AutomaticChange::PowerOff(server) => CommandKind::Power {
                server: server.clone(),
                action: PowerAction::Off,
                typed: Some(server.to_string()),
            },
            AutomaticChange::CreateVm(request) => {
                CommandKind::Vm(VmCommand::Create((**request).clone()))
            }
            AutomaticChange::Run(request) => {
                let plan = plan(
                    &snapshot.fleet,
                    &snapshot.observed,
                    request,
                    now,
                    &self.site(),
                )
                .ok()?;
                let typed = match &plan.summary.confirm {
                    Confirmation::Yes => None,
                    Confirmation::TypeName { name, .. } => Some(name.clone()),
                };
                CommandKind::Confirm {
                    plan: Box::new(plan),
                    typed,
                }
            }
        })
    }
}
