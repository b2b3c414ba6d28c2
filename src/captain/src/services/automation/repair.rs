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

/// A verdict of auto-heal, and what it is about.
pub(super) struct HealVerdict {
    /// `None` if the verdict concerns the whole pool.
    pub server: Option<ServerName>,
    pub verdict: Verdict,
}

impl HealVerdict {
    pub fn for_pool(verdict: Verdict) -> Self {
        Self {
            server: None,
            verdict,
        }
    }

    pub fn for_server(name: &ServerName, verdict: Verdict) -> Self {
        Self {
            server: Some(name.clone()),
            verdict,
        }
    }
}

/// The verdict on a fault of the pool itself, such as one of etcd.
pub(super) struct PoolRepair {
    pub verdict: Verdict,
    /// Whether the fault makes nodes fail. No node is then repaired or replaced.
    pub affects_nodes: bool,
}

/// A member with a persistent fault that `server repair` can fix.
struct FaultyNode<'a> {
    name: &'a ServerName,
    fault: Fault,
    remedy: NodeRemedy,
}

/// Decides on the pool's most urgent fault: one that makes its nodes fail, or else one that
/// `pool repair` can fix. Returns `None` if it has neither.
pub(super) fn pool<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Option<PoolRepair> {
    let faults = scan.context.health(pool).pool_faults();
    let fault = faults
        .iter()
        .find(|fault| fault.kind.affects_nodes())
        .or_else(|| {
            faults
                .iter()
                .find(|fault| pool_remedy(scan, fault).is_some())
        })?;
    let affects_nodes = fault.kind.affects_nodes();

    let Some(remedy) = pool_remedy(scan, fault) else {
        let verdict = Verdict::waiting(format!("on hold because {}", fault.cause), None);
        return Some(PoolRepair {
            verdict,
            affects_nodes,
        });
    };
    let request = RepairPool {
        pool: pool.name.clone(),
        keep_members: fault.kind != FaultKind::EtcdExtraMember,
    };
    let inhibitor = pool_inhibitor(scan, pool, fault, &request);

    if let Err(verdict) = scan.await_repair(pool, cluster, None) {
        return Some(PoolRepair {
            verdict,
            affects_nodes,
        });
    }

    let due = fault.since.unwrap_or(scan.now) + pool.settings.automation.heal_after;
    let verdict = if scan.now < due {
        Verdict::waiting(
            format!("a repair of {} is considered", pool.name),
            Some(due),
        )
    } else {
        execute_or_propose(pool, fault, remedy, inhibitor.as_deref(), request.into())
    };
    Some(PoolRepair {
        verdict,
        affects_nodes,
    })
}

/// Describes how `pool repair` fixes `fault`, if it can and the fault is persistent.
fn pool_remedy<'f>(scan: &Scan<'_>, fault: &'f Fault) -> Option<&'f str> {
    match &fault.remedy {
        Remedy::Pool(effect) if fault.is_persistent(scan.now) => Some(effect),
        _ => None,
    }
}

/// Returns why the repair of the pool is only proposed, even in `auto` mode.
fn pool_inhibitor<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    fault: &Fault,
    request: &RepairPool,
) -> Option<String> {
    // The repair itself is disruptive.
    if !request.keep_members {
        return Some("removing an etcd member needs confirmation".to_owned());
    }
    if fault.kind == FaultKind::EtcdSize {
        return Some("defragmentation pauses each etcd member".to_owned());
    }
    if let Some(reason) = confirmation_reason(scan, &request.clone().into()) {
        return Some(reason);
    }

    // The settings or the run history hold it back.
    if scan.snapshot.fleet.settings.max_repairs_per_hour == 0 {
        return Some("the limit of repairs per hour is 0".to_owned());
    }
    recent_attempt(scan, pool, |earlier| {
        matches!(earlier, Request::RepairPool(_))
    })
    .or_else(|| scan.cancellation(pool, Automation::AutoHeal))
}

/// Returns a verdict for each node whose fault `server repair` can fix.
pub(super) fn nodes<'a>(
    scan: &Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Vec<HealVerdict> {
    let faulty = faulty_nodes(scan, pool, cluster);
    let is_widespread = is_mass_failure(faulty.len(), pool.members.len());

    let mut verdicts = Vec::new();
    for FaultyNode {
        name,
        fault,
        remedy,
    } in faulty
    {
        // Observe the fault even while waiting for a run, or its grace period would start again.
        let since = timers.observe(Condition::Unhealthy(name.clone()), scan.now);
        let due = since + pool.settings.automation.heal_after;
        let inhibitor = if is_widespread {
            Some("many nodes have a fault".to_owned())
        } else {
            node_inhibitor(scan, pool, cluster, name, &fault, remedy)
        };

        let verdict = if let Err(wait) = scan.await_repair(pool, cluster, Some(name)) {
            wait
        } else if scan.now < due {
            Verdict::waiting(format!("a repair of {name} is considered"), Some(due))
        } else {
            let request = Repair {
                pool: pool.name.clone(),
                server: name.clone(),
                reboot: false,
            }
            .into();
            execute_or_propose(pool, &fault, remedy.label(), inhibitor.as_deref(), request)
        };
        verdicts.push(HealVerdict::for_server(name, verdict));
    }
    verdicts
}

