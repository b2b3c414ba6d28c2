//! The invariants about powering servers off and on.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    BootId, Role, RunId, ServerName,
    host::power::{OffReason, PowerAction, PowerGoal},
};
use pooldeck_planner::{
    ops::Request,
    plan::{Action, Step},
};
use pooldeck_sim::host::KubeadmState;
use pooldeck_state::{run::Run, store::command::CommandKind};

use super::{CheckContext, Invariant, InvariantChecker, is_control_plane};

/// The state of the simulated hosts at the time when each run was accepted.
#[derive(Default)]
pub(super) struct PowerHistory {
    /// The boot of each server that a run powers off.
    boots: BTreeMap<(RunId, ServerName), BootId>,
    replaced: Vec<ReplacedControlPlane>,
}

/// A control plane that is not part of the cluster that a restore builds.
struct ReplacedControlPlane {
    server: ServerName,
    restore: RunId,
    /// What kubeadm had written on it. Cleaning the server, or joining it again, changes this.
    kubeadm: KubeadmState,
}

impl ReplacedControlPlane {
    /// Returns whether the server would run its old etcd member beside the restored cluster, either
    /// now or when the restore continues.
    fn endangers_cluster(&self, view: &CheckContext<'_>) -> bool {
        let restore = view.snapshot.runs.get(&self.restore);
        let is_restoring = restore.is_some_and(|run| run.is_open() && run.rollback.is_none());

        view.sim.with(|world| {
            let has_old_data = world.machines.get(&self.server).is_some_and(|host| {
                host.disk.etcd && host.disk.kubernetes.as_ref() == Some(&self.kubeadm)
            });
            let cluster = &world.clusters[&self.kubeadm.cluster];
            let is_restored = cluster
                .restored_by
                .parse()
                .is_ok_and(|id| self.restore <= RunId(id));
            has_old_data && (is_restoring || is_restored)
        })
    }
}

impl InvariantChecker {
    /// Records the boots that a new run may end, and the control planes that it replaces.
    pub(super) fn record_confirmed_state(&self, view: &CheckContext<'_>, run: &Run) {
        let mut history = self.power.lock().unwrap();
        let plan = run.plan();

        for step in &plan.steps {
            if step.action == Action::PowerOff
                && let Some(boot) = view.sim.machine(&step.target, |host| host.boot.id.clone())
            {
                history.boots.insert((run.id(), step.target.clone()), boot);
            }
        }

        if !matches!(plan.request, Request::Restore(_)) {
            return;
        }
        for outgoing in &plan.summary.outgoing {
            let kubeadm = view
                .sim
                .machine(&outgoing.server, |host| host.disk.kubernetes.clone());
            if let Some(kubeadm) = kubeadm.flatten() {
                history.replaced.push(ReplacedControlPlane {
                    server: outgoing.server.clone(),
                    restore: run.id(),
                    kubeadm,
                });
            }
        }
    }

    /// Returns whether the server is off, or has booted again since `run` was confirmed.
    fn has_ended_confirmed_boot(
        &self,
        view: &CheckContext<'_>,
        run: &Run,
        server: &ServerName,
    ) -> bool {
        let history = self.power.lock().unwrap();
        let confirmed = history.boots.get(&(run.id(), server.clone()));
        let has_ended = view.sim.machine(server, |host| {
            !host.power || confirmed.is_some_and(|boot| *boot != host.boot.id)
        });
        has_ended.unwrap_or(true)
    }

    /// Checks the boots that scripts have stopped since the last call.
    pub(super) fn check_stopped_boots(&self, view: &CheckContext<'_>) {
        let stopped_boots = view
            .sim
            .with(|world| std::mem::take(&mut world.stopped_boots));

        for stopped in stopped_boots {
            let history = self.power.lock().unwrap();
            let run = RunId(stopped.run.parse().unwrap());
            // A store that was recovered has not seen the confirmation.
            let Some(confirmed) = history.boots.get(&(run, stopped.server.clone())) else {
                continue;
            };
            let holds = *confirmed == stopped.boot;
            self.require(Invariant::ConfirmedBoot, view.violations, holds, || {
                format!(
                    "{} of run {run} reached {}, which has booted since the run was confirmed",
                    stopped.script, stopped.server
                )
            });
        }
    }

    /// Checks the servers that BMCs have started since the last call. It must precede each commit,
    /// so that the command that has started a server is still pending.
    pub(super) fn check_bmc_starts(&self, view: &CheckContext<'_>) {
        let started = view.sim.with(|world| std::mem::take(&mut world.bmc_starts));
        let history = self.power.lock().unwrap();

        for replaced in &history.replaced {
            if !started.contains(&replaced.server) || !replaced.endangers_cluster(view) {
                continue;
            }

            let is_confirmed = view.snapshot.commands.values().any(|command| {
                let starts_server = matches!(
                    &command.kind,
                    CommandKind::Power { server, action: PowerAction::On | PowerAction::Cycle }
                        if *server == replaced.server
                );
                starts_server && command.result.is_none() && command.typed.is_some()
            });
            self.require(
                Invariant::ReplacedStaysOff,
                view.violations,
                is_confirmed,
                || {
                    format!(
                        "{} was powered on without a typed confirmation, although run {} replaces it",
                        replaced.server, replaced.restore
                    )
                },
            );
        }
    }

    /// Checks the order of a shutdown or a start, and which servers enter standby.
    pub(super) fn check_power_step(&self, view: &CheckContext<'_>, run: &Run, step: &Step) {
        let name = &step.target;
        let plan = run.plan();
        let with_role = |role| {
            plan.targets().into_iter().filter(move |server| {
                let pool = plan.pool.as_ref();
                pool.is_some_and(|pool| pool.members[*server].role == role)
            })
        };

        let (invariant, holds) = match (step.action, plan.policy.power) {
            (Action::PowerOff, Some(PowerGoal::Off(OffReason::Standby))) => {
                let has_bmc = view.snapshot.fleet.servers[name].bmc.is_some();
                let is_clean = view.sim.claim(name).is_none() && view.sim.traces(name).is_empty();
                (Invariant::Standby, has_bmc && is_clean)
            }
            (Action::PowerOff, _) if is_control_plane(view, run, name) => {
                let is_last = with_role(Role::Worker).all(|worker| {
                    let mut steps = run.steps_on(worker);
                    self.has_ended_confirmed_boot(view, run, worker)
                        || steps.any(|(_, progress)| progress.has_failed)
                });
                (Invariant::PowerOrder, is_last)
            }
            (Action::PowerOn, Some(PowerGoal::On))
                if plan.pool.is_some() && !is_control_plane(view, run, name) =>
            {
                // A control plane that is already running need not be part of the run.
                let pools = plan.pool.iter();
                let follows_control_plane = pools
                    .flat_map(|pool| pool.with_role(Role::ControlPlane))
                    .any(|(server, _)| has_run_since(view, server, run.record.accepted));
                (Invariant::PowerOrder, follows_control_plane)
            }
            _ => return,
        };
        self.require(invariant, view.violations, holds, || {
            format!("{} of {name}", step.action.name())
        });
    }
}

/// Returns whether the server is on, or has lost its power only after `since`.
fn has_run_since(view: &CheckContext<'_>, server: &ServerName, since: Timestamp) -> bool {
    // Cutting a host's power also resets the start of its boot.
    let has_run = view
        .sim
        .machine(server, |host| host.power || since < host.boot.since);
    has_run == Some(true)
}
