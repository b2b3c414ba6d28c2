//! Final check of a simulation: servers and clusters must match the store.

use std::collections::BTreeSet;

use pooldeck_model::{Pool, ServerName, pool::target::ResizeCause};
use pooldeck_planner::ops::Request;
use pooldeck_state::{
    run::{Outcome, Run, StepState},
    store::snapshot::Snapshot,
};
use pooldeck_status::{AlertKind, AlertTarget, FleetStatus};

use super::simulation::Simulation;

/// Returns every mismatch. Skips the pools and servers of stuck runs, which need an operator.
pub fn find_mismatches(simulation: &Simulation) -> Vec<String> {
    let snapshot = simulation.site.snapshot();
    // A cancelled restore undoes nothing, as its preview says.
    let stuck = |run: &&Run| {
        matches!(run.outcome, Some(Outcome::Stuck(_)))
            || run.halts_on_cancel() && run.rollback.is_some()
    };
    let stuck: Vec<&Run> = snapshot.runs.values().filter(stuck).collect();
    let mut mismatches = Vec::new();
    let is_stuck = |pool: &Pool| {
        let mut pools = stuck.iter().filter_map(|run| run.plan().pool.as_ref());
        pools.any(|it| it.name == pool.name)
    };
    for pool in snapshot.fleet.pools.values().filter(|pool| !is_stuck(pool)) {
        check_pool(simulation, &snapshot, pool, &mut mismatches);
    }
    let excluded: BTreeSet<&ServerName> =
        stuck.iter().flat_map(|run| run.plan().targets()).collect();
    check_servers(simulation, &snapshot, &excluded, &mut mismatches);
    mismatches
}

fn check_pool(
    simulation: &Simulation,
    snapshot: &Snapshot,
    pool: &Pool,
    mismatches: &mut Vec<String>,
) {
    let sim = &simulation.site.sim;
    let lost = simulation.lost.lock().unwrap().clone();
    let claims = sim.claims();
    for member in pool.members.keys() {
        let claim = claims.get(member).map(|claim| claim.pool.as_str());
        if claim != Some(pool.name.as_str()) {
            mismatches.push(format!(
                "member {member} of {} is claimed for {claim:?}",
                pool.name
            ));
        }
    }
    let control_planes = pool
        .members
        .iter()
        .filter(|(_, it)| it.role == pooldeck_model::Role::ControlPlane);
    if control_planes
        .into_iter()
        .any(|(name, _)| lost.contains(name))
    {
        return;
    }
    let members: BTreeSet<String> = pool.members.keys().map(ToString::to_string).collect();
    let mut nodes = sim.nodes(pool.name.as_str());
    // An unreachable server pending cleanup may still have a Node object.
    let needs_cleanup = |name: &String| {
        snapshot
            .fleet
            .pending_cleanups
            .keys()
            .any(|it| lost.contains(it) && it.as_str() == name)
    };
    if let Some(nodes) = &mut nodes {
        nodes.retain(|name| members.contains(name) || !needs_cleanup(name));
    }
    if nodes.as_ref() != Some(&members) {
        mismatches.push(format!(
            "nodes of {} are {nodes:?}, its members {members:?}",
            pool.name
        ));
    }
    mismatches.extend(unready_nodes(simulation, snapshot, pool).unwrap_or_default());
    mismatches.extend(missing_capacity(simulation, snapshot, pool));

    let released = sim.cluster(pool.name.as_str(), |cluster| cluster.released_pods());
    for pod in released.unwrap_or_default().keys() {
        mismatches.push(format!("{pod} is still released"));
    }
}

/// Describes a pool that is below its desired size, although all of its runs have succeeded.
fn missing_capacity(simulation: &Simulation, snapshot: &Snapshot, pool: &Pool) -> Option<String> {
    let mut runs: Vec<&Run> = snapshot.runs.values().collect();
    runs.retain(|run| run.plan().request.pool() == Some(&pool.name));
    let has_succeeded = |run: &&Run| run.outcome == Some(Outcome::Succeeded);
    let actual = pool.installed_capacity();
    let desired = pool.base_size().minimum();
    let reaches = |percent: u32| {
        actual.cores * 100 >= desired.cores * percent
            && actual.memory.0 * 100 >= desired.memory.0 * u64::from(percent)
    };
    if reaches(100) || !runs.iter().all(has_succeeded) {
        return None;
    }

    // An alert must report more than 5% missing.
    let may_fall_short = runs.iter().any(|run| may_leave_pool_short(run));
    if may_fall_short {
        let status = FleetStatus::new(snapshot.clone(), simulation.site.sim.clock.now());
        let is_reported = status.alerts.iter().any(|alert| {
            alert.target == AlertTarget::Pool(pool.name.clone())
                && matches!(
                    alert.kind,
                    AlertKind::BelowDesired | AlertKind::ScaleBlocked
                )
        });
        if is_reported || reaches(95) {
            return None;
        }
    }
    Some(format!(
        "{}: desired {desired:?}, actual {actual:?}",
        pool.name
    ))
}

