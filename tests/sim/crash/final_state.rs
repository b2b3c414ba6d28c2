//! Dumps the final state of a scenario as text for comparison.

use std::{collections::BTreeMap, fmt::Write as _};

use pooldeck_model::{RunId, ServerName};
use pooldeck_planner::plan::{Action, RunsOn};
use pooldeck_sim::simulator::SimState;
use pooldeck_state::run::Run;

use crate::support::site::{TestSite, describe_run};

/// Returns everything a crash must not affect. Omits timestamps, epochs and repeated kubectl steps.
pub fn dump_state(site: &TestSite, run: RunId, ends_early: bool) -> String {
    let mut text = dump_fleet(site, ends_early);
    for run in site.store.current().runs.values() {
        writeln!(text, "run {} {:?}", run.id(), run.outcome).unwrap();
    }
    if !ends_early {
        steps(site, &site.run(run), &mut text);
    }
    text
}

/// Like [`dump_state`], without the runs.
pub fn dump_fleet(site: &TestSite, ends_early: bool) -> String {
    let mut text = String::new();
    membership(site, &mut text);
    site.sim.with(|world| {
        world.advance();
        machines(world, ends_early, &mut text);
        clusters(world, &mut text);
    });
    text
}

fn membership(site: &TestSite, text: &mut String) {
    let snapshot = site.snapshot();
    for pool in snapshot.fleet.pools.values() {
        let (name, desired, version) = (&pool.name, &pool.desired, &pool.version);
        writeln!(
            text,
            "pool {name} asked {desired:?} {version} {}",
            pool.pod_cidr
        )
        .unwrap();
        for (server, member) in &pool.members {
            writeln!(text, "  {server} {:?}", member.role).unwrap();
        }
    }
    for (server, record) in &snapshot.records {
        let cleanup = record.pending_cleanup.as_ref().map(|cleanup| &cleanup.pool);
        let (busy, machine) = (record.busy, &record.machine);
        writeln!(text, "record {server} {busy:?} {cleanup:?} {machine:?}").unwrap();
    }
    for (server, it) in &snapshot.fleet.maintenance_windows {
        let (until, reason) = (it.note.until, &it.note.reason);
        writeln!(text, "maintained {server} {until} {reason} {:?}", it.run).unwrap();
    }
    for server in snapshot.fleet.powered_off.keys() {
        writeln!(text, "powered off {server}").unwrap();
    }
}

/// Writes each step's state and how often it ran on its target.
fn steps(site: &TestSite, run: &Run, text: &mut String) {
    let counted = counters(site);
    for (step, at) in run.progress() {
        let (number, server, script) = (step.id.0, &step.target, step.action.script());
        writeln!(text, "step {number} {server} {script} {:?}", at.state).unwrap();
        // How often these are applied depends on how long they have to wait.
        let waits = matches!(step.action, Action::Reboot | Action::VerifyCerts);
        if step.action.runs_on() == RunsOn::Target && !waits {
            for verb in ["apply", "undo"] {
                let line = format!("{} {number} {verb}", run.id());
                let count = counted.get(&(server.clone(), line)).unwrap_or(&0);
                writeln!(text, "  {verb} {count} times, changes {}", at.changes).unwrap();
            }
        }
    }
}

fn counters(site: &TestSite) -> BTreeMap<(ServerName, String), usize> {
    let mut counted = BTreeMap::new();
    for server in site.snapshot().fleet.servers.into_keys() {
        for line in site.sim.applied(&server) {
            *counted.entry((server.clone(), line)).or_default() += 1;
        }
    }
    counted
}

fn machines(world: &SimState, ends_early: bool, text: &mut String) {
    for (name, machine) in &world.machines {
        let disk = &machine.disk;
        let claim = disk.claim.as_ref();
        let claim = claim.map(|it| (&it.fleet, &it.pool, &it.role, &it.server, &it.run));
        let prepared = &disk.prepared;
        let kubernetes = disk.kubernetes.as_ref();
        let kubernetes = kubernetes.map(|it| (&it.pool, it.role, it.finished));
        // The manual procedure is removed asynchronously after the run ends.
        let mut traces = machine.traces();
        traces.retain(|it| !it.contains("manual"));
        writeln!(text, "server {name} {claim:?} {traces:?}").unwrap();
        writeln!(text, "  {prepared:?} {kubernetes:?}").unwrap();
        let (kubelet, made) = (disk.kubelet, &disk.markers);
        // A rollback leaves packages installed, so their presence depends on timing.
        let packages = disk.packages.as_ref().filter(|_| !ends_early);
        writeln!(text, "  {kubelet} {made:?} {packages:?}").unwrap();
    }
}

/// Writes the nodes and pod counts per workload of each reachable cluster.
fn clusters(world: &SimState, text: &mut String) {
    for (id, cluster) in &world.clusters {
        let (pool, etcd) = (&cluster.pool, &cluster.etcd);
        if !etcd
            .keys()
            .any(|control_plane| world.api_on(control_plane) == Some(*id))
        {
            continue;
        }
        writeln!(text, "cluster {pool} on {etcd:?}").unwrap();
        for (name, node) in &cluster.nodes {
            let (tainted, cordoned) = (node.startup_taint, node.cordoned());
            let (labels, ready) = (&node.labels, node.ready);
            writeln!(text, "  {name} {tainted} {cordoned:?} {labels:?} {ready}").unwrap();
        }
        let mut sets = BTreeMap::<&str, (usize, usize)>::new();
        for pod in cluster
            .pods
            .iter()
            .filter(|pod| pod.terminates_at.is_none())
        {
            let set = sets.entry(&pod.workload).or_default();
            (set.0, set.1) = (set.0 + 1, set.1 + usize::from(pod.node.is_some()));
        }
        writeln!(text, "  {sets:?}").unwrap();
    }
}

/// Returns the differing lines followed by the run's steps, or an empty string if the dumps are
/// equal.
pub fn difference(expected: &str, actual: &str, run: &Run) -> String {
    let mut text = String::new();
    let (mut left, mut right) = (expected.lines(), actual.lines());
    loop {
        match (left.next(), right.next()) {
            (None, None) => break,
            (left, right) if left == right => (),
            (left, right) => {
                let (left, right) = (left.unwrap_or("-"), right.unwrap_or("-"));
                writeln!(text, "baseline: {left}\n crashed: {right}").unwrap();
            }
        }
    }
    if !text.is_empty() {
        text.push_str(&describe_run(run));
    }
    text
}
