//! One SSH connection: an OpenSSH control master process and its socket.
//!
//! It never prompts, and ignores commands and port forwards in the user's SSH configuration.

use std::{
    path::{Path, PathBuf},
    process::{Output, Stdio},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openssh::Session;
use pooldeck_model::{ConnectErrorKind, Diagnostic, ErrorKind, Server, SshAccess, SshOption};
use tokio::{
    io::{AsyncRead, BufReader},
    net::UnixStream,
    process::{Child, Command},
    sync::OnceCell,
    time::{sleep, timeout},
};

use super::{TransportError, error, pinned_keys, sampler::Sampler, spawn};

/// Covers authentication too. `ConnectTimeout` only covers the TCP connection and banner.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Disables the forwarding of the agent, X11, Kerberos tickets and ports, whatever the user's
/// configuration says. A pool's users are root on its servers, and could use any of them.
const NO_FORWARDING: [&str; 5] = ["-a", "-x", "-k", "-o", "ClearAllForwardings=yes"];

/// Options that override the user's configuration. `UpdateHostKeys` would let 64 processes rewrite
/// `known_hosts` at once.
const OPTIONS: [&str; 10] = [
    "StrictHostKeyChecking=yes",
    "UpdateHostKeys=no",
    "ControlPersist=no",
    "ConnectTimeout=5",
    "ConnectionAttempts=1",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=3",
    "PermitLocalCommand=no",
    "RemoteCommand=none",
    "VisualHostKey=no",
];

/// Additional options of a control master. `DEBUG1` makes ssh log the host key.
const MASTER_OPTIONS: [&str; 2] = ["BatchMode=yes", "LogLevel=DEBUG1"];

/// Keeps ssh a child process regardless of the user's configuration.
const NO_FORK: &str = "ForkAfterAuthentication=no";

/// The option was added in OpenSSH 8.7 (release notes). Older clients exit on unknown options.
const NO_FORK_MIN_VERSION: (u32, u32) = (8, 7);

/// sshd starts dropping connections at ten concurrent logins (`MaxStartups 10:30:100`).
pub(super) const MAX_PROXIED_LOGINS: usize = 8;

/// Timeout for an ssh command that only prints its version or configuration.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated connection. Dropping it kills the ssh process.
#[derive(Debug)]
pub(super) struct SshConnection {
    pub(super) session: Arc<Session>,
    /// Host key fingerprint (`SHA256:…`).
    pub(super) host_key: Option<String>,
    /// Kept here between samples, so that it ends with the connection.
    sampler: Mutex<Option<Sampler>>,
    log: Arc<StderrLog>,
    socket: PathBuf,
    _process: Child,
}

impl SshConnection {
    /// Connects and authenticates.
    ///
    /// # Errors
    /// Classified from ssh's stderr. With `authenticated_before`, a rejected login is
    /// `CredentialsLost`.
    pub(super) async fn connect(
        server: &Server,
        config: Option<&Path>,
        socket: PathBuf,
        authenticated_before: bool,
    ) -> Result<Self, TransportError> {
        check_options(server, config)?;

        let extra_option = no_fork_option().await;
        let command = master_command(&server.access, config, &socket, extra_option);
        let mut process = spawn::spawn(command).await.map_err(|error| {
            let cause = format!("ssh: {error}");
            error::transport_error(server, ConnectErrorKind::Unreachable, &cause)
        })?;

        let log = Arc::new(StderrLog::default());
        let reader = process
            .stderr
            .take()
            .map(|stderr| tokio::spawn(capture_stderr(stderr, Arc::clone(&log))));

        match timeout(LOGIN_TIMEOUT, wait_for_login(&mut process, &socket)).await {
            Ok(Login::Authenticated) => {}
            Ok(Login::Exited) => {
                // The reason is in stderr, so let the reader finish. A `ProxyJump` child may keep
                // stderr open, so bound the wait.
                if let Some(reader) = reader {
                    drop(timeout(Duration::from_secs(1), reader).await);
                }
                return Err(error::classify_connect(
                    server,
                    &log.text(),
                    authenticated_before,
                ));
            }
            Err(_) => {
                let line = format!("login timed out after {}s", LOGIN_TIMEOUT.as_secs());
                return Err(error::transport_error(
                    server,
                    ConnectErrorKind::Unreachable,
                    &line,
                ));
            }
        }

        Ok(Self {
            session: Arc::new(Session::resume_mux(socket.clone().into_boxed_path(), None)),
            host_key: log.host_key(),
            sampler: Mutex::default(),
            log,
            socket,
            _process: process,
        })
    }

    /// Stores `sampler` and returns the previous one.
    pub(super) fn replace_sampler(&self, sampler: Option<Sampler>) -> Option<Sampler> {
        let mut slot = self.sampler.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut slot, sampler)
    }

    /// Returns whether the ssh process is still running.
    pub(super) fn is_alive(&self) -> bool {
        !self.log.closed.load(Ordering::Acquire)
    }

    /// Returns whether the control socket responds. This does not contact the server.
    pub(super) async fn is_responsive(&self) -> bool {
        let check = timeout(Duration::from_secs(2), self.session.check());
        self.is_alive() && check.await.is_ok_and(|result| result.is_ok())
    }

    /// Returns the last line that ssh has logged, apart from its debug output.
    pub(super) fn last_error(&self) -> String {
        let stderr = self.log.text();
        stderr
            .lines()
            .last()
            .unwrap_or("connection closed")
            .to_owned()
    }
}

