//! Loads the inventory into the store and watches its files for changes. It never writes to them.

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use jiff::Timestamp;
use notify::{
    EventKind, RecursiveMode, Watcher,
    event::{AccessKind, AccessMode, ModifyKind},
};
use pooldeck_model::{
    MachineId, ServerName,
    inventory::{self, Environment, Inventory, InventoryError},
};
use pooldeck_state::store::{
    Commit, StoreError, json,
    record::{InventoryRecord, ServerRecord, key},
};
use tokio::sync::mpsc;

use crate::{
    captain_state::CaptainState,
    channel::CaptainInput,
    options::{CaptainOptions, InventoryProvider},
};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the event loop waits for a load, so that an edit normally precedes the next command.
const INLINE_WAIT: Duration = Duration::from_millis(500);
/// Minimum time between runs of Ansible. A script may write its cache into the inventory.
const ANSIBLE_COOLDOWN: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_mins(1);
const ANSIBLE_REFRESH: Duration = Duration::from_mins(5);

type LoadResult = Result<Inventory, Vec<InventoryError>>;

/// Decides when to read the inventory, and reads it on a thread: Ansible can outlast the lease.
#[derive(Default)]
pub struct InventoryLoader {
    /// Fingerprints at the last poll and at the start of the last load.
    polled: Option<u64>,
    loaded: Option<u64>,
    next_poll: Timestamp,
    notified: bool,
    /// The end of [`ANSIBLE_COOLDOWN`].
    not_before: Timestamp,
    /// When to load again even if no file has changed.
    refresh_at: Option<Timestamp>,
    running: Option<Receiver<LoadResult>>,
    /// Kept until it is in the store, because a commit can fail with a conflict.
    finished: Option<LoadResult>,
}

impl InventoryLoader {
    /// Records that a file was completely written.
    pub fn notify(&mut self) {
        self.notified = true;
    }

