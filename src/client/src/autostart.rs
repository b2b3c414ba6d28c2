//! Starts a background captain when none is running, and keeps it alive while it is needed.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fmt::Display,
    fs::{self, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_state::store::{
    LEASE_TTL, Lease, Store, StoreError,
    location::{StoreLocation, file_mode_in},
    record::{self, cache_key},
};
use rustix::fs::OFlags;

use crate::{OpenStore, POLL_INTERVAL};

/// Time for a new captain to acquire the lease. Allows for 10,000 servers and a slow disk.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);

/// How often the lease is read while a new captain starts.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How many lines of its log an error quotes when the captain does not start.
const LOG_TAIL_LINES: usize = 3;

fn unexpired_lease(store: &dyn Store) -> Result<Option<Lease>, StoreError> {
    Ok(store.lease()?.filter(|lease| lease.age <= LEASE_TTL))
}

/// Returns whether a captain holds an unexpired lease.
pub fn has_captain(store: &dyn Store) -> Result<bool, StoreError> {
    Ok(unexpired_lease(store)?.is_some())
}

/// Returns an error if the active captain is on another host, which has all the observations.
pub fn require_observations(store: &dyn Store) -> Result<(), StoreError> {
    let Some(replicated) = store.replicated() else {
        return Ok(());
    };
    let Some(lease) = unexpired_lease(store)? else {
        return Ok(());
    };
    if replicated.has_observations()? {
        return Ok(());
    }

    let message = format!(
        "the state of servers and pools is unknown here; the active captain is {}",
        lease.holder
    );
    let error = Diagnostic::new(ErrorKind::Unavailable, message)
        .with_hint("pass that captain's address with `--api URL`, or run the command on its host");
    Err(StoreError::InvalidLocation(error))
}

/// Records that `reader` was active `at` a time, or removes its record if that is `None`.
///
/// A captain that was started automatically exits once it has no runs and no active readers.
pub fn write_reader_heartbeat(
    store: &dyn Store,
    reader: impl Display,
    at: Option<Timestamp>,
) -> Result<(), StoreError> {
    let key = format!("{}{reader}", cache_key::READERS);
    store.write_cache(&BTreeMap::from([(
        key,
        at.map(record::encode_reader_heartbeat),
    )]))
}

/// Runs `pooldeck captain --until-idle` as a detached process.
pub struct CaptainLauncher {
    store: Arc<dyn Store>,
    program: PathBuf,
    args: Vec<OsString>,
    log: PathBuf,
}

impl CaptainLauncher {
    /// Prepares the command line without starting anything.
    ///
    /// # Errors
    /// Fails for an in-memory store, which another process cannot open.
    pub fn new(opened: &OpenStore, inventory: PathBuf) -> Result<Self, Diagnostic> {
        let Some(file) = opened.location.file() else {
            return Err(Diagnostic::new(
                ErrorKind::InvalidInput,
                "an in-memory store cannot be shared with a captain",
            )
            .with_hint("use `--store sqlite:FILE`"));
        };
        let file = std::path::absolute(file).map_err(spawn_error)?;

        let mut args: Vec<OsString> = ["captain", "--until-idle", "--detached", "--inventory"]
            .map(Into::into)
            .into();
        args.push(inventory.into());
        if matches!(opened.location, StoreLocation::Explicit(_)) {
            args.extend([
                "--store".into(),
                format!("sqlite:{}", file.display()).into(),
            ]);
        }

        Ok(Self {
            store: Arc::clone(&opened.store),
            program: env::current_exe().map_err(spawn_error)?,
            args,
            log: file.with_file_name("captain.log"),
        })
    }

    /// Returns the file that receives the captain's output.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Starts a captain unless one is renewing the lease. May block until a stale lease expires.
    pub fn ensure_running(&self) -> Result<(), Diagnostic> {
        if self.lease_is_renewed()? {
            return Ok(());
        }
        self.await_lease(self.spawn()?)
    }

    /// Distinguishes a live captain from the unexpired lease of a killed one.
    fn lease_is_renewed(&self) -> Result<bool, StoreError> {
        let mut previous_age = None;
        let mut renewed = false;
        while let Some(lease) = unexpired_lease(self.store.as_ref())? {
            // Checked one poll later, because an idle captain renews just before it exits.
            if renewed {
                return Ok(true);
            }
            renewed = previous_age.is_some_and(|age| lease.age < age);
            previous_age = Some(lease.age);
            thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Starts the process. Follow with [`Self::await_lease`].
    pub fn spawn(&self) -> Result<Child, Diagnostic> {
        let log = self.open_log().map_err(spawn_error)?;
        Command::new(&self.program)
            .args(&self.args)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(spawn_error)?)
            .stderr(log)
            .spawn()
            .map_err(spawn_error)
    }

    /// Opens the log with the store's permissions, since other operators may share it.
    fn open_log(&self) -> io::Result<File> {
        let mode = file_mode_in(self.log.parent().unwrap_or(Path::new(".")))?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            // The captain reads the file to keep its newer half when it grows too large.
            .read(true)
            .mode(mode)
            // Another user of the store could plant a symlink to make root write elsewhere.
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&self.log)?;

        // The captain truncates the file, so a hard link is as dangerous as a symbolic one.
        let metadata = log.metadata()?;
        if metadata.is_file() && metadata.nlink() > 1 {
            return Err(io::Error::other("captain.log has another hard link"));
        }
        if !metadata.is_file() {
            return Err(io::Error::other("captain.log is not a regular file"));
        }

        // Override the umask. This fails unless we own the file, and then its owner has done it.
        _ = log.set_permissions(Permissions::from_mode(mode));
        Ok(log)
    }

    /// Waits until a captain holds the lease. Fails if `child` exits first or takes too long.
    pub fn await_lease(&self, mut child: Child) -> Result<(), Diagnostic> {
        let started = Instant::now();
        while !has_captain(self.store.as_ref())? {
            let exited = child.try_wait().map_err(spawn_error)?.is_some();
            if exited || started.elapsed() > STARTUP_TIMEOUT {
                return Err(Diagnostic::new(
                    ErrorKind::Unavailable,
                    "the captain did not acquire the lease",
                )
                .with_cause(log_tail(&self.log))
                .with_hint(format!("see {}", self.log.display())));
            }
            thread::sleep(STARTUP_POLL_INTERVAL);
        }
        Ok(())
    }
}

fn spawn_error(error: io::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Io, "failed to start a captain")
        .with_cause(error)
        .with_hint("start one with `pooldeck captain`")
}

fn log_tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let mut lines: Vec<&str> = text.lines().rev().take(LOG_TAIL_LINES).collect();
    if lines.is_empty() {
        return "no log output".to_owned();
    }
    lines.reverse();
    lines.join("; ")
}
