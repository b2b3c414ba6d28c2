//! Auto-heal of faults that need no spare: those of the pool itself, and of nodes that are not NotReady.
//!
//! Each repair is tried once a day. If it does not help, the operator decides.

use jiff::SignedDuration;
use pooldeck_model::{
    Automation, AutomationMode, ClusterStatus, Pool, ServerName,
    health::{Fault, FaultKind, NodeRemedy, Remedy},
    pool::automation::is_mass_failure,
};
use pooldeck_planner::{
    ops::{Repair, RepairPool, Request},
    plan::Confirmation,
};
use pooldeck_state::store::decision::Verdict;

use super::{
    scan::Scan,
    timers::{Condition, Timers},
};

/// Time until a repair is repeated, so that a recurring fault does not use up the fleet's hourly limit.
const RETRY_AFTER: SignedDuration = SignedDuration::from_hours(24);

/// Returns the verdict on the pool's own faults, and whether they make its nodes fail.
pub(super) fn pool<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Option<(Verdict, bool)> {
    let faults = scan.context.health(pool).pool_faults();
    let is_repairable =
        |it: &&Fault| matches!(it.remedy, Remedy::Pool(_)) && it.is_persistent(scan.now);
    let fault = (faults.iter().find(|it| it.kind.affects_nodes()))
        .or_else(|| faults.iter().find(is_repairable))?;
    let (Remedy::Pool(effect), true) = (&fault.remedy, is_repairable(&fault)) else {
        return Some((
            Verdict::waiting(format!("on hold because {}", fault.cause), None),
            true,
        ));
    };
    let removes_member = fault.kind == FaultKind::EtcdExtraMember;
    let request = RepairPool {
        pool: pool.name.clone(),
        keep_members: !removes_member,
    };
    let has_tried = has_tried(scan, pool, |it| matches!(it, Request::RepairPool(_)));
    let inhibitor = if removes_member {
        Some("removing an etcd member needs confirmation".to_owned())
    } else if fault.kind == FaultKind::EtcdSize {
        Some("defragmentation pauses each etcd member".to_owned())
    } else if let Some(reason) = confirmation_reason(scan, &request.clone().into()) {
        Some(reason)
    } else if scan.snapshot.fleet.settings.max_repairs_per_hour == 0 {
        Some("the limit of repairs per hour is 0".to_owned())
    } else {
        has_tried.or_else(|| scan.cancellation(pool, Automation::AutoHeal))
    };
    let verdict = scan.await_repair(pool, cluster, None).and_then(|()| {
        let due = fault.since.unwrap_or(scan.now) + pool.automation.heal_after;
        let reason = format!("a repair of {} is considered", pool.name);
        (due <= scan.now)
            .then_some(())
            .ok_or_else(|| Verdict::waiting(reason, Some(due)))
    });
    let verdict = verdict
        .err()
        .unwrap_or_else(|| act(pool, fault, effect, inhibitor, request.into()));
    Some((verdict, fault.kind.affects_nodes()))
}

/// Returns a verdict for each node whose fault `server repair` can fix.
pub(super) fn nodes<'a>(
    scan: &Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Vec<(Option<ServerName>, Verdict)> {
    let (health, fleet) = (scan.context.health(pool), &scan.snapshot.fleet);
    let names = pool.members.keys().filter(|name| {
        !fleet.maintenance_windows.contains_key(*name)
            && !fleet.quarantined.contains_key(*name)
            && fleet.changed_by(name).is_none()
            && scan.context.can_change(name)
            && cluster.nodes.get(name.as_str()).is_none_or(|it| it.ready)
    });
    let faulty = names.filter_map(|name| {
        let fault = health
            .node_fault(name)
            .filter(|it| it.is_persistent(scan.now))?;
        let Remedy::Node(remedy) = fault.remedy else {
            return None;
        };
        Some((name, fault, remedy))
    });
    let faulty: Vec<_> = faulty.collect();
    let is_widespread = is_mass_failure(faulty.len(), pool.members.len());
    let decide = |(name, fault, remedy): (&ServerName, Fault, NodeRemedy)| {
        let due = timers.observe(Condition::Unhealthy(name.clone()), scan.now)
            + pool.automation.heal_after;
        let is_cordoned = cluster
            .nodes
            .get(name.as_str())
            .is_some_and(|it| it.cordoned);
        let inhibitor = (is_widespread.then(|| "many nodes have a fault".to_owned()))
            .or_else(|| is_cordoned.then(|| "it is cordoned".to_owned()))
            .or_else(|| remedy.needs_operator().map(str::to_owned))
            .or_else(|| has_tried(scan, pool, |it| it.heal_target() == Some(name)))
            .or_else(|| scan.repair_limit(pool, name))
            .or_else(|| scan.cancellation(pool, Automation::AutoHeal));
        let verdict = match scan.await_repair(pool, cluster, Some(name)) {
            Err(wait) => wait,
            Ok(()) if scan.now < due => {
                Verdict::waiting(format!("a repair of {name} is considered"), Some(due))
            }
            Ok(()) => {
                let repair = Repair {
                    pool: pool.name.clone(),
                    server: name.clone(),
                    reboot: false,
                };
                act(pool, &fault, remedy.label(), inhibitor, repair.into())
            }
        };
        (Some(name.clone()), verdict)
    };
    faulty.into_iter().map(decide).collect()
}

/// Returns the verdicts that can restore a majority of Ready control planes while the API server
/// still responds, as after the Node of the only control plane was deleted.
pub(super) fn control_planes<'a>(
    scan: &Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
) -> Option<Vec<(Option<ServerName>, Verdict)>> {
    let cluster = scan.current_cluster(pool)?;
    if let Some((verdict, true)) = self::pool(scan, pool, cluster) {
        return Some(vec![(None, verdict)]);
    }
    let mut verdicts = nodes(scan, timers, pool, cluster);
    verdicts.retain(|(name, _)| name.as_ref().is_some_and(|it| pool.is_control_plane(it)));
    (!verdicts.is_empty()).then_some(verdicts)
}

/// Returns why the plan needs the operator to type a name, as for downtime.
fn confirmation_reason(scan: &Scan<'_>, request: &Request) -> Option<String> {
    match scan.plan(request).ok()?.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { reason, .. } => Some(reason),
    }
}

/// Describes a recent run that has already made this repair.
fn has_tried<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    is_repair: impl Fn(&Request) -> bool,
) -> Option<String> {
    let mut recent = scan
        .runs(pool)
        .take_while(|run| scan.is_within(run.last_event_at, RETRY_AFTER));
    let run = recent.find(|run| is_repair(&run.plan().request))?;
    Some(format!("run {} has already tried it", run.id()))
}

fn act(
    pool: &Pool,
    fault: &Fault,
    remedy: &str,
    inhibitor: Option<String>,
    request: Request,
) -> Verdict {
    let is_auto = pool.automation.auto_heal == AutomationMode::Auto;
    let inhibitor = inhibitor.filter(|_| is_auto);
    let reason = explain(&fault.to_string(), remedy, inhibitor.as_deref());
    Verdict::run(is_auto && inhibitor.is_none(), reason, request)
}

/// Formats the reason of a verdict. `inhibitor` says why it is only a proposal.
pub(super) fn explain(symptom: &str, remedy: &str, inhibitor: Option<&str>) -> String {
    match inhibitor {
        Some(inhibitor) => format!("{symptom}: {remedy} (not automatic because {inhibitor})"),
        None => format!("{symptom}: {remedy}"),
    }
}