/// Returns the members to repair among those that are Ready or have no Node. The `heal` module
/// handles the NotReady ones.
fn faulty_nodes<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
) -> Vec<FaultyNode<'a>> {
    let health = scan.context.health(pool);

    let mut faulty = Vec::new();
    for name in pool.members.keys() {
        let node = cluster.nodes.get(name.as_str());
        if scan.is_handled_elsewhere(name)
            || !scan.context.can_change(name)
            || node.is_some_and(|node| !node.ready)
        {
            continue;
        }

        if let Some(fault) = health.node_fault(name)
            && fault.is_persistent(scan.now)
            && let Remedy::Node(remedy) = fault.remedy
        {
            faulty.push(FaultyNode {
                name,
                fault,
                remedy,
            });
        }
    }
    faulty
}

/// Returns why the repair of a node is only proposed, even in `auto` mode.
fn node_inhibitor<'a>(
    scan: &Scan<'a>,
    pool: &'a Pool,
    cluster: &ClusterStatus,
    name: &ServerName,
    fault: &Fault,
    remedy: NodeRemedy,
) -> Option<String> {
    // A cordon is how an operator stops auto-heal for one node.
    let node = cluster.nodes.get(name.as_str());
    if node.is_some_and(|node| node.cordoned) {
        return Some("it is cordoned".to_owned());
    }
    if let Some(reason) = remedy.needs_operator() {
        return Some(reason.to_owned());
    }

    // Tests time out on an overloaded server, so a service that is only slow can look broken.
    if node.is_some() && scan.snapshot.observed.is_overloaded(name) {
        return Some("it is overloaded".to_owned());
    }
    if fault.is_repair_risky() {
        return Some("it can make the node worse".to_owned());
    }

    if let Some(reason) = recent_attempt(scan, pool, |earlier| earlier.heal_target() == Some(name))
    {
        return Some(reason);
    }
    scan.repair_limit(pool, name)
        .or_else(|| scan.cancellation(pool, Automation::AutoHeal))
}

/// Returns the verdicts that can restore a majority of Ready control planes while the API server
/// still responds, as after the Node of the only control plane was deleted.
pub(super) fn control_planes<'a>(
    scan: &Scan<'a>,
    timers: &mut Timers,
    pool: &'a Pool,
) -> Vec<HealVerdict> {
    let Some(cluster) = scan.current_cluster(pool) else {
        return Vec::new();
    };
    if let Some(repair) = self::pool(scan, pool, cluster)
        && repair.affects_nodes
    {
        return vec![HealVerdict::for_pool(repair.verdict)];
    }

    let mut verdicts = nodes(scan, timers, pool, cluster);
    verdicts.retain(|verdict| {
        verdict
            .server
            .as_ref()
            .is_some_and(|name| pool.is_control_plane(name))
    });
    verdicts
}

/// Returns why the plan needs the operator to type a name, as for downtime.
fn confirmation_reason(scan: &Scan<'_>, request: &Request) -> Option<String> {
    match scan.plan(request).ok()?.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { reason, .. } => Some(reason),
    }
}

/// Describes a recent run that has already made this repair.
fn recent_attempt<'a>(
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

/// Executes a repair if the mode is `auto` and there is no `inhibitor`, and otherwise proposes it.
fn execute_or_propose(
    pool: &Pool,
    fault: &Fault,
    remedy: &str,
    inhibitor: Option<&str>,
    request: Request,
) -> Verdict {
    let symptom = fault.to_string();
    if pool.settings.automation.auto_heal != AutomationMode::Auto {
        // The mode already explains why this is a proposal.
        return Verdict::propose(explain(&symptom, remedy, None), request);
    }

    let reason = explain(&symptom, remedy, inhibitor);
    match inhibitor {
        Some(_) => Verdict::propose(reason, request),
        None => Verdict::execute(reason, request),
    }
}

/// Formats the reason of a verdict. `inhibitor` says why it is only a proposal.
pub(super) fn explain(symptom: &str, remedy: &str, inhibitor: Option<&str>) -> String {
    match inhibitor {
        Some(inhibitor) => format!("{symptom}: {remedy} (not automatic because {inhibitor})"),
        None => format!("{symptom}: {remedy}"),
    }
}