/// Returns whether a pool may legitimately be below its desired size after this successful run.
fn may_leave_pool_short(run: &Run) -> bool {
    let plan = run.plan();
    match &plan.request {
        // After a schedule, the reserve or a quota can keep the pool from growing again.
        Request::Resize(resize) => resize.cause == ResizeCause::Schedule,
        // Under a schedule's maximum, a smaller replacement is enough.
        Request::Replace(_) => plan.pools().any(|pool| !pool.schedules.is_empty()),
        // A pool that is restored after its destruction has no workers.
        Request::Restore(_) => true,
        _ => false,
    }
}

/// Describes the members whose nodes cannot run pods, without a reason that the operator has accepted.
/// Returns `None` if the pool's API is down.
pub fn unready_nodes(
    simulation: &Simulation,
    snapshot: &Snapshot,
    pool: &Pool,
) -> Option<Vec<String>> {
    let sim = &simulation.site.sim;
    let off = sim.powered_off();
    let nodes = sim.cluster(pool.name.as_str(), |cluster| cluster.nodes.clone())?;

    let mut problems = Vec::new();
    for name in pool.members.keys() {
        // The operator of a server in maintenance decides when it runs.
        let is_in_maintenance = snapshot.fleet.maintenance_windows.contains_key(name);
        if simulation.is_lost(name) || is_in_maintenance && off.contains(name) {
            continue;
        }
        let Some(node) = nodes.get(name.as_str()) else {
            problems.push(format!("{name} has no node"));
            continue;
        };

        // A node that fails its test must not get pods, even if its run ends.
        let mut steps = snapshot.runs.values().flat_map(Run::progress);
        let has_failed_test = steps.any(|(step, progress)| {
            step.is_node_test()
                && step.target == *name
                && matches!(progress.state, StepState::Failed { .. })
        });
        let is_cordoned = node.unschedulable && !is_in_maintenance && !has_failed_test;

        // A node stays Ready for a while after its kubelet has stopped.
        let has_kubelet = sim.machine(name, |host| host.power && host.boot.kubelet) == Some(true);
        let is_ready = node.ready && has_kubelet;
        if !is_ready || node.startup_taint || is_cordoned {
            problems.push(format!(
                "node {name} is ready: {is_ready}, tainted: {}, cordoned: {:?}",
                node.startup_taint,
                node.cordoned()
            ));
        }
    }
    Some(problems)
}

fn check_servers(
    simulation: &Simulation,
    snapshot: &Snapshot,
    excluded: &BTreeSet<&ServerName>,
    mismatches: &mut Vec<String>,
) {
    let sim = &simulation.site.sim;
    let claims = sim.claims();
    let servers = snapshot.fleet.servers.iter();
    for (name, server) in servers.filter(|(name, _)| !excluded.contains(name)) {
        let record = snapshot.records.get(name).cloned().unwrap_or_default();
        if record.busy.is_some() {
            mismatches.push(format!("{name} is busy with a run that has ended"));
        }
        let member = snapshot.fleet.pool_of(name).is_some();
        if member && record.pending_cleanup.is_some() {
            mismatches.push(format!("{name} is both a member and pending cleanup"));
        }
        let reachable = !simulation.is_lost(name);
        if record.pending_cleanup.is_some() && reachable {
            mismatches.push(format!(
                "{name} is reachable but still pending cleanup: {:?}",
                record.pending_cleanup
            ));
        }
        let free = !member && record.pending_cleanup.is_none();
        if free && server.enabled && !simulation.site.store.off_limits.contains(name) {
            let traces = sim.traces(name);
            if !traces.is_empty() || claims.contains_key(name) {
                mismatches.push(format!(
                    "{name} is spare but has traces: {traces:?}, claim: {:?}",
                    claims.get(name)
                ));
            }
        }
    }
}
