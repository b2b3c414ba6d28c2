//! Fetches a server's host key, without logging in, so that an operator can verify and trust it.

use std::{
    collections::BTreeMap,
    env, fmt, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use pooldeck_model::{ConnectErrorKind, Server, ServerName};

use super::{TransportError, connection, error, known_hosts};

/// A scan costs a connection, but a reinstall changes the key.
const SCAN_CACHE_TTL: Duration = Duration::from_mins(5);

/// An unverified host key presented by a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostKey {
    /// `SHA256:…`, as printed by `ssh-keygen -lf`.
    pub fingerprint: String,
    /// Key type, such as `ED25519`.
    pub kind: String,
    /// The `known_hosts` entry, under the name that ssh looks up.
    pub line: String,
    /// Whether `HashKnownHosts` is enabled.
    pub hash_names: bool,
    /// The `known_hosts` file that applies to this server.
    pub file: PathBuf,
}

impl HostKey {
    /// Adds the key to `known_hosts` unless it conflicts with an existing entry.
    ///
    /// # Errors
    /// If `ssh-keygen` cannot run or the file cannot be written.
    pub fn trust(&self) -> io::Result<known_hosts::KeyImport> {
        // Hashed names are salted, so use ssh-keygen to find existing entries.
        let mut existing = String::new();
        for name in known_hosts::names(&self.line) {
            let mut keygen = Command::new("ssh-keygen");
            keygen.args(["-F", name, "-f"]).arg(&self.file);
            existing.push_str(&output(&mut keygen)?.stdout);
        }

        match known_hosts::check_existing(&self.line, &existing) {
            Some(outcome) => Ok(outcome),
            None => known_hosts::add(&self.entry()?, &self.file),
        }
    }

    /// Returns the entry, hashed if `HashKnownHosts` is enabled.
    fn entry(&self) -> io::Result<String> {
        if !self.hash_names {
            return Ok(self.line.clone());
        }

        // ssh-keygen hashes a whole file in place, so give it one with only this entry.
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("hashed");
        std::fs::write(&file, &self.line)?;
        output(
            Command::new("ssh-keygen")
                .args(["-q", "-H", "-f"])
                .arg(&file),
        )?;
        std::fs::read_to_string(&file)
    }
}

/// Fetches the host key. Unlike `ssh-keyscan`, this honours the SSH configuration, including jump
/// hosts.
///
/// # Errors
/// If the server cannot be reached.
pub fn scan(server: &Server, config: Option<&Path>) -> Result<HostKey, TransportError> {
    connection::check_options(server, config)?;

    let dir = tempfile::tempdir().map_err(|error| scan_error(server, error))?;
    let scratch_file = dir.path().join("seen");
    let line = record_key(server, config, &scratch_file)?;

    let mut keygen = Command::new("ssh-keygen");
    let listing = output(keygen.args(["-l", "-f"]).arg(&scratch_file))
        .map_err(|error| scan_error(server, format!("ssh-keygen: {error}")))?
        .stdout;

    // `256 SHA256:… s01 (ED25519)`
    let first_line = listing.lines().next().unwrap_or_default();
    let fields: Vec<&str> = first_line.split_whitespace().collect();
    let [_, fingerprint, .., kind] = fields[..] else {
        let cause = format!("unexpected ssh-keygen output `{}`", listing.trim());
        return Err(scan_error(server, cause));
    };

    let settings = effective_config(server, config).map_err(|error| scan_error(server, error))?;
    Ok(HostKey {
        fingerprint: fingerprint.to_owned(),
        kind: kind.trim_matches(['(', ')']).to_owned(),
        line,
        hash_names: settings.lines().any(|line| line == "hashknownhosts yes"),
        file: configured_file(&settings).map_err(|error| scan_error(server, error))?,
    })
}

