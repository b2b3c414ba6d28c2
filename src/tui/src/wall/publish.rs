//! Publishes the wall's view file from a background thread in the captain, and locates it for
//! readers.

use std::{
    fs,
    fs::{DirBuilder, File, Permissions},
    io,
    io::Read,
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_client::{StatusReader, usage_history};
use pooldeck_model::{shell, usage::UsageScope};
use pooldeck_state::store::{
    Store, StoreError,
    atomic_write::{self, WriteOptions},
    heartbeat::CaptainStatus,
    location::{self, DefaultLocations, StoreLocation},
};

use super::view::{WallCaptain, WallView};

const READ_INTERVAL: Duration = Duration::from_secs(2);
/// An unchanged view is rewritten as a heartbeat, a little faster than the 5 s that readers expect.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(4500);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Pause for this multiple of the read time, which limits the thread to 5% of a core.
const IDLE_FACTOR: u32 = 20;
/// Keeps the view well within the 30 s after which a wall marks a pool stale.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(10);
/// Every serialized view starts with its `format` field.
const VIEW_PREFIX: &[u8; 10] = b"{\"format\":";
const FILE_MODE: u32 = 0o640;

/// Destination and ownership of the view file.
#[derive(Debug, Clone)]
pub struct ViewFile {
    pub path: PathBuf,
    /// GID of the readers; `None` keeps the default group.
    pub group: Option<u32>,
    /// Title shown in the wall's header.
    pub title: Option<String>,
}

impl ViewFile {
    /// Atomically replaces the view file.
    ///
    /// # Errors
    /// `AlreadyExists` if the path holds something other than a view, or any I/O error.
    pub fn write(&self, view: &WallView) -> io::Result<()> {
        if !self.is_replaceable()? {
            let reason = "refusing to overwrite a file that is not a wall view";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
        }

        let options = WriteOptions {
            mode: FILE_MODE,
            group: self.group,
            overwrite: true,
            // No fsync: the file is rewritten within seconds.
            sync: false,
        };
        atomic_write::write(&self.path, serde_json::to_string(view)?.as_bytes(), options)
    }

    /// Returns whether the path is missing, empty or a view. A mistyped path could be the inventory
    /// or the store.
    fn is_replaceable(&self) -> io::Result<bool> {
        let metadata = match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            metadata => metadata?,
        };
        if !metadata.is_file() {
            return Ok(false);
        }

        let mut prefix = [0; VIEW_PREFIX.len()];
        Ok(match File::open(&self.path)?.read_exact(&mut prefix) {
            Ok(()) => prefix == *VIEW_PREFIX,
            Err(_) => metadata.len() == 0,
        })
    }
}

/// Keeps the publisher thread running until dropped.
#[derive(Debug)]
pub struct PublisherHandle {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for PublisherHandle {
    fn drop(&mut self) {
        // Dropping the sender wakes the thread and ends its loop.
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been logged.
            drop(thread.join());
        }
    }
}

/// Writes the first view, then starts the thread that keeps it current.
///
/// # Errors
/// If the first view cannot be written. Later failures are logged.
pub fn spawn(
    store: Arc<dyn Store>,
    target: ViewFile,
    now: fn() -> Timestamp,
) -> io::Result<PublisherHandle> {
    let mut publisher = Publisher {
        store,
        target,
        now,
        reader: StatusReader::default(),
        view: None,
        last_read: None,
        read_time: Duration::ZERO,
        last_write: None,
    };
    publisher.tick(Instant::now())?;

    let (stop, stopped) = channel::<()>();
    let thread = thread::Builder::new()
        .name("wall-view".to_owned())
        .spawn(move || {
            let mut was_ok = true;
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let result = publisher.tick(Instant::now());
                // Log only the first of a series of failures.
                if was_ok && let Err(error) = &result {
                    tracing::warn!("failed to write the wall view: {error}");
                }
                was_ok = result.is_ok();
            }
        })?;

    Ok(PublisherHandle {
        stop: Some(stop),
        thread: Some(thread),
    })
}

struct Publisher {
    store: Arc<dyn Store>,
    target: ViewFile,
    now: fn() -> Timestamp,
    reader: StatusReader,
    view: Option<WallView>,
    last_read: Option<Instant>,
    read_time: Duration,
    last_write: Option<Instant>,
}

impl Publisher {
    /// Reads the store if due, and writes the view if it changed or a heartbeat is due.
    fn tick(&mut self, now: Instant) -> io::Result<()> {
        let since = |at: Instant| now.saturating_duration_since(at);
        let heartbeat_due = self
            .last_write
            .is_none_or(|at| since(at) >= HEARTBEAT_INTERVAL);
        let pause = READ_INTERVAL.max((self.read_time * IDLE_FACTOR).min(MAX_READ_INTERVAL));

        let mut changed = false;
        if self.last_read.is_none_or(|at| since(at) >= pause) {
            let start = Instant::now();
            let view = self.read_view().map_err(io::Error::other)?;
            self.read_time = start.elapsed();
            self.last_read = Some(now);

            changed = self.view.take().is_none_or(|mut last| {
                // A newer heartbeat alone is not a change.
                last.at = view.at;
                last.captain.clone_from(&view.captain);
                last != view
            });
            self.view = Some(view);
        } else if heartbeat_due {
            self.refresh_heartbeat().map_err(io::Error::other)?;
        }

        if (changed || heartbeat_due)
            && let Some(view) = &self.view
        {
            self.target.write(view)?;
            self.last_write = Some(now);
        }
        Ok(())
    }

