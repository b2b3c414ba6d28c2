
use super::{Shell, ScriptExit, kubeadm::require_own_cluster};
use crate::{
    fleet::ScriptVerb,
    sim::machine::{SimHost, ManualFile},
};

pub fn is_stopped(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(!machine.boot.kubelet, "kubelet runs")?;
    ScriptExit::require(!machine.disk.kubelet, "kubelet is enabled")
}

pub async fn stop_kubelet(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(300).await;
    change_own_host(shell, |machine| {
        (machine.boot.kubelet, machine.disk.kubelet) = (false, false);
    })?;
    shell.print("kubelet is stopped and disabled");
    Ok(())
}

pub fn is_reset(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(!machine.boot.kubelet, "kubelet runs")?;
    let gone = machine.disk.kubernetes.is_none();
    ScriptExit::require(gone, "`/etc/kubernetes/kubelet.conf` is still here")
}

/// Removes the host's etcd member before its join is undone or retried. Needs quorum before and
/// after.
pub fn leave_etcd(shell: &Shell) -> Result<(), ScriptExit> {
    let server = &shell.call.server;
    if shell.env("POOLDECK_ETCD").is_empty() {
        return Ok(());
    }
    shell.world(|world| {
        let (now, machine) = (world.now(), world.machines.get(server));
        let id = machine.and_then(|it| Some(it.disk.kubernetes.as_ref()?.cluster));
        let Some((id, cluster)) = id.and_then(|id| Some((id, world.clusters.get_mut(&id)?))) else {
            return Ok(());
        };
        let Some(votes) = cluster.etcd.get(server).copied() else {
            return Ok(());
        };
        let had_quorum = cluster.has_quorum(id, &world.machines, now);
        cluster.etcd.remove(server);
        if had_quorum && cluster.has_quorum(id, &world.machines, now) {
            return Ok(());
        }
        cluster.etcd.insert(server.clone(), votes);
        Err(ScriptExit::retry(
            "no other member of etcd lets this one go",
            "it is tried again; the others need a majority for it",
        ))
    })
}

pub async fn reset(shell: &Shell) -> Result<(), ScriptExit> {
    change_own_host(shell, |_| ())?;
    leave_etcd(shell)?;
    shell
        .print_slowly(
            1_800,
            &[
                "[reset] Stopping the kubelet service",
                "[reset] Deleting contents of directories",
            ],
        )
        .await;
    let undo = shell.call.verb == ScriptVerb::Undo;
    change_own_host(shell, |machine| {
        reset_files(machine);
        // An undo also deletes the etcd data, since the pool was never ready.
        if undo {
            (machine.disk.etcd, machine.disk.backed_up) = (false, None);
            machine.disk.markers.remove("kubernetes");
        }
    })?;
    shell.print("reset");
    Ok(())
}

pub fn reset_files(machine: &mut SimHost) {
    machine.disk.kubernetes = None;
    (machine.boot.kubelet, machine.disk.kubelet) = (false, false);
    machine.disk.markers.remove("joined");
    machine.disk.markers.remove("initialised");
}

/// Applies `change` unless the host is in another cluster.
fn change_own_host(shell: &Shell, change: impl FnOnce(&mut SimHost)) -> Result<(), ScriptExit> {
    shell.world(|world| match world.machines.get_mut(&shell.call.server) {
        Some(machine) => require_own_cluster(machine, &shell.call).map(|()| change(machine)),
        None => Err(ScriptExit::unknown("no such server")),
    })
}

pub fn is_cleaned(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(machine.disk.markers.is_empty(), "our notes are still here")?;
    has_no_traces(machine)
}

pub async fn clean(shell: &Shell) -> Result<(), ScriptExit> {
    change_own_host(shell, |_| ())?;
    shell.sleep(1_200).await;
    change_own_host(shell, |machine| {
        reset_files(machine);
        let disk = &mut machine.disk;
        (disk.network, disk.prepared, disk.etcd, disk.hosts_name) = (None, None, false, false);
        disk.backed_up = None;
        disk.markers.clear();
        disk.manual = ManualFile::Refused;
    })?;
    shell.print("cleaned");
    Ok(())
}

pub fn has_no_traces(machine: &SimHost) -> Result<(), ScriptExit> {
    let traces = machine.traces();
    ScriptExit::require(traces.is_empty(), &traces.join("\n"))
}

pub async fn verify_clean(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(150).await;
    let result = shell
        .machine(|machine| has_no_traces(machine))
        .unwrap_or(Ok(()));
    result.map_err(|stop| {
        ScriptExit::fail(
            &format!("this server is not clean\n{}", stop.text),
            "clean it again; the lines above say what is left",
        )
    })
}
