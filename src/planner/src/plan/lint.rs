//! Checks the invariants of a finished plan.
//!
//! The captain lints every plan before starting it. The rules come from the step specs and from
//! what the plan does, never from the kind of request, so they also cover new operations.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Capacity, Pool, Role, ServerName};

use super::{
    Confirmation, OnCancel, Plan, PlanRequest, Step, StepId, StepScope, pods::ANY_WORKLOAD,
};
use crate::steps::{Action, AppliesTo, Phase, RunsOn};

/// Describes every violated invariant. Empty for a valid plan.
pub fn lint<R: PlanRequest>(plan: &Plan<R>) -> Vec<String> {
    // Adopted nodes are previewed as incoming, but nothing joins the cluster.
    let joining = if plan.policy.adopts {
        BTreeSet::new()
    } else {
        plan.summary
            .incoming
            .iter()
            .map(|change| &change.server)
            .collect()
    };
    let mut linter = Linter {
        plan,
        joining,
        leaving: plan
            .summary
            .outgoing
            .iter()
            .map(|change| &change.server)
            .collect(),
        violations: Vec::new(),
    };

    linter.check_steps();
    linter.check_targets();
    linter.check_server_order();
    linter.check_pool_order();
    linter.check_verification();
    linter.check_member_changes();
    linter.check_drains();
    if let Some(next) = &plan.next {
        linter.violations.extend(lint(next));
    }

    if let Some(pool) = &plan.pool {
        linter.check_members(pool);
        linter.check_confirmation(pool);
        if !plan.destroys_pool() {
            if linter.restores() {
                linter.check_restore(pool);
            } else {
                linter.check_control_planes(pool);
            }
            linter.check_capacity(pool);
        }
    }
    linter.violations
}

struct Linter<'a, R> {
    plan: &'a Plan<R>,
    joining: BTreeSet<&'a ServerName>,
    leaving: BTreeSet<&'a ServerName>,
    violations: Vec<String>,
}

impl<'a, R: PlanRequest> Linter<'a, R> {
    fn report(&mut self, violation: impl Into<String>) {
        self.violations.push(violation.into());
    }

    fn steps(&self, action: Action) -> impl Iterator<Item = &'a Step> + use<'a, R> {
        self.plan
            .steps
            .iter()
            .filter(move |step| step.action == action)
    }