impl Drop for SshConnection {
    fn drop(&mut self) {
        // ssh does not remove its socket when killed.
        drop(std::fs::remove_file(&self.socket));
    }
}

/// Returns `ssh` with all forwarding disabled. Every ssh command starts from this.
pub fn client_command() -> std::process::Command {
    let mut command = std::process::Command::new("ssh");
    command.args(NO_FORWARDING);
    command
}

/// Returns [`client_command`] with strict host key checking and no terminal.
fn base_command() -> std::process::Command {
    let mut command = client_command();
    command.arg("-T");
    for option in OPTIONS {
        command.args(["-o", option]);
    }
    command
}

/// Returns an `ssh` command that runs the shell command `remote` on its own connection.
///
/// For commands that stream secrets to the operator without passing through the captain. Unlike the
/// captain's connections, it may prompt for a passphrase.
pub fn operator_command(access: &SshAccess, remote: &str) -> std::process::Command {
    let mut command = base_command();
    let config = super::openssh::SshOptions::from_env().config;
    destination(&mut command, access, config.as_deref()).arg(remote);
    command
}

/// Returns an `ssh` command for the operator's own session.
///
/// Apart from the host key check and the timeouts, the operator's configuration applies. Nothing is
/// forwarded.
///
/// # Errors
/// If the server's options, such as its bastion, are not available.
pub fn interactive_command(access: &SshAccess) -> Result<std::process::Command, Diagnostic> {
    let config = super::openssh::SshOptions::from_env().config;
    option_arguments(access, config.as_deref())?;

    let mut command = client_command();
    for option in [
        "StrictHostKeyChecking=yes",
        "ConnectTimeout=10",
        "ServerAliveInterval=15",
        "ServerAliveCountMax=3",
    ] {
        command.args(["-o", option]);
    }

    destination(&mut command, access, config.as_deref());
    Ok(command)
}

/// Returns the command for a control master that listens on `socket` and runs nothing remotely.
fn master_command(
    access: &SshAccess,
    config: Option<&Path>,
    socket: &Path,
    extra_option: Option<&str>,
) -> Command {
    let mut command = Command::from(base_command());
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .args(["-M", "-N", "-S"])
        .arg(socket);

    for option in MASTER_OPTIONS.into_iter().chain(extra_option) {
        command.args(["-o", option]);
    }
    destination(command.as_std_mut(), access, config);
    command
}

/// Fails with the reason if [`destination`] cannot apply the server's options.
pub(super) fn check_options(server: &Server, config: Option<&Path>) -> Result<(), TransportError> {
    option_arguments(&server.access, config)
        .map(drop)
        .map_err(|error| TransportError::new(ConnectErrorKind::InvalidResponse, error))
}

/// Returns the options that pin the host key, followed by those from the inventory.
fn option_arguments(access: &SshAccess, config: Option<&Path>) -> Result<Vec<String>, Diagnostic> {
    let mut arguments = Vec::new();
    if let Some(key) = &access.host_key {
        let options = pinned_keys::options(key).map_err(|error| {
            Diagnostic::new(ErrorKind::Io, "cannot pass the host key to ssh").with_cause(error)
        })?;
        for option in options {
            arguments.extend(["-o".to_owned(), option]);
        }
    }

    // ssh uses the first value of an option, so the inventory cannot override the pinned key.
    arguments.extend(access.option_arguments(config)?);
    Ok(arguments)
}

