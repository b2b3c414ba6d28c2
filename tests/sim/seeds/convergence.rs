//! Final check of a simulation: servers and clusters must match the store.

use std::collections::BTreeSet;

use pooldeck_model::{Pool, ServerName};
use pooldeck_state::{
    run::{Outcome, Run, StepState},
    store::snapshot::Snapshot,
};

use super::simulation::Simulation;

/// Returns every mismatch. Skips the pools and servers of stuck runs, which need an operator.
pub fn find_mismatches(simulation: &Simulation) -> Vec<String> {
    let snapshot = simulation.site.store.with(Clone::clone);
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
    let (sim, lost) = (&simulation.site.sim, simulation.lost.lock().unwrap());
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
    let bad: Option<Vec<String>> = sim.cluster(pool.name.as_str(), |cluster| {
        let nodes = cluster
            .nodes
            .iter()
            .filter(|(name, _)| !lost.contains(name.as_str()));
        let in_maintenance = |name: &str| snapshot.fleet.maintenance_windows.contains_key(name);
        // A node that fails its test must not get pods, even if its run ends.
        let failed_test = |name: &str| {
            let mut steps = snapshot.runs.values().flat_map(Run::progress);
            steps.any(|(step, progress)| {
                step.is_node_test()
                    && step.target.as_str() == name
                    && matches!(progress.state, StepState::Failed { .. })
            })
        };
        let bad = nodes.filter(|(name, node)| {
            let may_be_cordoned = in_maintenance(name) || failed_test(name);
            !node.ready || node.startup_taint || node.cordoned.is_some() && !may_be_cordoned
        });
        bad.map(|(name, node)| {
            format!(
                "node {name} is ready: {}, tainted: {}, cordoned: {:?}",
                node.ready, node.startup_taint, node.cordoned
            )
        })
        .collect()
    });
    mismatches.extend(bad.into_iter().flatten());
    let mut runs = snapshot
        .runs
        .values()
        .filter(|run| run.plan().request.pool() == Some(&pool.name));
    let reached = runs.all(|run| run.outcome == Some(Outcome::Succeeded));
    let actual = pool.installed_capacity() + snapshot.fleet.lent_capacity(&pool.name);
    let desired = pool.base_size_with_borrowed();
    if reached && (actual.cores < desired.cores || actual.memory < desired.memory) {
        mismatches.push(format!(
            "{}: desired {desired:?}, actual {actual:?}",
            pool.name
        ));
    }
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
        let reachable = !simulation.stays_off(name);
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