    fn targets(&self, action: Action) -> BTreeSet<&'a ServerName> {
        self.steps(action).map(|step| &step.target).collect()
    }

    /// Returns each server's steps, without those that are done on behalf of the whole pool.
    fn steps_by_server(&self) -> BTreeMap<&'a ServerName, Vec<&'a Step>> {
        let mut by_server: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for step in &self.plan.steps {
            if !matches!(step.action, Action::VerifyPool | Action::VerifyWorkloads) {
                by_server.entry(&step.target).or_default().push(step);
            }
        }
        by_server
    }

    /// Returns the members that stay in the pool but are out of service after the run.
    fn left_cordoned(&self) -> BTreeSet<&'a ServerName> {
        let cordoned = &self.targets(Action::Cordon) - &self.targets(Action::Uncordon);
        &cordoned - &self.leaving
    }

    /// Returns whether the plan replaces the whole etcd cluster.
    fn restores(&self) -> bool {
        self.steps(Action::RestoreControlPlane).next().is_some()
    }

    fn changes_membership(&self) -> bool {
        !self.joining.is_empty() || !self.leaving.is_empty()
    }

    /// Reports each of `earlier` on which `step` does not depend, directly or transitively.
    fn require_after(&mut self, step: &Step, earlier: impl IntoIterator<Item = &'a Step>) {
        // The graph is traversed only if some dependency is not direct.
        let mut ancestors = None;
        for other in earlier {
            if step.needs.contains(&other.id) {
                continue;
            }
            let ancestors = ancestors.get_or_insert_with(|| ancestors_of(self.plan, step));
            if !ancestors.contains(&other.id) {
                self.report(format!("{} does not wait for {}", name(step), name(other)));
            }
        }
    }

    /// Checks each step's ID, dependencies, timeout and required variables.
    fn check_steps(&mut self) {
        for (index, step) in self.plan.steps.iter().enumerate() {
            let name = name(step);
            if step.id.index() != index {
                self.report(format!("{name} has ID {} at index {index}", step.id.0));
            }
            if step.needs.iter().any(|need| *need >= step.id) {
                self.report(format!("{name} depends on itself or a later step"));
            }
            if step.timeout_s == 0 {
                self.report(format!("{name} has no timeout"));
            }

            for variable in step.action.spec().variables {
                let variable = format!("POOLDECK_{variable}");
                if step.env.get(&variable).is_none_or(String::is_empty) {
                    self.report(format!("{name} lacks {variable}"));
                }
            }
        }
    }

    /// Checks that each step targets a server that both its spec and the request allow, and whose
    /// generation the plan records.
    fn check_targets(&mut self) {
        let plan = self.plan;
        let restores = self.restores();
        for step in &plan.steps {
            let allowed = match (&plan.pool, step.action.spec().applies_to) {
                // After a restore, every node takes the smoke test.
                (Some(pool), _) if restores && step.action == Action::SmokeTest => {
                    pool.members.contains_key(&step.target)
                }
                // A member that joins again may get the steps of both leaving and joining servers.
                (Some(_), _) if plan.policy.rejoins.as_ref() == Some(&step.target) => true,
                (Some(_), AppliesTo::Joining) => self.joining.contains(&step.target),
                (Some(_), AppliesTo::Leaving) => self.leaving.contains(&step.target),
                (Some(pool), AppliesTo::AnyMember) => pool.members.contains_key(&step.target),
                // Outside a pool, a server can only be claimed, prewarmed, cleaned up, and powered off or on.
                (None, applies_to) => {
                    applies_to == AppliesTo::Leaving
                        || matches!(
                            step.action,
                            Action::Claim
                                | Action::Preflight
                                | Action::Prewarm
                                | Action::PowerOff
                                | Action::PowerOn
                        )
                }
            };

            // The other members must learn the address of a control plane that joins again.
            let requested = plan
                .request
                .server()
                .is_none_or(|server| *server == step.target)
                || (plan.policy.rejoins.is_some() && step.policy.scope == StepScope::Pool);
            let exceeds_adoption =
                plan.policy.adopts && !matches!(step.action, Action::Adopt | Action::VerifyPool);
            if !allowed || !requested || exceeds_adoption {
                self.report(format!("{} is not allowed on that server", name(step)));
            }
        }

        for server in plan.targets() {
            if !plan.generations.servers.contains_key(server) {
                self.report(format!("the generation of {server} is not recorded"));
            }
        }
    }

    /// Checks that a server's steps form one chain, in an order that their specs allow.
    fn check_server_order(&mut self) {
        for steps in self.steps_by_server().into_values() {
            for pair in steps.windows(2) {
                self.require_after(pair[1], [pair[0]]);
            }

            for (index, step) in steps.iter().enumerate() {
                for later in &steps[index + 1..] {
                    if step.action.spec().after.contains(&later.action) {
                        self.report(format!("{} comes before {}", name(step), name(later)));
                    }
                }
            }
        }
    }

    /// Checks the order of steps across servers.
    fn check_pool_order(&mut self) {
        let plan = self.plan;

        // New capacity is available before any is taken away.
        let mut joined: Vec<&Step> = self
            .steps(Action::AwaitReady)
            .chain(self.steps(Action::SmokeTest))
            .collect();
        joined.retain(|step| self.joining.contains(&step.target));
        for cordon in self.steps(Action::Cordon) {
            self.require_after(cordon, joined.iter().copied());
        }

        for join in self.steps(Action::Join) {
            self.require_after(join, self.steps(Action::Init));
        }

        // The API outlives every step that uses it.
        for stop in self.steps(Action::StopKubelet) {
            if plan.destroys_pool() && plan.control_planes.contains(&stop.target) {
                let uses_api = |step: &&Step| step.action.runs_on() == RunsOn::ControlPlane;
                self.require_after(stop, plan.steps.iter().filter(uses_api));
            }
        }
    }

    /// Checks that a change of members is verified, and that the last verification waits for the other steps.
    fn check_verification(&mut self) {
        let plan = self.plan;
        let Some(verify) = self.steps(Action::VerifyPool).last() else {
            if self.changes_membership() && !plan.destroys_pool() {
                self.report("the membership changes but the pool is not verified");
            }
            return;
        };

        // A restore deletes the old cluster, and add-ons are installed, only after the verification.
        let restores = self.restores();
        let creates = self.steps(Action::Init).next().is_some();
        let must_precede = plan.steps.iter().filter(|step| {
            let may_follow = restores
                || step.action == Action::VerifyWorkloads
                || step.action.phase() == Phase::Addons
                // The device plugin is one of those add-ons.
                || (creates && step.action == Action::AwaitGpus);
            step.id < verify.id || (step.id > verify.id && !may_follow)
        });
        self.require_after(verify, must_precede);
    }

    /// Checks that the preview, the policy, the pool record and the steps agree on which servers join
    /// and leave.
    fn check_member_changes(&mut self) {
        let summary = &self.plan.summary;
        let pool = self.plan.pool.as_ref();
        let policy = &self.plan.policy;

        if self.joining != policy.joining.iter().collect()
            || self.leaving != policy.leaving.iter().collect()
        {
            self.report("the preview and the policy list different servers");
        }

        // The test needs a second node, which a restored pool may lack.
        let is_alone = self.restores() && self.targets(Action::AwaitReady).len() == 1;
        if !policy.awaits_cni && !is_alone {
            for server in &self.joining - &self.targets(Action::SmokeTest) {
                self.report(format!("{server} joins without a smoke test"));
            }
        }

        for server in &self.joining & &self.leaving {
            self.report(format!("{server} both joins and leaves"));
        }

        for change in summary.incoming.iter().chain(&summary.outgoing) {
            let server = &change.server;
            if change.reason.is_empty() || summary.rollback.is_empty() {
                self.report(format!("{server} has no reason or rollback note"));
            }
            let member = pool.and_then(|pool| pool.members.get(server));
            if member.is_none_or(|member| {
                member.role != change.role || member.capacity != change.capacity
            }) {
                self.report(format!("{server} differs from its member record"));
            }
        }

        for excluded in &summary.excluded {
            if self.joining.contains(&excluded.server) {
                self.report(format!("{} is excluded but joins", excluded.server));
            }
        }

        // A lost server cannot be cleaned and released, so its last step deletes its Node.
        let by_server = self.steps_by_server();
        for server in &self.leaving - &self.targets(Action::Release) {
            let last_step = by_server.get(server).and_then(|steps| steps.last());
            let force_removed = last_step.is_some_and(|step| {
                step.action == Action::RemoveNode && step.env.contains_key("POOLDECK_LOST")
            });
            if !force_removed {
                self.report(format!("{server} leaves without being released"));
            }
        }
    }

    /// Checks that cordon and drain come as a pair, and that a drain loses only what the preview shows.
    fn check_drains(&mut self) {
        for server in &self.targets(Action::Cordon) ^ &self.targets(Action::Drain) {
            self.report(format!("{server} must be both cordoned and drained"));
        }

        let losing = self.plan.summary.pods.losing();
        let mut previewed: BTreeSet<String> =
            losing.map(|affected| affected.pod.workload_key()).collect();
        previewed.extend(self.plan.summary.pods.on_shared_mounts.iter().cloned());
        if self.plan.destroys_pool() {
            previewed.insert(ANY_WORKLOAD.to_owned());
        }

        for step in &self.plan.steps {
            let accepted = step.env.get("POOLDECK_MAY_LOSE").map_or("", String::as_str);
            for workload in accepted.split_whitespace() {
                if !previewed.contains(workload) {
                    let name = name(step);
                    self.report(format!("{name} may lose {workload} without a warning"));
                }
            }
        }
    }

    /// Checks that the pool's machine IDs, addresses and CIDRs are distinct.
    fn check_members(&mut self, pool: &Pool) {
        let members = || pool.members.values();
        let machines: BTreeSet<_> = members().map(|member| &member.machine).collect();
        let addresses: BTreeSet<_> = members().map(|member| member.address).collect();
        if machines.len() != pool.members.len() || addresses.len() != pool.members.len() {
            self.report("two members share a machine ID or address");
        }

        if pool.pod_cidr.contains(&pool.service_cidr) || pool.service_cidr.contains(&pool.pod_cidr)
        {
            self.report("the pod and service CIDRs overlap");
        }
    }

    /// Protects etcd quorum: control planes are taken out of service one at a time, and only through
    /// a checked removal from etcd or after a check of its quorum.
    fn check_control_planes(&mut self, pool: &Pool) {
        let names: Vec<_> = pool
            .with_role(Role::ControlPlane)
            .map(|(name, _)| name)
            .collect();

        // An even count adds no fault tolerance.
        let remaining = names
            .iter()
            .filter(|name| !self.leaving.contains(**name))
            .count();
        let changes = names
            .iter()
            .any(|name| self.joining.contains(name) || self.leaving.contains(name));
        if changes && remaining.is_multiple_of(2) {
            self.report(format!("even control-plane count {remaining}"));
        }

        // A control plane may stay cordoned only if etcd keeps quorum without it.
        let removed = self.targets(Action::RemoveEtcdMember);
        let mut out_of_service = self.leaving.clone();
        if !self.plan.summary.keeps_quorum {
            out_of_service.extend(self.left_cordoned());
        }
        for server in &out_of_service - &removed {
            if names.contains(&server) {
                self.report(format!("control plane {server} does not stay in service"));
            }
        }

        if !removed.is_empty() {
            self.check_etcd_removals(&names);
        }

        // Each control plane is back in service before the next is cordoned.
        let mut cordons: Vec<&Step> = self.steps(Action::Cordon).collect();
        cordons.retain(|step| names.contains(&&step.target));
        for pair in cordons.windows(2) {
            let uncordons = self.steps(Action::Uncordon);
            self.require_after(
                pair[1],
                uncordons.filter(|step| step.target == pair[0].target),
            );
        }
    }

    /// Checks a plan that removes etcd members: the membership changes one member at a time, and each
    /// removal requires enough healthy members.
    fn check_etcd_removals(&mut self, control_planes: &[&ServerName]) {
        let changes: Vec<&Step> = self
            .plan
            .steps
            .iter()
            .filter(|step| {
                step.action == Action::RemoveEtcdMember
                    || (step.action == Action::Join && control_planes.contains(&&step.target))
            })
            .collect();
        for pair in changes.windows(2) {
            self.require_after(pair[1], [pair[0]]);
        }

        // The optional members include the one that leaves, so with equal counts the required ones
        // are still a majority of those that remain.
        for step in self.steps(Action::RemoveEtcdMember) {
            let required = count_words(step, "POOLDECK_ETCD");
            let optional = count_words(step, "POOLDECK_ETCD_OPTIONAL");
            if required < optional {
                self.report(format!("{} does not require a quorum", name(step)));
            }
        }
    }

    /// Protects the data: the backup is verified before anything stops, the old cluster has stopped
    /// before the new one starts, and nothing is deleted before the new one is verified.
    fn check_restore(&mut self, pool: &Pool) {
        let mut remaining: BTreeSet<_> = pool
            .with_role(Role::ControlPlane)
            .map(|(name, _)| name)
            .collect();
        remaining.retain(|name| !self.leaving.contains(name));
        if remaining.len().is_multiple_of(2)
            || remaining != self.targets(Action::RestoreControlPlane)
        {
            self.report(
                "the restore does not start an odd number of control planes, and only those",
            );
        }

        for server in &(&remaining - &self.joining) - &self.targets(Action::StopControlPlane) {
            self.report(format!("control plane {server} is not stopped"));
        }

        for step in &self.plan.steps {
            let earlier: &[Action] = match step.action {
                Action::StopControlPlane => &[Action::LoadBackup, Action::ConfirmStopped],
                Action::RestoreControlPlane => &[
                    Action::LoadBackup,
                    Action::ConfirmStopped,
                    Action::StopControlPlane,
                ],
                Action::FinishRestore | Action::StopKubelet | Action::RemoveNode => {
                    &[Action::VerifyPool]
                }
                _ => continue,
            };
            for action in earlier {
                self.require_after(step, self.steps(*action));
            }
        }

        if self.plan.policy.on_cancel != OnCancel::Halt
            || self.plan.summary.confirm == Confirmation::Yes
        {
            self.report("a restore must need typed confirmation and halt when cancelled");
        }
    }

    /// Recomputes the capacity in service before and after the run, and compares it with the preview.
    fn check_capacity(&mut self, pool: &Pool) {
        let summary = &self.plan.summary;
        let returning = &self.targets(Action::Uncordon) - &self.targets(Action::Cordon);
        let before = capacities_without(pool, &(&self.joining | &returning));
        let target = self.plan.target_pool();
        let out_of_service = &self.leaving | &self.left_cordoned();
        let after = capacities_without(target.as_ref().unwrap_or(pool), &out_of_service);

        // A pool that was adopted or restored without workers has none until it is resized.
        if after.is_empty() && (!before.is_empty() || self.steps(Action::Init).next().is_some()) {
            self.report("no worker remains in service");
        }

        let before: Capacity = before.into_iter().sum();
        let after: Capacity = after.into_iter().sum();
        if before != summary.before || after != summary.after {
            self.report("the previewed capacity differs from that of the members");
        }

        // An existing shortfall was accepted by the run that caused it.
        let unreported = self.plan.falls_short() && summary.near_match.is_none();
        let changes_workers = self
            .joining
            .union(&self.leaving)
            .any(|name| !pool.is_control_plane(name));
        if unreported && changes_workers {
            self.report("the capacity is below the request without a warning");
        }
    }

    /// Checks that typed confirmation is required to take servers of a protected pool, or a quarter of
    /// any pool, out of service, and is not required for a harmless plan.
    fn check_confirmation(&mut self, pool: &Pool) {
        let summary = &self.plan.summary;
        let removed = self.leaving.len() + self.left_cordoned().len();
        let members = pool.members.len().saturating_sub(self.joining.len());
        let typed = summary.confirm != Confirmation::Yes;
        if !typed && removed > 0 && (pool.settings.protected || removed * 4 >= members) {
            self.report("servers are taken out of service without typed confirmation");
        }

        let drains = self.steps(Action::Drain).next().is_some();
        let is_harmless = !drains && summary.warnings.is_empty() && self.plan.next.is_none();
        if typed && removed == 0 && is_harmless {
            self.report("typed confirmation is required although nothing is at risk");
        }
    }
}

/// Returns the capacity of each node that runs workloads and is not `absent`.
fn capacities_without(pool: &Pool, absent: &BTreeSet<&ServerName>) -> Vec<Capacity> {
    pool.workload_nodes()
        .filter(|(name, _)| !absent.contains(name))
        .map(|(_, capacity)| capacity)
        .collect()
}

/// Counts the entries of a space-separated script variable.
fn count_words(step: &Step, variable: &str) -> usize {
    step.env
        .get(variable)
        .map_or(0, |value| value.split_whitespace().count())
}

/// Returns every step that must finish before `step` starts.
fn ancestors_of<R: PlanRequest>(plan: &Plan<R>, step: &Step) -> BTreeSet<StepId> {
    let mut ancestors = BTreeSet::new();
    let mut pending = step.needs.clone();
    while let Some(id) = pending.pop() {
        if ancestors.insert(id) {
            pending.extend(plan.step(id).into_iter().flat_map(|step| &step.needs));
        }
    }
    ancestors
}

fn name(step: &Step) -> String {
    format!("{} of {}", step.action.name(), step.target)
}