/// Appends the options, configuration file, port, user, key and host to an ssh command line.
pub(super) fn destination<'a>(
    command: &'a mut std::process::Command,
    access: &SshAccess,
    config: Option<&Path>,
) -> &'a mut std::process::Command {
    // ssh uses the first value of an option, so these cannot override the caller's.
    match option_arguments(access, config) {
        Ok(arguments) => command.args(arguments),
        // Make ssh fail. Without its bastion, the address may belong to another machine.
        Err(_) => command.args(["-o", "ProxyCommand=false"]),
    };

    if let Some(dir) = access.options.iter().find_map(SshOption::working_dir)
        && dir.is_dir()
    {
        command.current_dir(dir);
    }

    if let Some(config) = config {
        // A relative path would be resolved against the working directory set above.
        command
            .arg("-F")
            .arg(config.canonicalize().as_deref().unwrap_or(config));
    }
    if let Some(port) = access.port {
        command.arg("-p").arg(port.to_string());
    }
    if let Some(user) = &access.user {
        command.arg("-l").arg(user);
    }
    if let Some(key) = &access.key_file {
        command.arg("-i").arg(key);
    }

    // `--` keeps the host from being parsed as an option.
    command.arg("--").arg(&access.host)
}

/// How a login attempt has ended.
enum Login {
    Authenticated,
    Exited,
}

/// Waits until ssh exits or creates the control socket, which it does after authenticating.
async fn wait_for_login(process: &mut Child, socket: &Path) -> Login {
    loop {
        if UnixStream::connect(socket).await.is_ok() {
            return Login::Authenticated;
        }
        tokio::select! {
            _ = process.wait() => return Login::Exited,
            () = sleep(Duration::from_millis(5)) => {}
        }
    }
}

/// Captured stderr of a control master.
#[derive(Debug, Default)]
struct StderrLog {
    state: Mutex<LogState>,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct LogState {
    /// The most recent lines, without debug output.
    lines: Vec<String>,
    /// The fingerprint of the last host key that ssh has logged.
    host_key: Option<String>,
}

impl StderrLog {
    /// Fits the 13-line host key warning plus output from two jump hosts.
    const MAX_LINES: usize = 40;
    const MAX_LINE_CHARS: usize = 400;
    /// Starts of the lines that ssh logs at its exit, after the reason (clientloop.c in OpenSSH).
    const STATISTICS: [&str; 2] = ["Transferred: sent ", "Bytes per second: "];

    fn push(&self, line: &str) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(debug) = line.strip_prefix("debug1: ") {
            if let Some(key) = debug.strip_prefix("Server host key: ") {
                state.host_key = key.split_whitespace().nth(1).map(str::to_owned);
            }
            return;
        }

        // The last line is shown as the cause of a lost connection.
        if Self::STATISTICS.iter().any(|start| line.starts_with(start)) {
            return;
        }

        if state.lines.len() == Self::MAX_LINES {
            state.lines.remove(0);
        }
        state
            .lines
            .push(line.chars().take(Self::MAX_LINE_CHARS).collect());
    }

    fn text(&self) -> String {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.lines.join("\n")
    }

    fn host_key(&self) -> Option<String> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.host_key.clone()
    }
}

/// Drains stderr so that ssh never blocks on it. EOF means the connection has closed.
async fn capture_stderr(stderr: impl AsyncRead + Unpin, log: Arc<StderrLog>) {
    let mut stderr = BufReader::new(stderr);
    let mut line = Vec::new();
    // A server can send a login banner of any length, which ssh copies here.
    while super::remote_command::bounded_line(&mut stderr, &mut line).await {
        log.push(String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }

    log.closed.store(true, Ordering::Release);
}

/// Returns [`NO_FORK`] if the installed client supports it. The result is cached.
pub(super) async fn no_fork_option() -> Option<&'static str> {
    static SUPPORTED: OnceCell<bool> = OnceCell::const_new();

    let is_supported = SUPPORTED.get_or_init(supports_no_fork).await;
    is_supported.then_some(NO_FORK)
}

async fn supports_no_fork() -> bool {
    let mut command = Command::from(client_command());
    command.arg("-V");
    let Some(output) = query_client(command).await else {
        return false;
    };

    parse_version(&String::from_utf8_lossy(&output.stderr))
        .is_some_and(|version| version >= NO_FORK_MIN_VERSION)
}

/// Extracts `(9, 2)` from `OpenSSH_9.2p1 Debian-2+deb12u3, OpenSSL …`.
fn parse_version(output: &str) -> Option<(u32, u32)> {
    let (major, rest) = output.strip_prefix("OpenSSH_")?.split_once('.')?;
    let minor = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Returns whether `ProxyJump` or `ProxyCommand` applies to this server. Runs `ssh -G`, which takes
/// a few milliseconds.
pub(super) async fn uses_proxy(access: &SshAccess, config: Option<&Path>) -> bool {
    let mut command = Command::from(client_command());
    command.arg("-G");
    destination(command.as_std_mut(), access, config);
    let output = query_client(command).await;
    output.is_some_and(|output| has_proxy_option(&String::from_utf8_lossy(&output.stdout)))
}

/// Runs a local ssh query. It needs a timeout because `Match exec` and DNS lookups can hang.
async fn query_client(mut command: Command) -> Option<Output> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    timeout(QUERY_TIMEOUT, command.output()).await.ok()?.ok()
}

