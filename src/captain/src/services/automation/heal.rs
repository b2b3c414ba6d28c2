//! Auto-heal of NotReady nodes: power on, apply the diagnosed remedy, reboot, add spares, power
//! off, and only then delete the Node.
//!
//! For a worker, each of these actions is a separate run, so a failure to power it off does not
//! block other changes to its pool. A failed control plane is not rebooted. It is replaced in a
//! single run, and only while etcd has quorum.
//!
//! No progress is stored. Each scan derives the next action from the observations and the run
//! history. An *inhibitor* is a reason why that action is only proposed although the mode is `auto`.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, Capacity, ClusterStatus, Pool, Role, ServerName, ServerStatus,
    health::{Explanation, FaultKind, NodeRemedy, Remedy},
    hint,
    host::power::{BOOT_TIME, Fencing, PowerAction, fencing},
    suggest,
};
use pooldeck_planner::{
    ops::{Repair, Replace, Request, ResizeControlPlanes, replace},
    plan::{builder, checks::stored_data, format, procedures::control_planes},
};
use pooldeck_state::{
    rules::heal::{MAX_FAILED_REPLACEMENTS, Outage, check_quotas, with_capacities},
    run::Run,
    store::decision::{AutomaticChange, DecisionState, Verdict},
};

use super::{
    MAX_LISTED,
    repair::{self, HealVerdict, explain},
    scan::{FAILURE_BACKOFF, HISTORY, Scan},
    timers::{Condition, Timers},
    vms::NewVm,
};

/// How long a BMC may take to report a change, and a booted node to become Ready.
const STARTUP_TIME: SignedDuration = SignedDuration::from_mins(2);

/// How long a server may still answer after the command that cuts its power.
const POWER_OFF_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// Returns a verdict for each failed member, or a single one for the whole pool.
pub(super) fn decide<'a>(
    scan: &mut Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
) -> Vec<HealVerdict> {
    let cluster = match scan.cluster(pool) {
        Ok(cluster) => cluster,
        Err(verdict) => {
            // Repairing a control plane may be what makes the cluster usable again.
            let repairs = repair::control_planes(scan, timers, pool);
            if repairs.is_empty() {
                return vec![HealVerdict::for_pool(verdict)];
            }
            return repairs;
        }
    };

    // While a fault of the pool makes its nodes fail, healing the nodes would not help.
    let mut pool_verdict = None;
    if let Some(repair) = repair::pool(scan, pool, cluster) {
        if repair.affects_nodes {
            return vec![HealVerdict::for_pool(repair.verdict)];
        }
        pool_verdict = Some(repair.verdict);
    }

    // One run replaces all failed control planes, so the latest failure stands for them all and
    // sets the grace period.
    let failed_planes = scan.failed_members(pool, cluster, Role::ControlPlane);
    let mut failed = Vec::new();
    if let Some(latest) = failed_planes
        .iter()
        .max_by_key(|name| cluster.nodes[name.as_str()].not_ready_since)
    {
        failed.push(*latest);
    }
    failed.extend(scan.failed_members(pool, cluster, Role::Worker));

    // The pool gets one verdict, and a missing control plane outranks its other faults.
    if failed_planes.is_empty()
        && let Some(verdict) = complete_control_planes(scan, pool, cluster)
    {
        pool_verdict = Some(verdict);
    }

    let mut less_urgent = repair::nodes(scan, timers, pool, cluster);
    less_urgent.extend(failing_hardware(scan, pool, cluster));
    less_urgent.extend(pool_verdict.map(HealVerdict::for_pool));
    if failed.is_empty() {
        if less_urgent.is_empty() {
            return vec![HealVerdict::for_pool(Verdict::idle("no node has failed"))];
        }
        return less_urgent;
    }

    // Returning before the failures are observed resets their timers, so the last servers to boot
    // after an outage get a full grace period.
    if let Some(outage) = scan.mass_failure(pool, cluster, &failed) {
        let hint = hint!(
            "check power and network, or replace workers with {}",
            suggest!("server replace", "NAME")
        );
        let verdict = Verdict::blocked(format!("stopped because {outage}"), hint);
        return vec![HealVerdict::for_pool(verdict)];
    }

    let mut verdicts = Vec::new();
    for name in failed {
        let verdict = decide_member(scan, timers, pool, cluster, name, &failed_planes);
        verdicts.push(HealVerdict::for_server(name, verdict));
    }
    verdicts.extend(less_urgent);
    verdicts
}

