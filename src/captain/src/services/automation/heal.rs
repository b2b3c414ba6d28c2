//! Auto-heal of NotReady nodes: power on, apply the diagnosed remedy, reboot, add spares, power off, and only then delete the Node.
//!
//! For a worker, each of these actions is a separate run, so a failure to power it off does not
//! block other changes to its pool. A failed control plane is not rebooted. It is replaced in a
//! single run, and only while etcd has quorum.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, Capacity, ClusterStatus, Pool, Role, ServerName,
    health::{Explanation, FaultKind, NodeRemedy, Remedy},
    hint,
    host::power::{BOOT_TIME, Fencing, PowerAction, fencing},
    suggest,
};
use pooldeck_planner::{
    ops::{Repair, Replace, Request, ResizeControlPlanes, replace},
    plan::{builder, format, pods, procedures::control_planes},
};
use pooldeck_state::{
    rules::heal::{MAX_FAILED_REPLACEMENTS, Outage},
    run::Run,
    store::decision::{AutomaticChange, DecisionState, Verdict},
};

use super::{
    repair::{self, explain},
    scan::{FAILURE_BACKOFF, HISTORY, Scan},
    timers::{Condition, Timers},
    vms::NewVm,
};

/// How long a BMC may take to report a change, and a booted node to become Ready.
const STARTUP_TIME: SignedDuration = SignedDuration::from_mins(2);