    pub fn is_loading(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a load if one is due, and collects its result.
    fn advance(&mut self, root: &Path, now: Timestamp) {
        let mut wait = Duration::ZERO;
        if self.running.is_none() && self.take_due(root, now) {
            let root = root.to_owned();
            let (sender, receiver) = channel();
            thread::spawn(move || {
                drop(sender.send(inventory::read_in(&root, &Environment::current())));
            });
            self.running = Some(receiver);
            wait = INLINE_WAIT;
        }

        let Some(receiver) = &self.running else {
            return;
        };
        match receiver.recv_timeout(wait) {
            Err(RecvTimeoutError::Timeout) => (),
            Ok(result) => self.finish(result, now),
            // The thread panicked.
            Err(RecvTimeoutError::Disconnected) => {
                let error = InventoryError::in_file(
                    root,
                    "internal error while reading the inventory",
                    "see the captain's log",
                );
                self.finish(Err(vec![error]), now);
            }
        }
    }

    /// Returns whether a load is due, and if so records the files' fingerprint as loaded.
    fn take_due(&mut self, root: &Path, now: Timestamp) -> bool {
        if now < self.not_before || (now < self.next_poll && !self.notified) {
            return false;
        }

        let current = Some(fingerprint(inventory::watched_paths(
            root,
            &Environment::current(),
        )));
        // Without a notification, a file that is still changing may be half written.
        let is_stable = self.notified || self.loaded.is_none() || self.polled == current;
        self.polled = current;
        self.notified = false;
        self.next_poll = now + POLL_INTERVAL;

        let is_due =
            is_stable && (self.loaded != current || self.refresh_at.is_some_and(|at| at <= now));
        if is_due {
            self.loaded = current;
        }
        is_due
    }

    /// Keeps the result of a load for [`reload`], and schedules the next one.
    fn finish(&mut self, result: LoadResult, now: Timestamp) {
        let refresh = match &result {
            Ok(inventory) => inventory.needs_ansible.then_some(ANSIBLE_REFRESH),
            Err(_) => Some(RETRY_INTERVAL),
        };
        self.refresh_at = refresh.map(|interval| now + interval);

        let ran_ansible = match &result {
            Ok(inventory) => inventory.needs_ansible,
            Err(errors) => errors.iter().any(|error| error.ansible_output.is_some()),
        };
        if ran_ansible {
            self.not_before = now + ANSIBLE_COOLDOWN;
        }

        self.running = None;
        self.finished = Some(result);
    }
}

/// Stores the inventory if it changed. An invalid inventory keeps the last valid servers and records
/// the errors.
pub fn reload(
    loader: &mut InventoryLoader,
    state: &mut CaptainState,
    options: &CaptainOptions,
    now: Timestamp,
) -> Result<(), StoreError> {
    if let InventoryProvider::Path(root) = &options.source {
        loader.advance(root, now);
    }

    let old = &state.snapshot.inventory;
    let listed = match &options.source {
        InventoryProvider::Fixed(servers) => InventoryRecord {
            servers: servers.clone(),
            proxmox: old.proxmox.clone(),
            path: "simulated".to_owned(),
            loaded_at: Some(now),
            ..InventoryRecord::default()
        },
        InventoryProvider::Dynamic(list) => match &*list.borrow() {
            Ok(servers) if *servers == old.servers && old.errors.is_empty() => return Ok(()),
            Ok(servers) => InventoryRecord {
                servers: servers.clone(),
                proxmox: old.proxmox.clone(),
                path: "simulated".to_owned(),
                loaded_at: Some(now),
                ..InventoryRecord::default()
            },
            Err(errors) => InventoryRecord {
                errors: errors.clone(),
                ..old.clone()
            },
        },
        InventoryProvider::Path(directory) => match &loader.finished {
            None => return Ok(()),
            Some(Ok(inventory)) => {
                let mut loaded = InventoryRecord {
                    servers: inventory.servers.clone(),
                    proxmox: inventory.proxmox.clone(),
                    warnings: inventory.warnings.len(),
                    path: directory.display().to_string(),
                    loaded_at: Some(now),
                    loaded_on: state.store.replicated().map(|_| options.host.clone()),
                    ..InventoryRecord::default()
                };
                // After a failover, this host's files must not enable what the last one had disabled.
                loaded.keep_disabled(old);
                loaded
            }
            Some(Err(errors)) => InventoryRecord {
                errors: errors.iter().map(ToString::to_string).collect(),
                path: directory.display().to_string(),
                ..old.clone()
            },
        },
    };

    store_if_changed(state, options, listed)?;
    loader.finished = None;
    Ok(())
}

/// Recomputes which server is the captain's own host, without reading the files.
pub fn find_own_host(state: &mut CaptainState, options: &CaptainOptions) -> Result<(), StoreError> {
    let listed = state.snapshot.inventory.clone();
    store_if_changed(state, options, listed)
}

/// Commits `listed`, unless it differs from the stored inventory only in its load time.
fn store_if_changed(
    state: &mut CaptainState,
    options: &CaptainOptions,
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
    state: &CaptainState,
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

/// The server whose pinned machine ID is that of the captain's host.
fn own_host(
    state: &CaptainState,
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

/// Hashes file names, sizes and change times. Detects changes that inotify misses, such as a
/// replaced directory.
fn fingerprint(mut pending: Vec<PathBuf>) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut visited = HashSet::new();
    while let Some(next) = pending.pop() {
        let Ok(metadata) = next.metadata() else {
            continue;
        };
        // Guard against symlink loops.
        if metadata.is_dir() && !visited.insert((metadata.dev(), metadata.ino())) {
            continue;
        }

        if !metadata.is_dir() {
            (
                next,
                metadata.len(),
                metadata.ino(),
                metadata.ctime(),
                metadata.ctime_nsec(),
            )
                .hash(&mut hasher);
            continue;
        }

        let entries = next.read_dir().into_iter().flatten();
        let visible = entries
            .flatten()
            .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
        let mut paths: Vec<_> = visible.map(|entry| entry.path()).collect();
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
    sender: mpsc::Sender<CaptainInput>,
) -> notify::Result<notify::RecommendedWatcher> {
    let mut watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
        if event.is_ok_and(|event| is_complete_change(&event)) {
            // If the channel is full, polling picks up the change.
            drop(sender.try_send(CaptainInput::InventoryChanged));
        }
    })?;

    for path in inventory::watched_paths(root, &Environment::current()) {
        if path.is_dir() {
            watcher.watch(&path, RecursiveMode::Recursive)?;
        } else if path.is_file()
            && let Some(directory) = path.parent()
        {
            watcher.watch(directory, RecursiveMode::NonRecursive)?;
        }
    }
    Ok(watcher)
}

/// Whether the event marks a finished change. An in-place write truncates the file first, and
/// reading it before it is closed would load a valid but empty inventory.
fn is_complete_change(event: &notify::Event) -> bool {
    match event.kind {
        EventKind::Access(access) => access == AccessKind::Close(AccessMode::Write),
        EventKind::Modify(ModifyKind::Data(_)) => false,
        // A new regular file is reported again when it is closed.
        EventKind::Create(_) => !event.paths.iter().all(|path| is_regular_file(path)),
        _ => true,
    }
}

fn is_regular_file(path: &Path) -> bool {
    path.symlink_metadata()
        .is_ok_and(|metadata| metadata.is_file())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn ansible_runs_only_after_a_change_or_the_refresh_interval() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("hosts");
        fs::write(&root, "s01\n").unwrap();
        let mut dynamic = inventory::read(&root).unwrap();
        dynamic.needs_ansible = true;
        let (mut loader, mut loads) = (InventoryLoader::default(), Vec::new());
        for second in 0..400 {
            if second == 303 {
                fs::create_dir(dir.path().join("group_vars")).unwrap();
                fs::write(dir.path().join("group_vars/all"), "a: b").unwrap();
            }
            let now = Timestamp::from_second(second).unwrap();
            loader.notify();
            if loader.take_due(&root, now) {
                loader.finish(Ok(dynamic.clone()), now);
                loads.push(second);
            }
        }
        assert_eq!(loads, [0, 300, 310]);
    }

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