/// Decides on one NotReady member, and holds the spares that would replace it.
fn decide_member<'a>(
    scan: &mut Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
    cluster: &'a ClusterStatus,
    name: &'a ServerName,
    failed_planes: &[&ServerName],
) -> Verdict {
    // NotReady has its own grace period, because its remedies are more disruptive. The other timer
    // keeps running, so that a node that alternates between NotReady and a fault is still repaired.
    timers.observe(Condition::Unhealthy(name.clone()), scan.now);
    let observed_at = timers.observe(Condition::NotReady(name.clone()), scan.now);
    let reported_at = cluster.nodes[name.as_str()]
        .not_ready_since
        .map_or(observed_at, |at| at.min(observed_at));
    let spares = if pool.is_control_plane(name) {
        select_control_planes(scan, pool, failed_planes)
    } else {
        select_spares(scan, pool, name)
    };

    let failure = Failure {
        scan,
        pool,
        cluster,
        name,
        observed_at,
        reported_at,
    };
    let verdict = failure.decide(spares).unwrap_or_else(|wait| wait);

    // Make autoscale and auto-patch wait. This includes the grace period of a proposal, in which the
    // worker may just be rebooting.
    if matches!(
        verdict.state,
        DecisionState::Waiting | DecisionState::Acting
    ) {
        scan.healing.insert(pool.name.clone(), name.clone());
    }

    verdict
}

/// Proposes to drain and replace each Ready member with a serious hardware fault. It is never
/// automatic, because the node still works and may hold local data.
fn failing_hardware(scan: &Scan<'_>, pool: &Pool, cluster: &ClusterStatus) -> Vec<HealVerdict> {
    let health = scan.context.health(pool);

    let mut verdicts = Vec::new();
    for name in pool.members.keys() {
        let facts = scan.context.facts(name);
        if facts.is_none_or(|facts| facts.devices.serious_fault().is_none()) {
            continue;
        }
        let Some(fault) = health.node_fault(name) else {
            continue;
        };
        let is_ready = cluster
            .nodes
            .get(name.as_str())
            .is_some_and(|node| node.ready);
        if fault.kind != FaultKind::Hardware || !is_ready || scan.is_handled_elsewhere(name) {
            continue;
        }

        let verdict = match select_for_ready_member(scan, pool, name) {
            Some(with) => {
                let reason = format!(
                    "{fault}: drain it and replace it with {}",
                    format::list(&with, MAX_LISTED)
                );
                let request = Replace {
                    with,
                    ..Replace::new(pool.name.clone(), name.clone())
                };
                Verdict::propose(reason, request)
            }
            None => Verdict::blocked(
                format!("{fault}, and no available spare can replace it"),
                "enable another server",
            ),
        };
        verdicts.push(HealVerdict::for_server(name, verdict));
    }
    verdicts
}

/// Selects the spares that would replace a Ready member, without holding them. `None` if none fit.
fn select_for_ready_member(
    scan: &Scan<'_>,
    pool: &Pool,
    name: &ServerName,
) -> Option<BTreeSet<ServerName>> {
    let spares = scan.spares(pool, Automation::AutoHeal);
    if !pool.is_control_plane(name) {
        return replace::select(&scan.context, pool, name, &spares);
    }

    let mut staying = builder::control_planes(pool);
    staying.retain(|other| other != name);
    let selected =
        control_planes::select(&scan.context, pool, &staying, &spares, &BTreeSet::new(), 1).ok()?;
    Some(selected.iter().map(|spare| spare.name().clone()).collect())
}

