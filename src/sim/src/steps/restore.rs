//! Models of the scripts that restore a cluster. The restored cluster keeps its ID, as it keeps its CA.

use std::io::{self, Read};

use flate2::read::GzDecoder;
use pooldeck_external::backup::archive::sha256;
use pooldeck_model::{Role, ScriptVerb};

use super::{ScriptCall, ScriptExit, Shell, kubeadm::require_own_cluster, node};
use crate::{
    host::{KubeadmState, SimHost},
    simulator::SimState,
};

fn run_id(call: &ScriptCall) -> String {
    call.env("POOLDECK_RUN").to_owned()
}

/// Returns whether `word` is among the space-separated words of a variable.
fn lists(call: &ScriptCall, variable: &str, word: &str) -> bool {
    call.env(variable).split(' ').any(|listed| listed == word)
}

/// Changes the host, unless it is in another cluster.
fn change<R>(
    shell: &Shell,
    change: impl FnOnce(&mut SimHost) -> Result<R, ScriptExit>,
) -> Result<R, ScriptExit> {
    let changed =
        shell.machine(|host| require_own_cluster(host, &shell.call).and_then(|()| change(host)));
    changed.unwrap_or_else(|| Err(ScriptExit::unknown("no such server")))
}

pub fn receive(world: &mut SimState, call: &ScriptCall, archive: Vec<u8>) {
    if let Some(host) = world.machines.get_mut(&call.server) {
        host.disk.backup.received = Some(archive);
    }
}

pub fn is_loaded(host: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(
        loaded_snapshot(host, call).is_some(),
        "the backup is not loaded",
    )
}

/// Returns the index of the snapshot that this run has loaded on the host.
fn loaded_snapshot(host: &SimHost, call: &ScriptCall) -> Option<usize> {
    match &host.disk.backup.loaded {
        Some((run, snapshot)) if *run == run_id(call) => Some(*snapshot),
        _ => None,
    }
}

/// Verifies and unpacks the archive that the host has received. An undo only removes the files.
pub async fn load(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.sleep(3_000).await;

    change(shell, |host| {
        let files = &mut host.disk.backup;
        let archive = files.received.take();
        files.loaded = None;

        if call.verb == ScriptVerb::Apply {
            let snapshot = archive
                .filter(|archive| sha256(archive) == call.env("POOLDECK_ARCHIVE_SHA256"))
                .and_then(|archive| snapshot_index(&archive).ok()?)
                .ok_or_else(|| ScriptExit::retry("the archive is missing or incomplete"))?;
            files.loaded = Some((run_id(call), snapshot));
        }
        Ok(())
    })
}

/// Reads the index into [`SimState::snapshots`] that an archive's `etcd.db` holds.
fn snapshot_index(archive: &[u8]) -> io::Result<Option<usize>> {
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let mut entry = entry?;
        if entry.path()?.ends_with("etcd.db") {
            let mut text = String::new();
            entry.read_to_string(&mut text)?;
            return Ok(text.parse().ok());
        }
    }
    Ok(None)
}

/// Checks that no old control plane in `POOLDECK_ADDRESSES` still runs etcd.
pub fn none_answers(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let any_answers = world.machines.values().any(|host| {
        let address = host.hardware.address.to_string();
        lists(call, "POOLDECK_ADDRESSES", &address)
            && host.is_up(world.now())
            && host.disk.etcd
            && host.boot.kubelet
    });
    ScriptExit::require(!any_answers, "an old control plane still answers")
}

pub fn confirm_stopped(shell: &Shell) -> Result<(), ScriptExit> {
    let result = shell.world(|world| none_answers(world, &shell.call));
    result.map_err(|error| ScriptExit::fail(&error.text, "power it off, then resume the run"))
}

pub fn is_stopped(host: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(!host.disk.etcd, "the control plane is still running")
}

/// Stops a control plane, and moves its etcd data aside.
pub async fn stop(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(1_500).await;
    change(shell, |host| {
        host.disk.backup.old_etcd_data |= host.disk.etcd;
        host.disk.etcd = false;
        host.boot.kubelet = false;
        if shell.call.is_set("POOLDECK_LEAVING") {
            host.disk.load_balancer = None;
        }
        Ok(())
    })
}

pub fn is_restored(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    is_done(world, call)?;
    let api = world.api_on(&call.server);
    api.map(drop)
        .ok_or_else(|| ScriptExit::unknown("the API server is unreachable"))
}

/// Starts a control plane from the loaded backup, unless the host is in another cluster.
pub async fn restore(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    change(shell, |_| Ok(()))?;
    shell.sleep(4_000).await;
    shell.world(|world| install(world, call))?;

    // The API is available only once a majority of the new etcd members has started.
    for _ in 0..120 {
        shell.sleep(1_000).await;
        if shell.world(|world| world.api_on(&call.server).is_some()) {
            shell.world(|world| {
                report_status(world, call);
                mark_done(world, call);
            });
            return Ok(());
        }
    }
    Err(ScriptExit::in_progress("the API server is not ready yet"))
}

