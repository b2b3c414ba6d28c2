//! Models of the scripts that back up a cluster.
//!
//! The archives are real, so that the captain's verification and encryption run. Their `etcd.db`
//! holds an index into [`SimState::snapshots`].

use std::io;

use flate2::{Compression, write::GzEncoder};
use pooldeck_external::backup::archive::sha256;

use super::{ScriptCall, ScriptExit, Shell};
use crate::{host::SimHost, prng::CANARY, simulator::SimState};

/// Returns the content of a simulated cluster's `ca.crt`.
pub fn ca_certificate(cluster: u64) -> String {
    format!("CA of cluster {cluster}\n")
}

fn step_marker(call: &ScriptCall) -> String {
    format!("{} {}", call.env("POOLDECK_RUN"), call.env("POOLDECK_STEP"))
}

pub fn is_taken(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(
        machine.disk.backup.step == Some(step_marker(call)),
        "this step has not taken its backup",
    )
}

/// Records a backup that the captain has stored (`POOLDECK_STORED`), or else takes one and keeps it
/// on the host.
pub async fn apply(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(800).await;
    let call = &shell.call;
    let stored = shell.env("POOLDECK_STORED");
    let kept = if stored.is_empty() {
        Some(shell.world(|world| create_archive(world, call))?)
    } else {
        None
    };

    shell.machine(|machine| {
        let disk = &mut machine.disk;
        match kept {
            Some(archive) => disk.backup.latest = Some(archive),
            None if disk.etcd => disk.backed_up = Some(stored.to_owned()),
            None => (),
        }
        if !call.is_set("POOLDECK_SCHEDULED") {
            disk.backup.step = Some(step_marker(call));
        }
    });
    Ok(())
}

/// Returns the archive that the host keeps.
pub fn kept_archive(world: &SimState, call: &ScriptCall) -> Result<Vec<u8>, ScriptExit> {
    let machine = world.machines.get(&call.server);
    machine
        .and_then(|host| host.disk.backup.latest.clone())
        .ok_or_else(|| ScriptExit::fail("this server keeps no backup", "use another server"))
}

/// Takes a snapshot of the host's cluster, and returns an archive that refers to it.
pub fn create_archive(world: &mut SimState, call: &ScriptCall) -> Result<Vec<u8>, ScriptExit> {
    let now = world.now();
    let machine = world
        .machines
        .get(&call.server)
        .filter(|host| host.disk.etcd);
    let id = machine.and_then(|host| {
        let id = host.disk.kubernetes.as_ref()?.cluster;
        host.serves_in(id, now).then_some(id)
    });
    let Some((id, cluster)) = id.and_then(|id| Some((id, world.clusters.get(&id)?))) else {
        return Err(ScriptExit::retry("etcd is not running on this server"));
    };

    // Retention would replace good backups with those of a partitioned member. An operator may still
    // back up a member without quorum, which can be the only copy left.
    if call.is_set("POOLDECK_SCHEDULED") && !cluster.has_quorum(id, &world.machines, now) {
        return Err(ScriptExit::retry("cannot read from etcd"));
    }

    let files = [
        ("etcd.db", world.snapshots.len().to_string()),
        ("pki/ca.crt", ca_certificate(id)),
        ("pki/ca.key", CANARY.to_owned()),
        ("pool.json", call.env("POOLDECK_ARCHIVED_POOL").to_owned()),
        ("taken-at", call.env("POOLDECK_AT").to_owned()),
    ];
    let archive = pack(call.env("POOLDECK_POOL"), &files)
        .map_err(|error| ScriptExit::unknown(&error.to_string()))?;
    world.snapshots.push((id, cluster.clone()));
    Ok(archive)
}

/// Returns a tar.gz archive of `files` and their `SHA256SUMS`.
fn pack(directory: &str, files: &[(&str, String)]) -> io::Result<Vec<u8>> {
    let sums: Vec<String> = files
        .iter()
        .map(|(name, text)| format!("{}  ./{name}", sha256(text.as_bytes())))
        .collect();

    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
    for (name, text) in files.iter().chain(&[("SHA256SUMS", sums.join("\n"))]) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}