    fn read_view(&mut self) -> Result<WallView, StoreError> {
        let status = self.reader.read(&*self.store, self.now)?;
        let now = (self.now)();

        // An unreadable history shows as a gap, and must not hold back alerts.
        let history = |scope: &UsageScope| usage_history(&*self.store, scope).unwrap_or_default();
        Ok(WallView::new(
            &status,
            history,
            now,
            self.target.title.clone(),
        ))
    }

    /// Updates only the captain's heartbeat. Full reads of a large fleet are too infrequent for
    /// that.
    fn refresh_heartbeat(&mut self) -> Result<(), StoreError> {
        if let Some(view) = &mut self.view
            && let Some(captain) = CaptainStatus::read(&*self.store)?
        {
            view.at = (self.now)();
            view.captain = Some(WallCaptain::new(&captain));
        }
        Ok(())
    }
}

/// Default directory when a reader group is set, since that group cannot enter the store's
/// directory.
const SHARED_DIR: &str = "/run/pooldeck-wall";
const FILE_NAME: &str = "view.json";

/// Command-line settings for the view file.
#[derive(Debug, Clone, Default)]
pub struct PublishOptions {
    pub file: Option<PathBuf>,
    /// Name of the Unix group that may read the view.
    pub group: Option<String>,
    /// Title shown in the wall's header.
    pub title: Option<String>,
}

/// Starts publishing to the configured file, the shared directory or next to the store, in that
/// order.
///
/// Returns `None` if the default location is unusable, which must not stop the captain.
///
/// # Errors
/// If an explicitly configured file or group is unusable.
pub fn start(
    store: &Arc<dyn Store>,
    location: &StoreLocation,
    options: PublishOptions,
) -> Result<Option<PublisherHandle>, StoreError> {
    let explicit = options.file.is_some() || options.group.is_some();
    let group = options.group.as_deref().map(group_id).transpose()?;

    let file = match (options.file, group) {
        (Some(file), _) => Some(file),
        (None, Some(group)) => Some(shared_path(Path::new(SHARED_DIR), group)?),
        (None, None) => location.view_path(),
    };
    let Some(file) = file else {
        return Ok(None);
    };

    let target = ViewFile {
        path: file.clone(),
        group,
        title: options.title,
    };
    match spawn(Arc::clone(store), target, Timestamp::now) {
        Ok(handle) => Ok(Some(handle)),
        Err(error) if explicit => Err(StoreError::location(
            format!(
                "failed to write the wall view to `{}`: {error}",
                file.display()
            ),
            "pass `--view FILE` with a path in a directory that the captain can write",
        )),
        Err(error) => {
            tracing::warn!("not publishing the wall view: {error}");
            Ok(None)
        }
    }
}

/// Returns the paths where a captain may publish the view, most likely last. Does not open the
/// store.
///
/// # Errors
/// If the store location is invalid or in memory.
pub fn view_paths(file: Option<PathBuf>, store: Option<&str>) -> Result<Vec<PathBuf>, StoreError> {
    if let Some(file) = file {
        return Ok(vec![file]);
    }

    let location = StoreLocation::resolve_read_only(store, &DefaultLocations::detect()?)?;
    let next_to_store = location.view_path().ok_or_else(|| {
        StoreError::location("an in-memory store has no view", "pass `--view FILE`")
    })?;

    let mut paths = Vec::new();
    if store.is_none() || matches!(location, StoreLocation::Etcd(_)) {
        paths.push(Path::new(SHARED_DIR).join(FILE_NAME));
    }
    paths.push(next_to_store);
    Ok(paths)
}

fn group_id(group: &str) -> Result<u32, StoreError> {
    location::group_id(group).ok_or_else(|| {
        StoreError::location(
            format!("group `{group}` does not exist"),
            format!("create it with {}", shell!("groupadd --system {}", group)),
        )
    })
}

/// Returns the view path in `dir`, creating the directory for `group` if needed.
fn shared_path(dir: &Path, group: u32) -> Result<PathBuf, StoreError> {
    create_group_dir(dir, group).map_err(|error| {
        StoreError::location(
            format!("failed to create `{}`: {error}", dir.display()),
            "set `RuntimeDirectory=pooldeck-wall` in the captain's unit, or pass `--view FILE`",
        )
    })?;
    Ok(dir.join(FILE_NAME))
}