/// Connects with `scratch_file` as `known_hosts`, and returns the entry that ssh writes to it.
fn record_key(
    server: &Server,
    config: Option<&Path>,
    scratch_file: &Path,
) -> Result<String, TransportError> {
    let mut ssh = connection::client_command();
    // ssh records the key before authenticating. With no authentication method enabled, it never
    // logs in.
    for option in [
        "BatchMode=yes",
        "StrictHostKeyChecking=no",
        "GlobalKnownHostsFile=/dev/null",
        "PreferredAuthentications=none",
        "HashKnownHosts=no",
        "UpdateHostKeys=no",
        "ControlPath=none",
        "ConnectTimeout=5",
        "LogLevel=INFO",
    ] {
        ssh.args(["-o", option]);
    }
    ssh.arg("-o")
        .arg(format!("UserKnownHostsFile={}", scratch_file.display()));
    connection::destination(&mut ssh, &server.access, config).arg("true");

    // ssh is expected to fail, so only the file shows whether the scan has worked.
    let result = output(&mut ssh).map_err(|error| scan_error(server, format!("ssh: {error}")))?;
    let line = std::fs::read_to_string(scratch_file).unwrap_or_default();
    if !line.trim().is_empty() {
        return Ok(line);
    }

    let authenticated_before = false;
    let mut error = error::classify_connect(server, &result.stderr, authenticated_before);
    // The scan accepts any key from the server itself, so a jump host was rejected.
    if matches!(
        error.kind,
        ConnectErrorKind::HostKeyUnknown | ConnectErrorKind::HostKeyChanged
    ) {
        error.message = format!(
            "the host key of the bastion of {} is not trusted",
            server.name
        );
        error.hint = Some("connect to the bastion with `ssh` and verify its key".into());
    }
    Err(error)
}

fn scan_error(server: &Server, cause: impl fmt::Display) -> TransportError {
    error::transport_error(server, ConnectErrorKind::Unreachable, &cause.to_string())
}

/// Returns the `known_hosts` file that ssh uses for this server.
///
/// # Errors
/// If none is configured.
pub fn known_hosts_file(server: &Server, config: Option<&Path>) -> io::Result<PathBuf> {
    configured_file(&effective_config(server, config)?)
}

fn configured_file(settings: &str) -> io::Result<PathBuf> {
    let home = env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    known_hosts::first_file(settings, &home)
        .ok_or_else(|| io::Error::other("no UserKnownHostsFile is configured"))
}

/// Returns the output of `ssh -G` for this server.
fn effective_config(server: &Server, config: Option<&Path>) -> io::Result<String> {
    let mut ssh = connection::client_command();
    ssh.arg("-G");
    let result = output(connection::destination(&mut ssh, &server.access, config))?;
    if result.stdout.is_empty() {
        return Err(io::Error::other(result.stderr.trim().to_owned()));
    }
    Ok(result.stdout)
}

struct TextOutput {
    stdout: String,
    stderr: String,
}

/// Runs a short command and returns its output, whatever its exit code.
fn output(command: &mut Command) -> io::Result<TextOutput> {
    let result = command.stdin(Stdio::null()).output()?;
    Ok(TextOutput {
        stdout: String::from_utf8_lossy(&result.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&result.stderr).into_owned(),
    })
}

/// Cache of the keys presented by untrusted servers. For display only.
#[derive(Debug, Default)]
pub(super) struct UntrustedHostKeys(Mutex<BTreeMap<ServerName, CachedScan>>);

#[derive(Debug, Clone)]
struct CachedScan {
    at: Instant,
    /// `None` if the scan failed.
    key: Option<String>,
}

impl UntrustedHostKeys {
    /// Adds the server's key (`ED25519 SHA256:…`) to a `HostKeyUnknown` error.
    pub(super) async fn annotate(
        &self,
        server: &Server,
        config: Option<PathBuf>,
        mut error: TransportError,
    ) -> TransportError {
        if let Some(cached) = self.recent_scan(&server.name) {
            error.presented_key = cached.key;
            return error;
        }

        let target = server.clone();
        let task = tokio::task::spawn_blocking(move || scan(&target, config.as_deref()));
        let key = match task.await {
            Ok(Ok(key)) => Some(format!("{} {}", key.kind, key.fingerprint)),
            _ => None,
        };
        error.presented_key.clone_from(&key);

        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = Instant::now();
        cache.insert(server.name.clone(), CachedScan { at, key });
        error
    }

    fn recent_scan(&self, server: &ServerName) -> Option<CachedScan> {
        let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache
            .get(server)
            .filter(|scan| scan.at.elapsed() < SCAN_CACHE_TTL)
            .cloned()
    }

    pub(super) fn invalidate(&self, server: &ServerName) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.remove(server);
    }
}
