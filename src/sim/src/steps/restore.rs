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

fn run(call: &ScriptCall) -> String {
    call.env("POOLDECK_RUN").to_owned()
}

fn lists(call: &ScriptCall, variable: &str, word: &str) -> bool {
    call.env(variable).split(' ').any(|it| it == word)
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
    let loaded = host.disk.backup.loaded.as_ref();
    ScriptExit::require(
        loaded.is_some_and(|it| it.0 == run(call)),
        "the backup is not loaded",
    )
}

pub async fn load(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.sleep(3_000).await;
    change(shell, |host| {
        let files = &mut host.disk.backup;
        let archive = files.received.take();
        files.loaded = None;
        if call.verb == ScriptVerb::Apply {
            let archive = archive.filter(|it| sha256(it) == call.env("POOLDECK_ARCHIVE_SHA256"));
            let index = archive.and_then(|it| snapshot_index(&it).ok()?);
            let index =
                index.ok_or_else(|| ScriptExit::retry("the archive is missing or incomplete"))?;
            files.loaded = Some((run(call), index));
        }
        Ok(())
    })
}

fn snapshot_index(archive: &[u8]) -> io::Result<Option<usize>> {
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let (mut entry, mut text) = (entry?, String::new());
        if entry.path()?.ends_with("etcd.db") {
            entry.read_to_string(&mut text)?;
            return Ok(text.parse().ok());
        }
    }
    Ok(None)
}

pub fn none_answers(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let answers = |host: &SimHost| {
        lists(
            call,
            "POOLDECK_ADDRESSES",
            &host.hardware.address.to_string(),
        ) && host.is_up(world.now())
            && host.disk.etcd
            && host.boot.kubelet
    };
    ScriptExit::require(
        !world.machines.values().any(answers),
        "an old control plane still answers",
    )
}

pub fn confirm_stopped(shell: &Shell) -> Result<(), ScriptExit> {
    let result = shell.world(|world| none_answers(world, &shell.call));
    result.map_err(|error| ScriptExit::fail(&error.text, "power it off, then resume the run"))
}

pub fn is_stopped(host: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(!host.disk.etcd, "the control plane is still running")
}

pub async fn stop(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(1_500).await;
    change(shell, |host| {
        host.disk.backup.old_etcd_data |= host.disk.etcd;
        (host.disk.etcd, host.boot.kubelet) = (false, false);
        if !shell.env("POOLDECK_LEAVING").is_empty() {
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

pub async fn restore(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    change(shell, |_| Ok(()))?;
    shell.sleep(4_000).await;
    shell.world(|world| install(world, call))?;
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
    let (now, host) = (world.now(), &world.machines[&call.server]);
    let loaded = host
        .disk
        .backup
        .loaded
        .as_ref()
        .filter(|it| it.0 == run(call));
    let Some((id, snapshot)) = loaded.and_then(|it| world.snapshots.get(it.1)) else {
        return Err(ScriptExit::fail(
            "the backup is missing",
            "cancel the run and restore again",
        ));
    };
    let (id, is_started) = (
        *id,
        world
            .clusters
            .get(id)
            .is_some_and(|it| it.restored_by == run(call)),
    );
    if host.disk.etcd && !is_started {
        return Err(ScriptExit::fail(
            "/var/lib/etcd/member already exists",
            "move it away",
        ));
    }
    if !is_started {
        let mut cluster = snapshot.clone();
        let members = world.machines.iter();
        let members = members
            .filter(|(_, it)| lists(call, "POOLDECK_ETCD", &it.hardware.address.to_string()));
        cluster.etcd = members.map(|(name, _)| (name.clone(), true)).collect();
        cluster.restored_by = run(call);
        let old = world
            .machines
            .iter()
            .filter(|(_, it)| it.disk.etcd && it.is_alive_in(id, now));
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
        (host.disk.etcd, host.disk.kubelet, host.boot.kubelet) = (true, true, true);
    }
    Ok(())
}

/// A kubelet that starts registers its Node, or overwrites the status of one with its name.
fn report_status(world: &mut SimState, call: &ScriptCall) {
    world.register(&call.server);
    let host = &world.machines[&call.server];
    let id = host.disk.kubernetes.as_ref().map(|it| it.cluster);
    let cluster = id.and_then(|id| world.clusters.get_mut(&id));
    if let Some(node) = cluster.and_then(|it| it.nodes.get_mut(call.server.as_str())) {
        node.machine = host.hardware.machine.to_string();
        node.address = host.hardware.address.to_string();
        node.version = host.disk.packages.clone().unwrap_or_default();
    }
}

fn step_key(call: &ScriptCall) -> [String; 3] {
    ["POOLDECK_FLEET", "POOLDECK_RUN", "POOLDECK_STEP"].map(|name| call.env(name).to_owned())
}

fn mark_done(world: &mut SimState, call: &ScriptCall) {
    world.completed_steps.insert(step_key(call));
}

/// Models the marker that a script sets last.
pub fn is_done(world: &SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(
        world.completed_steps.contains(&step_key(call)),
        "not applied yet",
    )
}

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
        for (name, node) in &mut cluster.nodes {
            let mut cordons = call.env("POOLDECK_CORDONS").split(' ');
            let current = cordons.find_map(|it| it.strip_prefix(name.as_str())?.strip_prefix('='));
            let external = node.cordoned.take().filter(String::is_empty);
            node.cordoned = current.map(str::to_owned).or(external);
        }
        cluster
            .config
            .insert("kubernetesVersion", call.env("POOLDECK_VERSION").to_owned());
        mark_done(world, call);
        Ok(())
    })
}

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
    let has_old_data = files.old_etcd_data && !call.env("POOLDECK_RESTORED").is_empty();
    ScriptExit::require(
        files.loaded.is_none() && !has_old_data,
        "files of the restore remain",
    )
}

pub async fn finish(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(300).await;
    change(shell, |host| {
        let files = &mut host.disk.backup;
        (files.received, files.loaded) = (None, None);
        files.old_etcd_data &= shell.env("POOLDECK_RESTORED").is_empty();
        Ok(())
    })
}