/// Selects and reserves the spares that replace the `failed` control planes.
fn select_control_planes(
    scan: &mut Scan<'_>,
    pool: &Pool,
    failed: &[&ServerName],
) -> Option<BTreeSet<ServerName>> {
    let spares = scan.spares(pool, Automation::AutoHeal);
    let selected = control_planes::replacements(&scan.context, pool, failed, &spares)?;
    scan.hold(pool, Automation::AutoHeal, &selected);
    Some(selected)
}

/// Adds the control planes that are missing because a replacement failed to join.
fn complete_control_planes<'a>(
    scan: &mut Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Option<Verdict> {
    let present = pool.with_role(Role::ControlPlane).count();
    let wanted = pool.intended_control_planes();
    if present >= wanted.into() {
        return None;
    }
    if let Err(wait) = scan.await_repair(pool, cluster, None) {
        return Some(wait);
    }
    let shortage = format!("{} has {present} of {wanted} control planes", pool.name);

    // Back off after a run that did not complete, and leave it to the operator after several.
    let failures: Vec<_> = scan
        .runs(pool)
        .take_while(|run| !run.is_complete() && scan.is_within(run.last_event_at, HISTORY))
        .collect();
    let is_auto = pool.settings.automation.auto_heal == AutomationMode::Auto
        && scan.snapshot.fleet.settings.max_repairs_per_hour > 0
        && failures.len() < MAX_FAILED_REPLACEMENTS
        && scan.cancellation(pool, Automation::AutoHeal).is_none();
    if is_auto
        && let Some(run) = failures.first()
        && scan.is_within(run.last_event_at, FAILURE_BACKOFF)
    {
        return Some(Verdict::waiting(
            format!("{shortage}; trying again"),
            Some(run.last_event_at + FAILURE_BACKOFF),
        ));
    }

    let Some(add) = select_control_planes(scan, pool, &[]) else {
        return Some(Verdict::blocked(
            format!("{shortage}, and no available spare can be one"),
            control_planes::spare_hint(pool),
        ));
    };

    let remedy = format!("add {}", format::list(&add, MAX_LISTED));
    let reason = explain(&shortage, &remedy, None);
    Some(Verdict::execute_if(
        is_auto,
        reason,
        ResizeControlPlanes {
            add,
            ..ResizeControlPlanes::new(pool.name.clone(), wanted)
        },
    ))
}

/// Selects the replacements already during the grace period, so that a pool with a lower priority
/// does not take them. `None` if none fit, and empty if the worker has been replaced.
fn select_spares<'a>(
    scan: &mut Scan<'a>,
    pool: &'a Pool,
    name: &ServerName,
) -> Option<BTreeSet<ServerName>> {
    let is_being_replaced = scan
        .runs(pool)
        .next()
        .is_some_and(|run| run.is_open() && run.plan().policy.replaces.as_ref() == Some(name));
    if is_being_replaced
        || replace::missing_capacity(&scan.context, pool, name) == Capacity::default()
    {
        return Some(BTreeSet::new());
    }

    let spares = scan.spares(pool, Automation::AutoHeal);
    let selected = replace::select(&scan.context, pool, name, &spares)?;

    // Spares that the pool may not take must stay available to the others.
    let joining = with_capacities(&scan.context, &selected);
    if check_quotas(&scan.context, pool, &joining, name).is_ok() {
        scan.hold(pool, Automation::AutoHeal, &selected);
    }
    Some(selected)
}

/// What a current probe says about a NotReady member.
struct Diagnosis {
    /// Describes the failure, starting with the server's name.
    symptom: String,
    /// The remedy that needs no spare, if there is one.
    remedy: Option<NodeRemedy>,
}