/// Starts the host's etcd member. The first one replaces the cluster's data with the snapshot.
fn install(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let now = world.now();
    let host = &world.machines[&call.server];
    let Some((id, snapshot)) =
        loaded_snapshot(host, call).and_then(|index| world.snapshots.get(index))
    else {
        return Err(ScriptExit::fail(
            "the backup is missing",
            "cancel the run and restore again",
        ));
    };
    let id = *id;

    let is_started = world
        .clusters
        .get(&id)
        .is_some_and(|cluster| cluster.restored_by == run_id(call));
    if host.disk.etcd && !is_started {
        return Err(ScriptExit::fail(
            "/var/lib/etcd/member already exists",
            "move it away",
        ));
    }

    if !is_started {
        let mut cluster = snapshot.clone();
        let members = world
            .machines
            .iter()
            .filter(|(_, host)| lists(call, "POOLDECK_ETCD", &host.hardware.address.to_string()));
        cluster.etcd = members.map(|(name, _)| (name.clone(), true)).collect();
        cluster.restored_by = run_id(call);

        // An old member that still runs is a split brain. It is recorded for tests to detect.
        let old = world
            .machines
            .iter()
            .filter(|(_, host)| host.disk.etcd && host.is_alive_in(id, now));
        world.split_brains.extend(old.map(|(name, _)| name.clone()));
        world.clusters.insert(id, cluster);
    }

    if let Some(host) = world.machines.get_mut(&call.server) {
        host.disk.kubernetes = Some(KubeadmState {
            cluster: id,
            pool: call.env("POOLDECK_POOL").to_owned(),
            role: Role::ControlPlane,
            finished: true,
            startup_taint: false,
            since: now,
        });
        host.disk.endpoint = Some(call.env("POOLDECK_API").to_owned());
        host.disk.markers.extend(["kubernetes", "joined"]);
        host.disk.etcd = true;
        host.disk.kubelet = true;
        host.boot.kubelet = true;
    }
    Ok(())
}

/// Registers the host's Node, or overwrites the status of one with its name, as a starting kubelet does.
fn report_status(world: &mut SimState, call: &ScriptCall) {
    world.register(&call.server);
    let host = &world.machines[&call.server];
    let id = host.disk.kubernetes.as_ref().map(|kubeadm| kubeadm.cluster);
    let cluster = id.and_then(|id| world.clusters.get_mut(&id));
    if let Some(node) = cluster.and_then(|cluster| cluster.nodes.get_mut(call.server.as_str())) {
        node.machine = host.hardware.machine.to_string();
        node.address = host.hardware.address.to_string();
        node.version = host.disk.packages.clone().unwrap_or_default();
    }
}

fn mark_done(world: &mut SimState, call: &ScriptCall) {
    world.completed_steps.insert(call.step_key());
}

/// Models the marker that a script sets last.
pub fn is_done(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(
        world.completed_steps.contains(&call.step_key()),
        "not applied yet",
    )
}

/// Updates the restored cluster's Nodes, cordons and version, which date from the backup.
pub async fn reconcile(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.sleep(1_000).await;
    shell.world(|world| {
        let now = world.now();
        let cluster = node::cluster(world, call).map_err(node::retryable)?;

        let obsolete = cluster.nodes.iter().filter(|(name, node)| {
            !lists(call, "POOLDECK_NODES", name)
                || node.control_plane && !lists(call, "POOLDECK_CONTROL_PLANES", name)
        });
        for name in obsolete.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            cluster.remove(&name, now);
        }

        // pooldeck's cordons are replaced by the current ones (`NODE=RUN`). External ones stay.
        for (name, node) in &mut cluster.nodes {
            let mut cordons = call.env("POOLDECK_CORDONS").split(' ');
            let current =
                cordons.find_map(|cordon| cordon.strip_prefix(name.as_str())?.strip_prefix('='));
            if current != node.cordoning_run() {
                node.set_cordon(current);
            }
        }

        cluster
            .config
            .insert("kubernetesVersion", call.env("POOLDECK_VERSION").to_owned());
        mark_done(world, call);
        Ok(())
    })
}

/// Restarts a node's kubelet, so that it reports to the restored cluster.
pub async fn reconnect(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.sleep(2_000).await;
    change(shell, |host| {
        host.boot.kubelet = host.disk.kubernetes.is_some();
        Ok(())
    })?;

    shell.world(|world| {
        let id = world.cluster_of(call.env("POOLDECK_POOL"));
        if !id.is_some_and(|id| world.machines[&call.server].is_alive_in(id, world.now())) {
            return Err(ScriptExit::retry(
                "the kubelet has not reported to the restored cluster",
            ));
        }
        report_status(world, call);
        mark_done(world, call);
        Ok(())
    })
}

pub fn is_finished(host: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let files = &host.disk.backup;
    let has_old_data = files.old_etcd_data && call.is_set("POOLDECK_RESTORED");
    ScriptExit::require(
        files.loaded.is_none() && !has_old_data,
        "files of the restore remain",
    )
}

/// Removes the backup's files and, if the cluster was restored, the old etcd data.
pub async fn finish(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(300).await;
    change(shell, |host| {
        let files = &mut host.disk.backup;
        files.received = None;
        files.loaded = None;
        if shell.call.is_set("POOLDECK_RESTORED") {
            files.old_etcd_data = false;
        }
        Ok(())
    })
}
