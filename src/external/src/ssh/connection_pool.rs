//! Keeps SSH connections open, and limits concurrent logins and sessions.
//!
//! A server's connections are numbered. Only connection 0 is used, unless sshd refuses another
//! session on it (`MaxSessions`) or forbids port forwarding, so that a relay is needed.

use std::{
    collections::HashMap,
    env, fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    pin::pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use pooldeck_model::{ConnectErrorKind, Server, ServerName, SshAccess};
use tempfile::TempDir;
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::{
    TransportError,
    connection::{MAX_PROXIED_LOGINS, SshConnection, uses_proxy},
    error,
    sampler::Sampler,
};

/// Per server. With `MaxSessions 1`, each step, probe and API watch needs its own connection.
pub(super) const MAX_CONNECTIONS: usize = 16;

/// Per connection, in addition to the sampler. sshd's `MaxSessions` defaults to 10.
const MAX_SESSIONS: usize = 8;

/// Maximum concurrent SSH logins. Each takes 50 to 400 ms of CPU time on the client.
const MAX_LOGINS: usize = 64;

/// Time allowed for the login to a jump host. Short enough for 60 queued probes to start within
/// their 15 s timeout.
const PROXY_LOGIN_TIME: Duration = Duration::from_millis(1500);

/// Each idle connection uses 1.3 MiB. Logging in for each of 50 probes per second would use more
/// than two CPUs.
const MAX_IDLE_CONNECTIONS: usize = 512;

/// A socket path must be under 108 bytes, and ssh adds a 17-byte suffix while creating it.
const MAX_DIR_PATH_BYTES: usize = 61;

/// Room in that path for the directory's own name, `pooldeck-UID-PID-RANDOM`.
const DIR_NAME_BYTES: usize = 32;

/// 2⁶⁴ divided by the golden ratio (Knuth, The Art of Computer Programming 3, 6.4).
const FIBONACCI_HASH_FACTOR: u64 = 0x9E37_79B9_7F4A_7C15;

/// All SSH connections of this process.
#[derive(Debug)]
pub(super) struct ConnectionPool {
    config: Option<PathBuf>,
    control: ControlDir,
    /// Keyed by server and connection number.
    by_server: Mutex<HashMap<(ServerName, usize), Arc<HostConnection>>>,
    /// The latest connection settings, which override those passed by callers.
    current_access: Mutex<HashMap<ServerName, SshAccess>>,
    logins: Semaphore,
    /// Limits logins through jump hosts.
    proxied_logins: Semaphore,
    /// Counts the requests for a connection.
    use_counter: AtomicU64,
}

/// The state of one numbered connection to a server, which outlasts reconnects.
#[derive(Debug)]
struct HostConnection {
    access: SshAccess,
    sessions: Arc<Semaphore>,
    connection: tokio::sync::Mutex<Option<Arc<SshConnection>>>,
    last_failure: Mutex<Option<(Instant, TransportError)>>,
    authenticated_before: AtomicBool,
    is_proxied: OnceCell<bool>,
    /// The pool's `use_counter` at the last request. Its hash decides the order of eviction.
    last_used: AtomicU64,
}

/// Permission to run one command on a connection.
#[derive(Debug)]
pub(super) struct SessionPermit {
    pub(super) connection: Arc<SshConnection>,
    /// The server with the settings that the connection uses.
    pub(super) server: Arc<Server>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionPool {
    /// Creates an empty pool. `config` is passed to `ssh -F`.
    ///
    /// # Errors
    /// If the control socket directory cannot be created.
    pub(super) fn new(config: Option<PathBuf>) -> io::Result<Self> {
        Ok(Self {
            config,
            control: ControlDir::new()?,
            by_server: Mutex::default(),
            current_access: Mutex::default(),
            logins: Semaphore::new(MAX_LOGINS),
            proxied_logins: Semaphore::new(MAX_PROXIED_LOGINS),
            use_counter: AtomicU64::new(0),
        })
    }

    /// Uses the server's current connection settings for all later calls.
    pub(super) fn update_access(&self, server: &Server) {
        let mut current_access = self
            .current_access
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        current_access.insert(server.name.clone(), server.effective_access());
    }

    fn with_current_access(&self, server: &Server) -> Server {
        let current_access = self
            .current_access
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let access = current_access.get(&server.name).cloned();
        Server {
            access: access.unwrap_or_else(|| server.effective_access()),
            ..server.clone()
        }
    }

    /// Returns the first connection from `index` on which a session is free, or else the last.
    pub(super) fn first_free(&self, server: &Server, index: usize) -> usize {
        let server = &self.with_current_access(server);
        let is_free = |index: &usize| self.host(server, *index).sessions.available_permits() > 0;
        (index..MAX_CONNECTIONS)
            .find(is_free)
            .unwrap_or(MAX_CONNECTIONS - 1)
    }

    /// Waits for a free session, connecting first if necessary.
    pub(super) async fn acquire(
        &self,
        server: &Server,
        index: usize,
    ) -> Result<SessionPermit, TransportError> {
        let server = &Arc::new(self.with_current_access(server));
        let host = self.host(server, index);

        let permit = Arc::clone(&host.sessions)
            .acquire_owned()
            .await
            .map_err(|_| shutting_down(server))?;
        let connection = self.get_or_connect(&host, server).await?;

        Ok(SessionPermit {
            connection,
            server: Arc::clone(server),
            _permit: permit,
        })
    }

    /// Returns the connection without taking a session. Port forwards do not count against
    /// `MaxSessions`.
    pub(super) async fn connection(
        &self,
        server: &Server,
    ) -> Result<Arc<SshConnection>, TransportError> {
        let server = &self.with_current_access(server);
        self.get_or_connect(&self.host(server, 0), server).await
    }

    /// Takes the server's sampler from its connection, unless the connection settings have changed.
    pub(super) async fn take_sampler(
        &self,
        server: &Server,
    ) -> Option<(Arc<SshConnection>, Sampler)> {
        let access = self.with_current_access(server).access;
        for index in 0..MAX_CONNECTIONS {
            let host = self.locked().get(&(server.name.clone(), index)).cloned();
            if let Some(host) = host
                && host.access == access
                && let Some(connection) = host.connection.lock().await.clone()
                && let Some(sampler) = connection.replace_sampler(None)
            {
                return Some((connection, sampler));
            }
        }
        None
    }

    /// Closes the server's connection and clears its last error.
    pub(super) fn reset(&self, server: &ServerName) {
        self.locked().retain(|(name, _), _| name != server);
    }

    /// Drops a dead connection unless it has already been replaced.
    pub(super) async fn close(&self, server: &Server, index: usize, dead: &Arc<SshConnection>) {
        let host = self.host(&self.with_current_access(server), index);
        let mut slot = host.connection.lock().await;
        if slot
            .as_ref()
            .is_some_and(|connection| Arc::ptr_eq(connection, dead))
        {
            *slot = None;
        }
    }

    /// Returns the host's connection, logging in first if it has none that is alive.
    async fn get_or_connect(
        &self,
        host: &HostConnection,
        server: &Server,
    ) -> Result<Arc<SshConnection>, TransportError> {
        let requested_at = Instant::now();
        host.last_used.store(
            self.use_counter.fetch_add(1, Ordering::Relaxed),
            Ordering::Relaxed,
        );

        // The lock is held during the login, so concurrent callers share one attempt and its
        // result.
        let mut slot = host.connection.lock().await;
        if let Some(connection) = slot.as_ref()
            && connection.is_alive()
        {
            return Ok(Arc::clone(connection));
        }

        *slot = None;
        host.check_last_failure(requested_at)?;

        // Queue for the jump host first, so that waiting for it does not use up a login permit.
        let config = self.config.as_deref();
        let is_proxied = *host
            .is_proxied
            .get_or_init(|| uses_proxy(&server.access, config))
            .await;
        let proxy_permit = if is_proxied {
            let permit = self.proxied_logins.acquire().await;
            Some(permit.map_err(|_| shutting_down(server))?)
        } else {
            None
        };
        let _login_permit = self
            .logins
            .acquire()
            .await
            .map_err(|_| shutting_down(server))?;

        let authenticated_before = host.authenticated_before.load(Ordering::Relaxed);
        let socket = self.control.socket();
        let mut login = pin!(SshConnection::connect(
            server,
            config,
            socket,
            authenticated_before
        ));
        let result = if let Ok(result) = timeout(PROXY_LOGIN_TIME, &mut login).await {
            result
        } else {
            // The jump host login should be done. Release the permit so that an offline target does
            // not block others.
            drop(proxy_permit);
            login.await
        };

        match result {
            Ok(connection) => {
                host.authenticated_before.store(true, Ordering::Relaxed);
                let connection = Arc::new(connection);
                *slot = Some(Arc::clone(&connection));
                self.evict_idle();
                Ok(connection)
            }
            Err(error) => {
                *host.last_failure() = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    /// Returns the state of connection `index`. It starts afresh if the server's settings have
    /// changed.
    fn host(&self, server: &Server, index: usize) -> Arc<HostConnection> {
        let mut hosts = self.locked();
        let key = (server.name.clone(), index);
        if let Some(host) = hosts.get(&key)
            && host.access == server.access
        {
            return Arc::clone(host);
        }

        let host = Arc::new(HostConnection {
            access: server.access.clone(),
            sessions: Arc::new(Semaphore::new(MAX_SESSIONS)),
            connection: tokio::sync::Mutex::default(),
            last_failure: Mutex::default(),
            authenticated_before: AtomicBool::new(false),
            is_proxied: OnceCell::new(),
            last_used: AtomicU64::new(0),
        });
        hosts.insert(key, Arc::clone(&host));
        host
    }

    /// Closes idle connections above the limit, chosen pseudo-randomly. Probes are round-robin, so
    /// LRU would always evict the one needed next.
    fn evict_idle(&self) {
        let hosts = self.locked();
        let mut open = Vec::new();
        for host in hosts.values() {
            let last_used = host.last_used.load(Ordering::Relaxed);
            // A locked slot is in use. That includes the caller's own.
            if let Ok(slot) = host.connection.try_lock()
                && slot.is_some()
            {
                open.push((last_used, slot));
            }
        }

        let surplus = open.len().saturating_sub(MAX_IDLE_CONNECTIONS);
        open.sort_by_key(|(last_used, _)| last_used.wrapping_mul(FIBONACCI_HASH_FACTOR));

        // Commands and port forwards hold a reference to their connection.
        let idle = open.iter_mut().filter(|(_, slot)| {
            slot.as_ref()
                .is_some_and(|connection| Arc::strong_count(connection) == 1)
        });
        for (_, slot) in idle.take(surplus) {
            **slot = None;
        }
    }

    fn locked(
        &self,
    ) -> std::sync::MutexGuard<'_, HashMap<(ServerName, usize), Arc<HostConnection>>> {
        self.by_server
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl HostConnection {
    fn last_failure(&self) -> std::sync::MutexGuard<'_, Option<(Instant, TransportError)>> {
        self.last_failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the last error if the host key changed, or if a login failed while this caller was
    /// waiting.
    fn check_last_failure(&self, requested_at: Instant) -> Result<(), TransportError> {
        match self.last_failure().as_ref() {
            Some((_, error)) if error.kind == ConnectErrorKind::HostKeyChanged => {
                Err(error.clone())
            }
            Some((at, error)) if *at > requested_at => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

fn shutting_down(server: &Server) -> TransportError {
    error::transport_error(server, ConnectErrorKind::Disconnected, "shutting down")
}

/// Private directory for control sockets, removed on drop.
#[derive(Debug)]
pub(super) struct ControlDir {
    dir: TempDir,
    next: AtomicU64,
}

impl ControlDir {
    /// Creates the directory with mode 0700 in `$XDG_RUNTIME_DIR`, or in `/tmp` if that is unset or
    /// too long.
    pub(super) fn new() -> io::Result<Self> {
        let runtime = env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let base = runtime
            .filter(|path| {
                path.is_dir() && path.as_os_str().len() + DIR_NAME_BYTES < MAX_DIR_PATH_BYTES
            })
            .unwrap_or_else(|| PathBuf::from("/tmp"));

        remove_stale_dirs(&base);
        let dir = tempfile::Builder::new()
            .prefix(&format!("{}{}-", dir_prefix(), std::process::id()))
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir_in(base)?;
        Ok(Self {
            dir,
            next: AtomicU64::new(0),
        })
    }

    /// Returns an unused socket path.
    pub(super) fn socket(&self) -> PathBuf {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.dir.path().join(number.to_string())
    }
}

fn dir_prefix() -> String {
    format!("pooldeck-{}-", own_uid())
}

fn own_uid() -> u32 {
    fs::metadata("/proc/self").map_or(0, |metadata| metadata.uid())
}

/// Removes this user's socket directories whose process no longer exists.
fn remove_stale_dirs(base: &Path) {
    let prefix = dir_prefix();
    for entry in fs::read_dir(base).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name
            .to_str()
            .and_then(|name| name.strip_prefix(&prefix)?.split('-').next())
            .filter(|pid| !pid.is_empty() && pid.bytes().all(|c| c.is_ascii_digit()));
        let dead = pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists());
        let owned = entry
            .metadata()
            .is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == own_uid());

        if dead && owned {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_directories_of_dead_processes() {
        let base = tempfile::tempdir().unwrap();
        let dead = base.path().join(format!("{}4194399-abc", dir_prefix()));
        let alive = base.path().join(format!("{}1-abc", dir_prefix()));
        let foreign = base.path().join("other-4194399-abc");
        for dir in [&dead, &alive, &foreign] {
            fs::create_dir(dir).unwrap();
        }
        remove_stale_dirs(base.path());
        assert!(!dead.exists() && alive.exists() && foreign.exists());
    }

    #[test]
    fn control_directory_is_private_and_short() {
        let control = ControlDir::new().unwrap();
        let path = control.dir.path();
        assert_eq!(fs::metadata(path).unwrap().mode() & 0o777, 0o700);
        assert!(
            path.as_os_str().len() <= MAX_DIR_PATH_BYTES,
            "{}",
            path.display()
        );
        assert_ne!(control.socket(), control.socket());
    }
}