/// Returns a verdict for each failed member, or a single one for the whole pool.
pub(super) fn decide<'a>(
    scan: &mut Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
) -> Vec<(Option<ServerName>, Verdict)> {
    let cluster = match scan.cluster(pool) {
        Ok(cluster) => cluster,
        Err(verdict) => {
            let repairs = repair::control_planes(scan, timers, pool);
            return repairs.unwrap_or_else(|| vec![(None, verdict)]);
        }
    };
    // Nodes fail as a consequence of these faults, so they come first.
    let pool_repair = repair::pool(scan, pool, cluster);
    if let Some((verdict, true)) = pool_repair {
        return vec![(None, verdict)];
    }
    let failed_planes = scan.failed_members(pool, cluster, Role::ControlPlane);
    // One run replaces all failed control planes, so the latest failure sets its grace period.
    let latest = failed_planes
        .iter()
        .max_by_key(|name| cluster.nodes[name.as_str()].not_ready_since);
    let failed: Vec<_> = latest
        .copied()
        .into_iter()
        .chain(scan.failed_members(pool, cluster, Role::Worker))
        .collect();
    let incomplete = failed_planes
        .is_empty()
        .then(|| complete_control_planes(scan, pool, cluster))
        .flatten();
    let of_pool = incomplete.or(pool_repair.map(|(verdict, _)| verdict));
    let mut others = repair::nodes(scan, timers, pool, cluster);
    others.extend(failing_hardware(scan, pool, cluster));
    others.extend(of_pool.map(|verdict| (None, verdict)));
    if failed.is_empty() {
        if others.is_empty() {
            others.push((None, Verdict::idle("no node has failed")));
        }
        return others;
    }
    // This also resets the timers, so the last servers to boot after an outage get a full grace period.
    if let Some(outage) = scan.mass_failure(pool, cluster, &failed) {
        let hint = hint!(
            "check power and network, or replace workers with {}",
            suggest!("server replace", "NAME")
        );
        return vec![(
            None,
            Verdict::blocked(format!("stopped because {outage}"), hint),
        )];
    }
    failed
        .into_iter()
        .map(|name| {
            let observed_at = timers.observe(Condition::Unhealthy(name.clone()), scan.now);
            let reported_at = cluster.nodes[name.as_str()]
                .not_ready_since
                .map_or(observed_at, |at| at.min(observed_at));
            let spares = if pool.is_control_plane(name) {
                select_control_planes(scan, pool, &failed_planes)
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
            // This includes the grace period of a proposal, in which the worker may just be rebooting.
            if matches!(
                verdict.state,
                DecisionState::Waiting | DecisionState::Acting
            ) {
                scan.healing.insert(pool.name.clone(), name.clone());
            }
            (Some(name.clone()), verdict)
        })
        .chain(others)
        .collect()
}

/// Proposes to drain and replace each Ready member with a serious hardware fault. It is never
/// automatic, because the node still works and may hold local data.
fn failing_hardware(
    scan: &Scan<'_>,
    pool: &Pool,
    cluster: &ClusterStatus,
) -> Vec<(Option<ServerName>, Verdict)> {
    let (fleet, health) = (&scan.snapshot.fleet, scan.context.health(pool));
    let propose = |name: &ServerName| {
        scan.context.facts(name)?.devices.serious_fault()?;
        let fault = health
            .node_fault(name)
            .filter(|it| it.kind == FaultKind::Hardware)?;
        let is_handled = fleet.changed_by(name).is_some()
            || fleet.quarantined.contains_key(name)
            || fleet.maintenance_windows.contains_key(name);
        cluster
            .nodes
            .get(name.as_str())
            .filter(|it| it.ready && !is_handled)?;
        let spares = scan.spares(pool, Automation::AutoHeal);
        let with = if pool.is_control_plane(name) {
            let mut staying = builder::control_planes(pool);
            staying.retain(|it| it != name);
            let selected =
                control_planes::select(&scan.context, pool, &staying, &spares, &BTreeSet::new(), 1);
            selected
                .ok()
                .map(|all| all.iter().map(|it| it.name().clone()).collect())
        } else {
            replace::select(&scan.context, pool, name, &spares)
        };
        Some(match with {
            Some(with) => {
                let reason = format!(
                    "{fault}: drain it and replace it with {}",
                    format::list(&with, 3)
                );
                Verdict::run(
                    false,
                    reason,
                    Replace {
                        with,
                        ..Replace::new(pool.name.clone(), name.clone())
                    },
                )
            }
            None => Verdict::blocked(
                format!("{fault}, and no available spare can replace it"),
                "enable another server",
            ),
        })
    };
    pool.members
        .keys()
        .filter_map(|name| Some((Some(name.clone()), propose(name)?)))
        .collect()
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
    let (present, wanted) = (
        pool.with_role(Role::ControlPlane).count(),
        pool.intended_control_planes(),
    );
    if present >= wanted.into() {
        return None;
    }
    if let Err(wait) = scan.await_repair(pool, cluster, None) {
        return Some(wait);
    }
    let shortage = format!("{} has {present} of {wanted} control planes", pool.name);
    let failures: Vec<_> = scan
        .runs(pool)
        .take_while(|run| !run.is_complete() && scan.is_within(run.last_event_at, HISTORY))
        .collect();
    let is_auto = pool.automation.auto_heal == AutomationMode::Auto
        && scan.snapshot.fleet.settings.max_repairs_per_hour > 0
        && failures.len() < MAX_FAILED_REPLACEMENTS
        && scan.cancellation(pool, Automation::AutoHeal).is_none();
    if let Some(run) = failures
        .first()
        .filter(|it| is_auto && scan.is_within(it.last_event_at, FAILURE_BACKOFF))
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
    let quota = scan.snapshot.exceeded_quota(pool, &add);
    let reason = explain(
        &shortage,
        &format!("add {}", format::list(&add, 3)),
        quota.as_deref(),
    );
    Some(Verdict::run(
        is_auto && quota.is_none(),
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
    scan.hold(pool, Automation::AutoHeal, &selected);
    Some(selected)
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
    fn decide(&self, spares: Option<BTreeSet<ServerName>>) -> Result<Verdict, Verdict> {
        let (name, settings) = (self.name, &self.pool.automation);
        self.scan
            .await_repair(self.pool, self.cluster, Some(name))?;
        let inhibitor = self.inhibitor();
        let is_auto = settings.auto_heal == AutomationMode::Auto && inhibitor.is_none();
        let since = if is_auto {
            self.observed_at
        } else {
            self.reported_at
        };
        let due = since + settings.heal_after;
        if self.scan.now < due {
            let verb = if is_auto { "starts" } else { "is proposed" };
            return Err(Verdict::waiting(
                format!("a repair of {name} {verb}"),
                Some(due),
            ));
        }
        let (snapshot, now) = (self.scan.snapshot, self.scan.now);
        if let Some(run) = snapshot.failed_replacements(self.pool, name, now).next()
            && is_auto
            && self.scan.is_within(run.last_event_at, FAILURE_BACKOFF)
        {
            let reason = format!("run {} failed to replace {name}; trying again", run.id());
            return Err(Verdict::waiting(
                reason,
                Some(run.last_event_at + FAILURE_BACKOFF),
            ));
        }

        if let Some(verdict) = self.power_on() {
            return Ok(verdict);
        }
        let (symptom, remedy) = self.diagnose()?;
        let explain = |remedy: &str| explain(&symptom, remedy, inhibitor.as_deref());
        let is_worker = !self.pool.is_control_plane(name);
        if is_worker && spares.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(if is_auto {
                self.fence_and_release()
            } else {
                Verdict::run(
                    false,
                    explain("delete its Node to release its pods"),
                    self.replace(),
                )
            });
        }
        let repair = |remedy| Repair {
            pool: self.pool.name.clone(),
            server: name.clone(),
            reboot: remedy == NodeRemedy::Reboot,
        };
        if let Some(remedy) = remedy.and_then(|it| self.next_remedy(it)) {
            match remedy.needs_operator().filter(|_| is_auto) {
                None => {
                    return Ok(Verdict::run(
                        is_auto,
                        explain(remedy.label()),
                        repair(remedy),
                    ));
                }
                // A replacement restores the pool without waiting for the operator.
                Some(_) if spares.is_some() && !(is_worker && self.was_reset()) => (),
                inhibitor => {
                    let reason = repair::explain(&symptom, remedy.label(), inhibitor);
                    return Ok(Verdict::run(false, reason, repair(remedy)));
                }
            }
        }
        let Some(with) = spares else {
            if !is_worker {
                // Without a spare, only another restart can restore the pool's fault tolerance.
                if let Some(restart @ NodeRemedy::Restart) = remedy
                    && self.has_recovered_since_last_attempt()
                {
                    return Ok(Verdict::run(
                        is_auto,
                        explain(restart.label()),
                        repair(restart),
                    ));
                }
                let reason = format!("{symptom}, and no available spare can be a control plane");
                return Ok(Verdict::blocked(
                    reason,
                    control_planes::spare_hint(self.pool),
                ));
            }
            return Ok(self.without_spares(&symptom, is_auto));
        };
        let inhibitor = inhibitor.or_else(|| snapshot.exceeded_quota(self.pool, &with));
        let is_auto = is_auto && inhibitor.is_none();
        let remedy = format!("replace it with {}", format::list(&with, 3));
        let reason = repair::explain(&symptom, &remedy, inhibitor.as_deref());
        Ok(Verdict::run(
            is_auto,
            reason,
            Replace {
                with,
                keep_node: is_auto && is_worker,
                ..self.replace()
            },
        ))
    }

    /// Creates VMs for the part of a worker's capacity that the spares lack, if that is allowed.
    fn without_spares(&self, symptom: &str, is_auto: bool) -> Verdict {
        let (scan, pool, name) = (self.scan, self.pool, self.name);
        let missing = replace::missing_capacity(&scan.context, pool, name);
        let shortage = format!(
            "{symptom}, and no available spare provides its {}",
            format::size(missing)
        );
        // A new VM would be one more of the servers that are in no pool of the token.
        let shared = scan.snapshot.fleet.servers.keys();
        let is_allowed = missing.gpus == 0 && scan.snapshot.exceeded_quota(pool, shared).is_none();
        let Some(vm) = NewVm::allowed(scan, pool).filter(|_| is_allowed) else {
            return Verdict::blocked(
                shortage,
                hint!(
                    "enable another server, or choose one with {}",
                    suggest!("server replace", "{name} --with SERVER")
                ),
            );
        };
        let spares = scan.spares(pool, Automation::AutoHeal);
        let available = spares.iter().map(|it| it.capacity).sum();
        let needed = vm.count_for(replace::sufficient(missing).saturating_sub(available));
        vm.decide(
            scan,
            (pool, Automation::AutoHeal),
            is_auto,
            needed,
            &shortage,
        )
    }

    fn replace(&self) -> Replace {
        Replace::new(self.pool.name.clone(), self.name.clone())
    }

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
        let (snapshot, name) = (self.scan.snapshot, self.name);
        let status = snapshot.observed.servers.get(name)?;
        let is_off = self.power() == Fencing::Off;
        let last = snapshot
            .records
            .get(name)
            .and_then(|record| record.last_power_change);
        if let Some((PowerAction::On | PowerAction::Cycle, at)) = last {
            let is_starting = match (&status.error, status.usage) {
                _ if is_off => self.scan.is_within(at, STARTUP_TIME),
                (None, Some(usage)) => usage.uptime < STARTUP_TIME.as_secs().cast_unsigned(),
                _ => true,
            };
            if is_starting && self.scan.is_within(at, BOOT_TIME) {
                return Some(Verdict::waiting(
                    format!("{name} was powered on and is starting"),
                    None,
                ));
            }
        }
        // A server that has run since then has failed anew. It may answer for a moment after a power cut.
        let is_handled = last.is_some_and(|(action, at)| {
            let margin = if action == PowerAction::Off {
                STARTUP_TIME / 4
            } else {
                BOOT_TIME
            };
            status.last_seen < Some(at + margin)
        });
        if !is_off || is_handled || snapshot.fleet.quarantined.contains_key(name) {
            return None;
        }
        // Local volumes and the limit on repairs are no reason to leave it off.
        let is_auto = self.pool.automation.auto_heal == AutomationMode::Auto
            && snapshot.is_enabled(name)
            && !self.cluster.nodes[name.as_str()].cordoned;
        let reason = explain(&format!("{name} is powered off"), "power it on", None);
        is_auto.then(|| Verdict::acting(reason, AutomaticChange::PowerOn(name.clone())))
    }

    /// Returns the diagnosed remedy, and after that a reboot if it may help. Each is tried once, so a
    /// node that keeps failing ends up replaced.
    fn next_remedy(&self, diagnosed: NodeRemedy) -> Option<NodeRemedy> {
        let is_first_repair = |run: &Run| {
            matches!(
                run.plan().request,
                Request::Repair(Repair { reboot: false, .. })
            )
        };
        let remedy = match (self.attempts().map(is_first_repair).min(), diagnosed) {
            (None, _) => diagnosed,
            (Some(true), NodeRemedy::Restart | NodeRemedy::RestartNetwork | NodeRemedy::Reboot) => {
                NodeRemedy::Reboot
            }
            _ => return None,
        };
        (remedy != NodeRemedy::Reboot || !self.pool.is_control_plane(self.name)).then_some(remedy)
    }

    /// Returns why the remedy is only proposed although the mode is `auto`.
    fn inhibitor(&self) -> Option<String> {
        let (scan, pool, cluster) = (self.scan, self.pool, self.cluster);
        let outage = Outage {
            snapshot: scan.snapshot,
            context: &scan.context,
            pool,
            cluster,
            failed_control_planes: &scan.failed_members(pool, cluster, Role::ControlPlane),
        };
        let inhibitor = outage.inhibitor(self.name, 0);
        inhibitor.filter(|_| pool.automation.auto_heal == AutomationMode::Auto)
    }

    /// Describes the failure, starting with the server's name, and returns its remedy if that needs no
    /// spare.
    fn diagnose(&self) -> Result<(String, Option<NodeRemedy>), Verdict> {
        let (snapshot, name) = (self.scan.snapshot, self.name);
        let is_current = |at| {
            self.reported_at <= at && self.scan.is_within(at, snapshot.fleet.stale_after() * 2)
        };
        let status = snapshot.observed.servers.get(name);
        let status = status.filter(|it| it.probed_at().is_some_and(is_current));
        let fault = self.scan.context.health(self.pool).node_fault(name);
        match (status.map(|it| &it.error), fault) {
            (Some(Some(_)), _) if matches!(self.power(), Fencing::Off) => {
                Ok((format!("{name} is powered off"), None))
            }
            (Some(Some(_)), _) => Ok((format!("{name} is NotReady and SSH fails"), None)),
            (Some(None), Some(fault)) => Ok((
                match fault.kind {
                    FaultKind::NotReady if fault.explanation != Explanation::Found => {
                        format!("{name} is {}", fault.cause)
                    }
                    _ => fault.to_string(),
                },
                match fault.remedy {
                    Remedy::Node(remedy) if snapshot.is_enabled(name) => Some(remedy),
                    _ => None,
                },
            )),
            _ => Err(Verdict::waiting(
                format!("waiting for a probe of {name}"),
                None,
            )),
        }
    }

    /// Deleting the Node lets `StatefulSet` pods start elsewhere, which is safe only once the old ones
    /// cannot be running.
    fn fence_and_release(&self) -> Verdict {
        let name = self.name;
        let obstacle = match (
            pods::has_local_volumes(&self.scan.context, self.cluster, name),
            self.power(),
        ) {
            (Some(true), _) => "it has local PersistentVolumes".to_owned(),
            (None, _) => "its volumes are unknown".to_owned(),
            (_, Fencing::Unavailable(reason)) => format!("it may still be running ({reason})"),
            (_, Fencing::On) => {
                return Verdict::acting(
                    format!("{name} was replaced: power it off"),
                    AutomaticChange::PowerOff(name.clone()),
                );
            }
            (_, Fencing::Off) => {
                return Verdict::run(
                    true,
                    format!("{name} is powered off: delete its Node to release its pods"),
                    self.replace(),
                );
            }
        };
        Verdict {
            state: DecisionState::Blocked,
            hint: Some(hint!(
                "make sure that it is powered off, then run {}",
                suggest!("server replace", "{name}")
            )),
            ..Verdict::run(
                false,
                format!("{name} was replaced, but keeps its pods because {obstacle}"),
                self.replace(),
            )
        }
    }
}