/// A NotReady member.
struct Failure<'s, 'a> {
    scan: &'s Scan<'a>,
    pool: &'a Pool,
    cluster: &'a ClusterStatus,
    name: &'a ServerName,
    /// Since when this captain has seen the failure without interruption.
    observed_at: Timestamp,
    /// When the failure began according to the Node.
    reported_at: Timestamp,
}

impl<'a> Failure<'_, 'a> {
    /// Returns the next remedy, or as an error what it has to wait for.
    ///
    /// The remedies are tried from the least to the most disruptive. `spares` would replace the
    /// member: `None` if none fit, and empty if a worker has already been replaced.
    fn decide(&self, spares: Option<BTreeSet<ServerName>>) -> Result<Verdict, Verdict> {
        let name = self.name;
        self.scan
            .await_repair(self.pool, self.cluster, Some(name))?;

        let inhibitor = self.inhibitor();
        let is_auto =
            self.pool.settings.automation.auto_heal == AutomationMode::Auto && inhibitor.is_none();
        self.await_grace_period(is_auto)?;
        if is_auto {
            self.await_replacement_backoff()?;
        }

        if let Some(verdict) = self.power_on() {
            return Ok(verdict);
        }
        let Diagnosis {
            symptom,
            remedy: diagnosed,
        } = self.diagnose()?;

        // Once a worker has been replaced, it only remains to release its pods.
        let is_worker = !self.pool.is_control_plane(name);
        if is_worker && spares.as_ref().is_some_and(BTreeSet::is_empty) {
            if is_auto {
                return Ok(self.fence_and_release());
            }
            let remedy = "delete its Node to release its pods";
            let reason = explain(&symptom, remedy, inhibitor.as_deref());
            return Ok(Verdict::propose(reason, self.replace_request()));
        }

        if let Some(diagnosed) = diagnosed
            && let Some(remedy) = self.next_remedy(diagnosed)
        {
            let needs_operator = remedy.needs_operator();
            if !is_auto || needs_operator.is_none() {
                let reason = explain(&symptom, remedy.label(), inhibitor.as_deref());
                return Ok(Verdict::execute_if(
                    is_auto,
                    reason,
                    self.repair_request(remedy),
                ));
            }

            // A replacement restores the pool without waiting for the operator. Propose the repair
            // only if there is no spare, or if someone may have reset the worker on purpose.
            if spares.is_none() || (is_worker && self.was_reset()) {
                let reason = explain(&symptom, remedy.label(), needs_operator);
                return Ok(Verdict::propose(reason, self.repair_request(remedy)));
            }
        }

        if let Some(spares) = spares {
            return Ok(self.replace_with(spares, &symptom, inhibitor.as_deref()));
        }
        if is_worker {
            return Ok(self.without_spares(&symptom, is_auto));
        }

        // For a control plane without a spare, only another restart can restore fault tolerance.
        if let Some(restart @ NodeRemedy::Restart) = diagnosed
            && self.has_recovered_since_last_attempt()
        {
            let reason = explain(&symptom, restart.label(), inhibitor.as_deref());
            return Ok(Verdict::execute_if(
                is_auto,
                reason,
                self.repair_request(restart),
            ));
        }

        Ok(Verdict::blocked(
            format!("{symptom}, and no available spare can be a control plane"),
            control_planes::spare_hint(self.pool),
        ))
    }

    /// Waits until the failure has lasted for the pool's `heal_after`.
    fn await_grace_period(&self, is_auto: bool) -> Result<(), Verdict> {
        // The captain acts only on a node that it has seen unhealthy for the whole period. A proposal
        // changes nothing, so the Node's own timestamp is enough for it.
        let since = if is_auto {
            self.observed_at
        } else {
            self.reported_at
        };
        let due = since + self.pool.settings.automation.heal_after;
        if due <= self.scan.now {
            return Ok(());
        }

        let verb = if is_auto { "starts" } else { "is proposed" };
        let reason = format!("a repair of {} {verb}", self.name);
        Err(Verdict::waiting(reason, Some(due)))
    }

    /// Waits for [`FAILURE_BACKOFF`] after a run that failed to replace the member.
    fn await_replacement_backoff(&self) -> Result<(), Verdict> {
        let Self {
            scan, pool, name, ..
        } = *self;

        let mut failures = scan.snapshot.failed_replacements(pool, name, scan.now);
        if let Some(run) = failures.next()
            && scan.is_within(run.last_event_at, FAILURE_BACKOFF)
        {
            let reason = format!("run {} failed to replace {name}; trying again", run.id());
            return Err(Verdict::waiting(
                reason,
                Some(run.last_event_at + FAILURE_BACKOFF),
            ));
        }
        Ok(())
    }

    /// Replaces the member with `spares`. An `inhibitor` makes it a proposal.
    fn replace_with(
        &self,
        spares: BTreeSet<ServerName>,
        symptom: &str,
        inhibitor: Option<&str>,
    ) -> Verdict {
        let remedy = format!("replace it with {}", format::list(&spares, MAX_LISTED));
        let joining = with_capacities(&self.scan.context, &spares);
        if let Err(error) = check_quotas(&self.scan.context, self.pool, &joining, self.name) {
            return Verdict::blocked(
                format!("{symptom}; cannot {remedy}: {}", error.summary()),
                error.hint.unwrap_or_default(),
            );
        }

        let is_auto =
            self.pool.settings.automation.auto_heal == AutomationMode::Auto && inhibitor.is_none();
        let reason = explain(symptom, &remedy, inhibitor);
        let request = Replace {
            with: spares,
            // A worker may only be cut off, so its Node stays until `fence_and_release` deletes it.
            keep_node: is_auto && !self.pool.is_control_plane(self.name),
            ..self.replace_request()
        };
        Verdict::execute_if(is_auto, reason, request)
    }

    /// Creates VMs for the part of a worker's capacity that the spares lack, if that is allowed.
    fn without_spares(&self, symptom: &str, is_auto: bool) -> Verdict {
        let Self {
            scan, pool, name, ..
        } = *self;
        let missing = replace::missing_capacity(&scan.context, pool, name);
        let shortage = format!(
            "{symptom}, and no available spare provides its {}",
            format::size(missing)
        );

        // A new VM has no GPUs, and is of no use if the quotas do not let it join.
        if missing.gpus == 0
            && let Some(vm) = NewVm::allowed(scan, pool)
            && let size = vm.capacity.max(replace::sufficient(missing))
            && check_quotas(&scan.context, pool, &[(&vm.name, size)], name).is_ok()
        {
            let spares = scan.spares(pool, Automation::AutoHeal);
            let available = spares.iter().map(|spare| spare.capacity.installed()).sum();
            let needed = vm.count_for(replace::sufficient(missing).saturating_sub(available));
            return vm.decide(scan, pool, Automation::AutoHeal, is_auto, needed, &shortage);
        }

        Verdict::blocked(
            shortage,
            hint!(
                "enable another server, or choose one with {}",
                suggest!("server replace", "{name} --with SERVER")
            ),
        )
    }

    fn repair_request(&self, remedy: NodeRemedy) -> Repair {
        Repair {
            pool: self.pool.name.clone(),
            server: self.name.clone(),
            reboot: remedy == NodeRemedy::Reboot,
        }
    }

    fn replace_request(&self) -> Replace {
        Replace::new(self.pool.name.clone(), self.name.clone())
    }

    /// Returns the server's power state according to its BMC.
    fn power(&self) -> Fencing {
        let snapshot = self.scan.snapshot;
        fencing(
            &snapshot.fleet,
            &snapshot.observed,
            self.name,
            self.scan.now,
        )
    }

    /// Returns the attempts to heal this failure or one in the last hour, newest first.
    fn attempts(&self) -> impl Iterator<Item = &'a Run> {
        self.scan.runs(self.pool).filter(|run| {
            run.plan().request.heal_target() == Some(self.name)
                && (self.reported_at <= run.last_event_at
                    || self.scan.is_within(run.last_event_at, HISTORY))
        })
    }

    /// Returns whether the server's latest repair run succeeded before the Node became NotReady again.
    fn has_recovered_since_last_attempt(&self) -> bool {
        let last = self.attempts().next();
        last.is_some_and(|run| run.is_complete() && run.last_event_at < self.reported_at)
    }

    /// Returns whether someone has run `kubeadm reset` on the server, which they may have a reason for.
    fn was_reset(&self) -> bool {
        let fault = self.scan.context.health(self.pool).node_fault(self.name);
        fault.is_some_and(|fault| fault.kind == FaultKind::NotJoined)
    }

    /// Returns the verdict that turns on a server that is off, or waits for it to boot. It is tried once
    /// for each failure, and never after an operator or fencing has turned the server off.
    fn power_on(&self) -> Option<Verdict> {
        let snapshot = self.scan.snapshot;
        let name = self.name;
        let status = snapshot.observed.servers.get(name)?;
        let is_off = self.power() == Fencing::Off;

        let record = snapshot.records.get(name);
        if let Some((action, sent_at)) = record.and_then(|record| record.last_power_change) {
            if matches!(action, PowerAction::On | PowerAction::Cycle)
                && self.is_starting(status, sent_at)
            {
                return Some(Verdict::waiting(
                    format!("{name} was powered on and is starting"),
                    None,
                ));
            }

            // Unless the server has run since that command took effect, it is either off on purpose
            // or has already been powered on for this failure.
            let margin = if action == PowerAction::Off {
                POWER_OFF_DELAY
            } else {
                BOOT_TIME
            };
            if status.last_seen < Some(sent_at + margin) {
                return None;
            }
        }

        if !is_off || snapshot.fleet.quarantined.contains_key(name) {
            return None;
        }

        // Not every inhibitor applies: local volumes and the limit on repairs are no reason to
        // leave a server off.
        let is_auto = self.pool.settings.automation.auto_heal == AutomationMode::Auto
            && snapshot.is_enabled(name)
            && !self.cluster.nodes[name.as_str()].cordoned;
        if !is_auto {
            return None;
        }

        let reason = explain(&format!("{name} is powered off"), "power it on", None);
        Some(Verdict::acting(
            reason,
            AutomaticChange::PowerOn(name.clone()),
        ))
    }

    /// Returns whether a server that was powered on at `sent_at` still has time to become Ready.
    fn is_starting(&self, status: &ServerStatus, sent_at: Timestamp) -> bool {
        if !self.scan.is_within(sent_at, BOOT_TIME) {
            return false;
        }

        // The BMC may not have reported the change yet.
        if self.power() == Fencing::Off {
            return self.scan.is_within(sent_at, STARTUP_TIME);
        }

        match (&status.error, status.usage) {
            (None, Some(usage)) => usage.uptime < STARTUP_TIME.as_secs().cast_unsigned(),
            // SSH has not reported an uptime yet.
            _ => true,
        }
    }

    /// Returns the diagnosed remedy, and after that a reboot if it may help. Each is tried once, so a
    /// node that keeps failing ends up replaced.
    fn next_remedy(&self, diagnosed: NodeRemedy) -> Option<NodeRemedy> {
        let mut remedy = diagnosed;
        if self.attempts().next().is_some() {
            let only_tried_without_reboot = self.attempts().all(|run| {
                matches!(
                    run.plan().request,
                    Request::Repair(Repair { reboot: false, .. })
                )
            });
            let reboot_may_help = matches!(
                diagnosed,
                NodeRemedy::Restart | NodeRemedy::RestartNetwork | NodeRemedy::Reboot
            );
            if !only_tried_without_reboot || !reboot_may_help {
                return None;
            }
            remedy = NodeRemedy::Reboot;
        }

        // The etcd member of a NotReady control plane may still be working.
        if remedy == NodeRemedy::Reboot && self.pool.is_control_plane(self.name) {
            return None;
        }

        // Do not reboot a node whose boot configuration would break it.
        let health = self.scan.context.health(self.pool);
        if remedy == NodeRemedy::Reboot && health.reboot_breaks(self.name) {
            return None;
        }
        Some(remedy)
    }

    /// Returns why the remedy is only proposed although the mode is `auto`.
    fn inhibitor(&self) -> Option<String> {
        let Self {
            scan,
            pool,
            cluster,
            ..
        } = *self;
        if pool.settings.automation.auto_heal != AutomationMode::Auto {
            return None;
        }

        let outage = Outage {
            snapshot: scan.snapshot,
            context: &scan.context,
            pool,
            cluster,
            failed_control_planes: &scan.failed_members(pool, cluster, Role::ControlPlane),
        };
        outage.inhibitor(self.name, 0)
    }

    /// Diagnoses the failure, or waits for a probe that shows it.
    fn diagnose(&self) -> Result<Diagnosis, Verdict> {
        let name = self.name;
        let await_probe = || Verdict::waiting(format!("waiting for a probe of {name}"), None);
        let status = self.current_probe().ok_or_else(await_probe)?;

        // No repair can run without SSH.
        if status.error.is_some() {
            let symptom = match self.power() {
                Fencing::Off => format!("{name} is powered off"),
                _ => format!("{name} is NotReady and SSH fails"),
            };
            return Ok(Diagnosis {
                symptom,
                remedy: None,
            });
        }

        let health = self.scan.context.health(self.pool);
        let fault = health.node_fault(name).ok_or_else(await_probe)?;
        let symptom = match fault.kind {
            FaultKind::NotReady if fault.explanation != Explanation::Found => {
                format!("{name} is {}", fault.cause)
            }
            _ => fault.to_string(),
        };
        let remedy = match fault.remedy {
            Remedy::Node(remedy) if self.scan.snapshot.is_enabled(name) => Some(remedy),
            _ => None,
        };
        Ok(Diagnosis { symptom, remedy })
    }

    /// Returns the server's status if it was probed recently, and after the failure began.
    fn current_probe(&self) -> Option<&'a ServerStatus> {
        let snapshot = self.scan.snapshot;
        let status = snapshot.observed.servers.get(self.name)?;
        let probed_at = status.probed_at()?;

        let max_age = snapshot.fleet.stale_after() * 2;
        let is_current = self.reported_at <= probed_at && self.scan.is_within(probed_at, max_age);
        is_current.then_some(status)
    }

    /// Powers off a replaced worker, and deletes its Node once its BMC reports it off.
    ///
    /// Deleting the Node lets `StatefulSet` pods start elsewhere, which is safe only once the old ones
    /// cannot be running.
    fn fence_and_release(&self) -> Verdict {
        let name = self.name;
        let data = stored_data::removal_obstacle(&self.scan.context, self.cluster, name);
        let precaution = if data.is_some() {
            "repair it; or make sure that its data is not needed and that it is powered off"
        } else {
            "make sure that it is powered off"
        };

        let obstacle = match (data, self.power()) {
            // Only the operator may give up local data, whatever the power state.
            (Some(obstacle), _) => obstacle,
            (_, Fencing::Unavailable(reason)) => format!("it may still be running ({reason})"),
            (_, Fencing::On) => {
                return Verdict::acting(
                    format!("{name} was replaced: power it off"),
                    AutomaticChange::PowerOff(name.clone()),
                );
            }
            (_, Fencing::Off) => {
                return Verdict::execute(
                    format!("{name} is powered off: delete its Node to release its pods"),
                    self.replace_request(),
                );
            }
        };

        // Keep the request, so that the operator can confirm it after checking the server.
        Verdict {
            state: DecisionState::Blocked,
            hint: Some(hint!(
                "{precaution}, then run {}",
                suggest!("server replace", "{name}")
            )),
            ..Verdict::propose(
                format!("{name} was replaced, but keeps its pods because {obstacle}"),
                self.replace_request(),
            )
        }
    }
}
