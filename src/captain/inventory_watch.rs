//! Loads the inventory into the store and watches its files for changes. It never writes to them.

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::fs::MetadataExt,
    path::Path,
};

use jiff::Timestamp;
use notify::{
    EventKind, RecursiveMode, Watcher,
    event::{AccessKind, AccessMode, ModifyKind},
};
use tokio::sync::mpsc;

use super::{
    channel::ControllerInput,
    options::{ControllerOptions, InventoryProvider},
    state::ControllerState,
};
use crate::{
    inventory,
    model::{MachineId, ServerName},
    store::{
        Commit, StoreError, json,
        record::{InventoryRecord, ServerRecord, key},
    },
};

/// Reads the inventory and stores it if it changed. An invalid inventory keeps the last valid
/// servers and records the errors.
pub fn reload(
    state: &mut ControllerState,
    options: &ControllerOptions,
    now: Timestamp,
) -> Result<(), StoreError> {
    let old = &state.snapshot.inventory;
    let listed = match &options.source {
        InventoryProvider::Fixed(servers) => InventoryRecord {
            servers: servers.clone(),
            path: "simulated".to_owned(),
            loaded_at: Some(now),
            ..InventoryRecord::default()
        },
        InventoryProvider::Dynamic(list) => match &*list.borrow() {
            Ok(servers) if *servers == old.servers && old.errors.is_empty() => return Ok(()),
            Ok(servers) => InventoryRecord {
                servers: servers.clone(),
                path: "simulated".to_owned(),
                loaded_at: Some(now),
                ..InventoryRecord::default()
            },
            Err(errors) => InventoryRecord {
                errors: errors.clone(),
                ..old.clone()
            },
        },
        InventoryProvider::Path(directory) => match inventory::read(directory) {
            Ok(inventory) => InventoryRecord {
                servers: inventory.servers,
                path: directory.display().to_string(),
                loaded_at: Some(now),
                ..InventoryRecord::default()
            },
            Err(errors) => InventoryRecord {
                errors: errors.iter().map(ToString::to_string).collect(),
                path: directory.display().to_string(),
                ..old.clone()
            },
        },
    };
    store_if_changed(state, options, listed)
}

/// Recomputes which server is the controller's own host, without reading the files.
pub fn find_own_host(
    state: &mut ControllerState,
    options: &ControllerOptions,
) -> Result<(), StoreError> {
    let listed = state.snapshot.inventory.clone();
    store_if_changed(state, options, listed)
}

fn store_if_changed(
    state: &mut ControllerState,
    options: &ControllerOptions,
    mut listed: InventoryRecord,
) -> Result<(), StoreError> {
    let old = &state.snapshot.inventory;
    listed.captain_host = own_host(state, &listed, options.machine.as_ref());
    let same = InventoryRecord {
        loaded_at: old.loaded_at,
        ..listed.clone()
    } == *old;
    if same && old.loaded_at.is_some() {
        return Ok(());
    }
    let mut commit = Commit::default();
    save_removed_servers(state, &listed, &mut commit)?;
    commit
        .writes
        .insert(key::INVENTORY.to_owned(), Some(json(&listed)?));
    state.commit(commit)
}

/// Saves the latest connection settings of claimed servers that were removed from the inventory.
fn save_removed_servers(
    state: &ControllerState,
    listed: &InventoryRecord,
    commit: &mut Commit,
) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let previous = snapshot.inventory.servers.iter();
    for (name, server) in previous.filter(|(name, _)| !listed.servers.contains_key(*name)) {
        let fleet = &snapshot.fleet;
        let claimed = fleet.pending_cleanups.contains_key(name) || fleet.busy.contains_key(name);
        let Some(record) = snapshot.records.get(name) else {
            continue;
        };
        if claimed || fleet.pool_of(name).is_some() {
            let record = ServerRecord {
                last_inventory_entry: Some(server.clone()),
                ..record.clone()
            };
            commit
                .writes
                .insert(key::server(name), Some(json(&record)?));
        }
    }
    Ok(())
}

/// The server whose pinned machine ID is that of the controller's host.
fn own_host(
    state: &ControllerState,
    listed: &InventoryRecord,
    machine: Option<&MachineId>,
) -> Option<ServerName> {
    let machines = state.snapshot.fleet.machines.iter();
    // Ignore records left under a previous name of the host.
    let mut listed = machines.filter(|(name, _)| listed.servers.contains_key(*name));
    listed
        .find(|(_, known)| Some(*known) == machine)
        .map(|(name, _)| name.clone())
}

/// Hashes file names, sizes and modification times. Detects changes that inotify misses, such as a
/// replaced directory.
pub fn fingerprint(root: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    let (mut pending, mut visited) = (vec![root.to_owned()], HashSet::new());
    while let Some(next) = pending.pop() {
        let Ok(metadata) = next.metadata() else {
            continue;
        };
        // Guard against symlink loops.
        if metadata.is_dir() && !visited.insert((metadata.dev(), metadata.ino())) {
            continue;
        }
        if !metadata.is_dir() {
            (next, metadata.len(), metadata.modified().ok()).hash(&mut hasher);
            continue;
        }
        let entries = next.read_dir().into_iter().flatten();
        let mut paths: Vec<_> = entries.filter_map(|it| Some(it.ok()?.path())).collect();
        paths.sort();
        pending.extend(paths);
    }
    hasher.finish()
}

/// Watches the inventory until the watcher is dropped. It watches directories because editors
/// replace files by renaming.
///
/// # Errors
/// If inotify is unavailable.
pub fn watch(
    root: &Path,
    sender: mpsc::Sender<ControllerInput>,
) -> notify::Result<notify::RecommendedWatcher> {
    let mut watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
        if event.is_ok_and(|event| is_complete_change(&event)) {
            // If the channel is full, polling picks up the change.
            drop(sender.try_send(ControllerInput::InventoryChanged));
        }
    })?;
    match root.parent().filter(|_| root.is_file()) {
        Some(directory) => watcher.watch(directory, RecursiveMode::NonRecursive)?,
        None => watcher.watch(root, RecursiveMode::Recursive)?,
    }
    Ok(watcher)
}

/// Whether the event marks a finished change. An in-place write truncates the file first, and
/// reading it before it is closed would load a valid but empty inventory.
fn is_complete_change(event: &notify::Event) -> bool {
    let is_file = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|metadata| metadata.is_file())
    };
    match event.kind {
        EventKind::Access(access) => access == AccessKind::Close(AccessMode::Write),
        EventKind::Modify(ModifyKind::Data(_)) => false,
        EventKind::Create(_) => !event.paths.iter().all(|path| is_file(path)),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use super::*;

    #[tokio::test]
    async fn watch_notifies_on_close_not_on_write() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("hosts.yaml");
        fs::write(&file, "all: {}\n").unwrap();
        let (sender, mut receiver) = mpsc::channel(8);
        let _watcher = watch(directory.path(), sender).unwrap();
        let mut notified =
            async |within: Duration| tokio::time::timeout(within, receiver.recv()).await.is_ok();
        let writer = fs::File::create(&file).unwrap();
        writer.set_len(7).unwrap();
        assert!(
            !notified(Duration::from_millis(300)).await,
            "truncated and partly written"
        );
        drop(writer);
        assert!(notified(Duration::from_mins(1)).await, "closed");
        fs::rename(&file, directory.path().join("all.yaml")).unwrap();
        assert!(
            notified(Duration::from_mins(1)).await,
            "renamed, as editors do"
        );
    }
}