fn has_proxy_option(output: &str) -> bool {
    let mut lines = output.lines().filter_map(|line| line.split_once(' '));
    lines.any(|(key, value)| ["proxyjump", "proxycommand"].contains(&key) && value != "none")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssh::fixture;

    fn arguments(access: &SshAccess, config: Option<&Path>) -> Vec<String> {
        let command = master_command(access, config, Path::new("/run/c/1"), None);
        let args = command.as_std().get_args();
        args.map(|arg| arg.to_string_lossy().into_owned()).collect()
    }

    #[test]
    fn unset_values_defer_to_ssh_config() {
        let args = arguments(&fixture::server("s01").access, None);
        for option in ["-p", "-l", "-i", "-F"] {
            assert!(!args.iter().any(|arg| arg == option), "{args:?}");
        }
        assert!(args.contains(&"StrictHostKeyChecking=yes".to_owned()));
        assert_eq!(args[args.len() - 2..], ["--", "s01"]);
    }

    #[test]
    fn shell_checks_the_host_key_and_forwards_nothing() {
        let command = interactive_command(&fixture::server("s01").access).unwrap();
        for argument in [
            "-a",
            "-x",
            "-k",
            "ClearAllForwardings=yes",
            "StrictHostKeyChecking=yes",
        ] {
            assert!(
                command.get_args().any(|given| given == argument),
                "{argument}"
            );
        }
    }

    #[test]
    fn inventory_overrides_ssh_config() {
        let mut access = fixture::server("s01").access;
        access.port = Some(2222);
        access.user = Some("ops".to_owned());
        access.key_file = Some("/keys/a b".into());
        let args = arguments(&access, Some(Path::new("/etc/pd.conf"))).join("|");
        for expected in ["-p|2222", "-l|ops", "-i|/keys/a b", "-F|/etc/pd.conf"] {
            assert!(args.contains(expected), "{args}");
        }
    }

    #[test]
    fn log_extracts_host_key_and_drops_debug_lines() {
        let log = StderrLog::default();
        for line in [
            "debug1: Server host key: ssh-ed25519 SHA256:abc",
            "debug1: x",
            "Banner",
        ] {
            log.push(line);
        }
        assert_eq!(log.host_key().as_deref(), Some("SHA256:abc"));
        assert_eq!(log.text(), "Banner");
    }

    #[test]
    fn no_fork_option_requires_openssh_8_7() {
        assert!(
            parse_version("OpenSSH_8.0p1, OpenSSL 1.1.1k")
                .is_some_and(|version| version < NO_FORK_MIN_VERSION)
        );
        assert!(
            parse_version("OpenSSH_9.2p1 Debian-2+deb12u3")
                .is_some_and(|version| version >= NO_FORK_MIN_VERSION)
        );
        assert!(
            parse_version("OpenSSH_10.0p2").is_some_and(|version| version >= NO_FORK_MIN_VERSION)
        );
    }

    #[test]
    fn detects_proxy_jump_and_proxy_command() {
        assert!(has_proxy_option("user ops\nproxyjump bastion\nport 22"));
        assert!(has_proxy_option("proxycommand nc %h %p"));
        assert!(!has_proxy_option("user ops\nproxyjump none\nport 22"));
    }

    #[tokio::test]
    async fn endless_banner_is_not_buffered() {
        use tokio::io::AsyncReadExt;

        let mut banner = BufReader::new(tokio::io::repeat(b'x').take(21 << 20));
        let mut line = Vec::new();
        while crate::ssh::remote_command::bounded_line(&mut banner, &mut line).await {
            assert!(line.capacity() < 1 << 20);
            line.clear();
        }
    }

    #[test]
    fn transfer_statistics_do_not_hide_why_a_connection_closed() {
        let log = StderrLog::default();
        let reason = "Connection to 10.0.0.9 closed by remote host.";
        for line in [
            reason,
            "Transferred: sent 6201804, received 152668 bytes, in 703.5 seconds",
            "Bytes per second: sent 8815.2, received 217.0",
            "debug1: Exit status -1",
        ] {
            log.push(line);
        }

        assert_eq!(log.text(), reason);
    }
}