/// Creates a directory that `group` can read. An existing directory is left as it is.
fn create_group_dir(dir: &Path, group: u32) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }

    // The directory stays private until it belongs to the right group.
    DirBuilder::new().mode(0o700).create(dir)?;
    chown(dir, None, Some(group))?;
    fs::set_permissions(dir, Permissions::from_mode(0o750))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs, path::Path};

    use pooldeck_state::store::{
        Commit,
        memory::MemoryStore,
        record::{EmergencyStop, cache_key, key},
    };

    use super::*;

    fn clock() -> Timestamp {
        "2026-11-21T12:41:07Z".parse().unwrap()
    }

    fn stop_fleet(store: &MemoryStore, by: &str) {
        let stop = EmergencyStop {
            by: by.to_owned(),
            at: clock(),
            all: false,
        };
        let text = serde_json::to_string(&stop).unwrap();
        let mut commit = Commit::default();
        commit.writes.insert(key::STOP.to_owned(), Some(text));
        store.commit(&commit).unwrap();
    }

    fn captain(at: Timestamp) -> BTreeMap<String, Option<String>> {
        let text = format!(
            r#"{{"holder":"","host":"jump1","pid":1,"at":"{at}","until_idle":false,"forwarded_agent":false,"networks":[],"machine":null,"decisions":[],"store_free":null}}"#
        );
        BTreeMap::from([(cache_key::CAPTAIN.to_owned(), Some(text))])
    }

    #[test]
    fn view_is_written_every_2_to_5_seconds() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("view.json");
        let store = Arc::new(MemoryStore::new().unwrap());
        let mut publisher = Publisher {
            store: Arc::clone(&store) as Arc<dyn Store>,
            target: ViewFile {
                path: file.clone(),
                group: None,
                title: None,
            },
            now: clock,
            reader: StatusReader::default(),
            view: None,
            last_read: None,
            read_time: Duration::ZERO,
            last_write: None,
        };
        let start = Instant::now();
        let is_written_after = |publisher: &mut Publisher, millis: u64| {
            drop(fs::remove_file(&file));
            publisher
                .tick(start + Duration::from_millis(millis))
                .unwrap();
            file.exists()
        };
        assert!(is_written_after(&mut publisher, 0));
        stop_fleet(&store, "ops1@jump1");
        publisher.read_time = Duration::ZERO;
        assert!(!is_written_after(&mut publisher, 1900), "too early");
        assert!(is_written_after(&mut publisher, 2000), "something changed");
        publisher.read_time = Duration::ZERO;
        assert!(!is_written_after(&mut publisher, 4100), "nothing changed");
        publisher.read_time = Duration::ZERO;
        assert!(is_written_after(&mut publisher, 6500), "heartbeat is due");
        // When full reads are slow, the heartbeat is still refreshed between them.
        publisher.read_time = Duration::from_mins(1);
        store.write_cache(&captain(clock())).unwrap();
        assert!(is_written_after(&mut publisher, 11_000), "heartbeat is due");
        let heartbeat = publisher.view.unwrap().captain;
        assert_eq!(heartbeat.map(|captain| captain.at), Some(clock()));
    }

    #[test]
    fn unrelated_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hosts.yaml");
        let target = |file: &Path| ViewFile {
            path: file.to_owned(),
            group: None,
            title: None,
        };
        fs::write(&file, "all:\n  hosts:\n    s01:\n").unwrap();
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new().unwrap());
        let reason = spawn(Arc::clone(&store), target(&file), clock).unwrap_err();
        assert_eq!(reason.kind(), io::ErrorKind::AlreadyExists);
        assert!(fs::read_to_string(&file).unwrap().starts_with("all:"));
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(spawn(Arc::clone(&store), target(&link), clock).is_err());
        let view = dir.path().join("view.json");
        drop(spawn(Arc::clone(&store), target(&view), clock).unwrap());
        drop(spawn(store, target(&view), clock).unwrap());
    }

    #[test]
    fn shared_directory_is_restricted_to_the_group() {
        let dir = tempfile::tempdir().unwrap();
        let shared = dir.path().join("pooldeck-wall");
        let gid = rustix::process::getegid().as_raw();
        let file = shared_path(&shared, gid).unwrap();
        assert_eq!(file, shared.join("view.json"));
        let mode = fs::metadata(&shared).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o750);
        assert!(shared_path(&shared, gid).is_ok());
        let error = shared_path(&dir.path().join("not/there"), gid).unwrap_err();
        assert!(error.to_string().contains("`RuntimeDirectory="));
    }

    #[test]
    fn view_paths_follow_the_explicit_file_or_store() {
        let file = PathBuf::from("/somewhere/view.json");
        assert_eq!(view_paths(Some(file.clone()), None).unwrap(), [file]);
        let next_to_store = view_paths(None, Some("sqlite:/tmp/fleet.db")).unwrap();
        assert_eq!(next_to_store, [Path::new("/tmp/fleet.wall.json")]);
        assert!(view_paths(None, Some("memory:")).is_err());
    }
}
