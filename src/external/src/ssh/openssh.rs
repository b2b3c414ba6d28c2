//! The [`Transport`] implementation that uses the system's OpenSSH client.

use std::{env, ffi::OsString, io, path::PathBuf, time::Duration};

use async_trait::async_trait;
use pooldeck_model::{
    BootId, ConnectErrorKind, Script, ScriptVerb, Server, ServerName,
    script::{exit, script_output},
};
use pooldeck_planner::steps::{PROBE, Sources};
use secrecy::{ExposeSecret, SecretString};
use tokio::time::{sleep, timeout};
use tracing::{debug, instrument};

use super::{
    ProbeOutput, ScriptOutput, Stream, Transport, TransportError, UnitName, UnitState,
    connection_pool::{ConnectionPool, MAX_CONNECTIONS},
    error,
    host_keys::UntrustedHostKeys,
    remote_command::{CommandOutput, RemoteCommand, SessionError, new_marker},
    scripts,
    shell::{self, Privilege},
    spawn, sudo,
};

/// Server-side timeout for a check or fetch.
const SCRIPT_TIMEOUT_SECS: u64 = 30;

/// Server-side timeout for a probe, which must also finish on an overloaded server.
const PROBE_TIMEOUT_SECS: u64 = 120;

/// Server-side timeout for the transfer of a backup.
const TRANSFER_TIMEOUT_SECS: u64 = 3600;

/// Extra time allowed for login and a slow network.
const NETWORK_GRACE_SECS: u64 = 45;

/// Longer output is truncated from the start.
const MAX_OUTPUT_BYTES: usize = 64 * 1024;

/// Size limit for probe output and fetched secrets.
pub(crate) const MAX_FETCH_BYTES: usize = 1024 * 1024;

/// Delays before each reconnect when a session cannot be opened.
const RECONNECT_DELAYS_MS: [u64; 4] = [50, 100, 200, 400];

/// Where a script's stderr goes.
#[derive(Clone, Copy)]
enum Stderr {
    MergedIntoStdout,
    Separate,
}

/// Runs scripts over pooled OpenSSH connections.
#[derive(Debug)]
pub struct OpenSsh {
    pub(super) connections: ConnectionPool,
    config: Option<PathBuf>,
    untrusted_keys: UntrustedHostKeys,
    unit_dir: String,
    scripts: Sources,
}

impl OpenSsh {
    /// Creates the transport and raises the process's open file limit. Connections are opened on
    /// demand.
    ///
    /// # Errors
    /// If the control socket directory cannot be created.
    pub fn new(options: SshOptions) -> io::Result<Self> {
        spawn::raise_open_file_limit();
        Ok(Self {
            connections: ConnectionPool::new(options.config.clone())?,
            config: options.config,
            untrusted_keys: UntrustedHostKeys::default(),
            unit_dir: options.unit_dir,
            scripts: options.scripts,
        })
    }

    /// Like [`Self::start_shell`], with sudo if the server's settings ask for it.
    pub(super) async fn start_command<'a>(
        &self,
        server: &'a Server,
        index: usize,
        variables: &[(&str, &str)],
        fragments: &[&str],
    ) -> Result<RemoteCommand<'a>, TransportError> {
        self.start_shell(server, index, Privilege::Root, variables, fragments)
            .await
    }

    /// Starts a shell that runs `fragments`, reconnecting if necessary.
    ///
    /// Uses the first connection from `index` on which sshd's `MaxSessions` allows another session.
    async fn start_shell<'a>(
        &self,
        server: &'a Server,
        mut index: usize,
        privilege: Privilege,
        variables: &[(&str, &str)],
        fragments: &[&str],
    ) -> Result<RemoteCommand<'a>, TransportError> {
        let marker = new_marker();
        let common = [("ROOT", self.unit_dir.as_str()), ("MARK", &marker)];
        let message = shell::message(&marker, &[&common, variables].concat(), fragments);

        // An idle connection may have died unnoticed. Retrying is safe, because `message` is only
        // sent once a session is open.
        let mut delays = RECONNECT_DELAYS_MS.map(Duration::from_millis).into_iter();
        let mut last_error = String::new();
        while index < MAX_CONNECTIONS {
            let permit = self.connections.acquire(server, index).await?;
            match RemoteCommand::start(server, permit, privilege, marker.clone(), &message).await {
                Ok(command) => return Ok(command),
                Err(SessionError::Sudo(error)) => return Err(error),
                Err(SessionError::SessionLimit) => {
                    "sshd session limit reached (`MaxSessions`)".clone_into(&mut last_error);
                    index += 1;
                }
                Err(SessionError::Disconnected(connection)) => {
                    last_error = connection.last_error();
                    self.connections.close(server, index, &connection).await;
                    let Some(delay) = delays.next() else { break };
                    sleep(delay).await;
                }
            }
        }

        Err(error::transport_error(
            server,
            ConnectErrorKind::Disconnected,
            &last_error,
        ))
    }

    /// Runs `fragments`, which must end within `limit_secs`, and keeps the last `max_bytes` of their stdout.
    async fn execute(
        &self,
        server: &Server,
        variables: &[(&str, &str)],
        fragments: &[&str],
        limit_secs: u64,
        max_bytes: usize,
    ) -> Result<CommandOutput, TransportError> {
        let run = async {
            let command = self.start_command(server, 0, variables, fragments).await?;
            command.wait(max_bytes).await
        };
        Self::with_limit(server, limit_secs, run).await
    }

    /// Awaits `run` for as long as a login and a short command may take.
    pub(super) fn with_timeout<T>(
        server: &Server,
        run: impl Future<Output = Result<T, TransportError>>,
    ) -> impl Future<Output = Result<T, TransportError>> {
        Self::with_limit(server, SCRIPT_TIMEOUT_SECS, run)
    }

    /// Awaits `run` for as long as a login and a command of `limit_secs` may take.
    async fn with_limit<T>(
        server: &Server,
        limit_secs: u64,
        run: impl Future<Output = Result<T, TransportError>>,
    ) -> Result<T, TransportError> {
        let limit = Duration::from_secs(limit_secs + NETWORK_GRACE_SECS);
        timeout(limit, run).await.unwrap_or_else(|_| {
            let cause = format!("no response within {}s", limit.as_secs());
            Err(error::transport_error(
                server,
                ConnectErrorKind::Disconnected,
                &cause,
            ))
        })
    }

    /// Runs a read-only script and waits for it to exit.
    #[instrument(
        name = "ssh",
        level = "debug",
        skip_all,
        fields(host = %server.name, script = %script.name, verb = %script.verb.as_str()),
        err(level = "debug")
    )]
    async fn execute_script(
        &self,
        server: &Server,
        script: &Script,
        stderr: Stderr,
        max_bytes: usize,
    ) -> Result<CommandOutput, TransportError> {
        let text = self.render(server, script)?;
        let limit_secs = if script.name == PROBE {
            PROBE_TIMEOUT_SECS
        } else {
            SCRIPT_TIMEOUT_SECS
        };
        let limit = limit_secs.to_string();
        let variables = [
            ("VERB", script.verb.as_str()),
            ("LIMIT", &limit),
            ("SCRIPT", &text),
            ("SECRET", secret(script)),
        ];

        let redirect = match stderr {
            Stderr::MergedIntoStdout => "exec 2>&1",
            Stderr::Separate => "",
        };
        let fragments = [redirect, shell::PROXIES, shell::EXEC];
        let output = self
            .execute(server, &variables, &fragments, limit_secs, max_bytes)
            .await?;

        // The variables and the output may be secret, so neither is logged.
        debug!(code = output.code, "script exited");
        Ok(output)
    }

    /// Starts a script that may run for an hour, on a connection from `index`. With `reads_stdin`, it gets the session's stdin.
    pub(super) async fn start_transfer<'a>(
        &self,
        server: &'a Server,
        index: usize,
        script: &Script,
        reads_stdin: bool,
    ) -> Result<RemoteCommand<'a>, TransportError> {
        let text = self.render(server, script)?;
        let limit = TRANSFER_TIMEOUT_SECS.to_string();
        let variables = [
            ("VERB", script.verb.as_str()),
            ("LIMIT", &limit),
            ("SCRIPT", &text),
            ("STREAM", if reads_stdin { "1" } else { "" }),
            ("SECRET", secret(script)),
        ];

        // The short timeout covers only the start. The server enforces `LIMIT` on the rest.
        let fragments = [shell::PROXIES, shell::EXEC];
        Self::with_timeout(
            server,
            self.start_command(server, index, &variables, &fragments),
        )
        .await
    }

    /// Requests a sample from the server's sampler, starting one if necessary.
    async fn request_sample(
        &self,
        server: &Server,
        refresh: bool,
    ) -> Result<String, TransportError> {
        // The sampler is put back only after it has responded. If this call is cancelled it is
        // dropped, so that the next call cannot read a late response.
        if let Some((connection, mut sampler)) = self.connections.take_sampler(server).await
            && let Some(sample) = sampler.sample(refresh).await
        {
            connection.replace_sampler(Some(sampler));
            return Ok(sample);
        }

        let mut command = self
            .start_shell(server, 0, Privilege::LoginUser, &[], &[shell::SAMPLE])
            .await?;
        command.skip_banner().await?;
        if let Some((connection, mut sampler)) = command.into_sampler()
            && let Some(sample) = sampler.sample(refresh).await
        {
            connection.replace_sampler(Some(sampler));
            return Ok(sample);
        }

        let cause = "the session ended before the first usage sample";
        Err(error::transport_error(
            server,
            ConnectErrorKind::Disconnected,
            cause,
        ))
    }

    /// Adds the key that the server presented to a `HostKeyUnknown` error.
    async fn with_presented_key<T>(
        &self,
        server: &Server,
        result: Result<T, TransportError>,
    ) -> Result<T, TransportError> {
        match result {
            Err(error) if error.kind == ConnectErrorKind::HostKeyUnknown => {
                let config = self.config.clone();
                Err(self.untrusted_keys.annotate(server, config, error).await)
            }
            result => result,
        }
    }

    /// Assembles the script text.
    pub(super) fn render(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<String, TransportError> {
        scripts::render(self.scripts, script)
            .ok_or_else(|| invalid_response(server, &format!("unknown script `{}`", script.name)))
    }

    /// Starts the unit if `script` is set, then follows it if `from` is set, in a single SSH
    /// session.
    ///
    /// `from` is the first line of output to pass to `on_line`. Without it, this returns `None` as
    /// soon as the unit has started.
    #[instrument(
        name = "ssh",
        level = "debug",
        skip_all,
        fields(host = %server.name, %unit),
        err(level = "debug")
    )]
    pub(super) async fn start_or_follow(
        &self,
        server: &Server,
        unit: &UnitName,
        script: Option<&Script>,
        from: Option<u64>,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Result<Option<UnitState>, TransportError> {
        let text = script
            .map(|script| self.render(server, script))
            .transpose()?;
        let from_text = from.unwrap_or_default().to_string();

        let mut variables = vec![("UNIT", unit.0.as_str()), ("FROM", &from_text)];
        let mut fragments = Vec::new();
        if let (Some(script), Some(text)) = (script, &text) {
            variables.extend([
                ("VERB", script.verb.as_str()),
                ("WRAP", shell::UNIT),
                ("SCRIPT", text),
                ("SECRET", secret(script)),
            ]);
            // The last fragment prints the line that is parsed as `UnitLine::Started`.
            fragments.extend([shell::PROXIES, shell::START, "printf 's\\n'"]);
        }
        if from.is_some() {
            fragments.push(shell::FOLLOW);
        }

        let mut command = self
            .start_command(server, 0, &variables, &fragments)
            .await?;
        command.skip_banner().await?;

        debug!(starts = script.is_some(), "attached to the unit");
        while let Some(raw) = command.line().await {
            match parse_unit_line(&raw) {
                UnitLine::Started if from.is_none() => return Ok(None),
                UnitLine::Output(output) => on_line(output.to_owned()),
                UnitLine::State(state) => {
                    debug!(?state, "unit ended");
                    return Ok(Some(state));
                }
                UnitLine::Error(reason) => return Err(invalid_response(server, reason)),
                UnitLine::Started | UnitLine::Unrecognized => {}
            }
        }

        // The session has ended without a result. The unit itself may still be running.
        Err(command.diagnose().await)
    }
}

#[async_trait]
impl Transport for OpenSsh {
    async fn check(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        let result = self
            .execute_script(server, script, Stderr::MergedIntoStdout, MAX_OUTPUT_BYTES)
            .await?;
        Ok(ScriptOutput {
            code: result.code,
            output: String::from_utf8_lossy(&result.stdout).into_owned(),
        })
    }

    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        let CommandOutput {
            code,
            stdout,
            stderr,
            ..
        } = self
            .execute_script(server, script, Stderr::Separate, MAX_FETCH_BYTES)
            .await?;

        // stdout holds the secret, so no error may quote it.
        if code != exit::OK {
            let cause = format!(
                "{} exited with code {code}: {}",
                script.name,
                script_output::diagnose(&stderr).message
            );
            return Err(invalid_response(server, &cause));
        }

        String::from_utf8(stdout)
            .map(SecretString::from)
            .map_err(|_| {
                invalid_response(server, &format!("{} printed invalid UTF-8", script.name))
            })
    }

    #[instrument(
        name = "ssh",
        level = "debug",
        skip_all,
        fields(host = %server.name, script = %script.name, verb = %script.verb.as_str()),
        err(level = "debug")
    )]
    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        stream: Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        let is_upload = matches!(stream, Stream::Upload(_));
        let command = self.start_transfer(server, 0, script, is_upload).await?;
        let output = command.transfer(stream).await?;
        debug!(code = output.code, "transfer ended");
        Ok(output)
    }

    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        self.start_or_follow(server, unit, Some(script), None, &mut |_| {})
            .await
            .map(drop)
    }

    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        let state = self
            .start_or_follow(server, unit, None, Some(from), on_line)
            .await?;
        Ok(state.unwrap_or(UnitState::Absent))
    }

    async fn run(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        let state = self
            .start_or_follow(server, unit, Some(script), Some(0), on_line)
            .await?;
        Ok(state.unwrap_or(UnitState::Absent))
    }

    async fn remove_units(
        &self,
        server: &Server,
        units: &[UnitName],
    ) -> Result<(), TransportError> {
        if units.is_empty() {
            return Ok(());
        }

        let names: Vec<&str> = units.iter().map(|unit| unit.0.as_str()).collect();
        let variables = [("UNITS", &*names.join(" "))];
        self.execute(
            server,
            &variables,
            &[shell::REMOVE],
            SCRIPT_TIMEOUT_SECS,
            MAX_OUTPUT_BYTES,
        )
        .await
        .map(drop)
    }

    async fn sample(&self, server: &Server, refresh: bool) -> Result<String, TransportError> {
        let result = Self::with_timeout(server, self.request_sample(server, refresh)).await;
        self.with_presented_key(server, result).await
    }

    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        let script = Script::new(PROBE, ScriptVerb::Check);
        let result = self
            .execute_script(server, &script, Stderr::Separate, MAX_FETCH_BYTES)
            .await;
        let output = self.with_presented_key(server, result).await?;

        Ok(ProbeOutput {
            text: String::from_utf8_lossy(&output.stdout).into_owned(),
            host_key: output.host_key,
        })
    }

    fn update_access(&self, server: &Server) {
        self.connections.update_access(server);
    }

    fn disconnect(&self, server: &ServerName) {
        self.connections.reset(server);
    }

    fn retry_sudo_password(&self, server: &Server) {
        sudo::allow_retry(server);
    }

    fn block_sudo_password(&self, server: &Server, block: pooldeck_model::SudoBlock) {
        sudo::restore_block(server, block);
    }

    fn set_owners(
        &self,
        owners: std::collections::BTreeMap<ServerName, super::sudo_attempts::Owners>,
    ) {
        super::sudo_attempts::set_owners(owners);
    }

    fn clear_host_key_error(&self, server: &ServerName) {
        self.connections.reset(server);
        self.untrusted_keys.invalidate(server);
    }
}

fn invalid_response(server: &Server, cause: &str) -> TransportError {
    error::transport_error(server, ConnectErrorKind::InvalidResponse, cause)
}

/// Returns the script's stdin, which is empty if it has no secret.
pub(super) fn secret(script: &Script) -> &str {
    script
        .secret
        .as_ref()
        .map_or("", |secret| secret.expose_secret())
}

/// Transport settings that tests override.
#[derive(Debug, Clone)]
pub struct SshOptions {
    /// Passed to `ssh -F` to replace `~/.ssh/config`.
    pub config: Option<PathBuf>,
    /// Directory for unit files on the server. Should be a tmpfs.
    pub unit_dir: String,
    /// Looks up a script's source by name.
    pub scripts: Sources,
}

impl SshOptions {
    /// Returns the production settings, with `config` from `POOLDECK_SSH_CONFIG`.
    pub fn from_env() -> Self {
        let config = env::var_os("POOLDECK_SSH_CONFIG").filter(|path| *path != OsString::new());
        Self {
            config: config.map(PathBuf::from),
            unit_dir: "/run/pooldeck".to_owned(),
            scripts: scripts::file,
        }
    }
}

/// A line printed by `start.sh` or `follow.sh`. The first character gives its type.
enum UnitLine<'a> {
    Started,
    Output(&'a str),
    State(UnitState),
    Error(&'a str),
    Unrecognized,
}

/// Parses `EXIT_CODE BOOT_ID`.
fn parse_finished(text: &str) -> Option<UnitState> {
    let (code, boot) = text.split_once(' ')?;
    Some(UnitState::Finished {
        code: code.parse().ok()?,
        boot: BootId(boot.to_owned()),
    })
}

fn parse_unit_line(line: &str) -> UnitLine<'_> {
    match line.split_at_checked(1) {
        Some(("s", "")) => UnitLine::Started,
        Some(("o", output)) => UnitLine::Output(output),
        Some(("a", "")) => UnitLine::State(UnitState::Absent),
        Some(("f", rest)) => parse_finished(rest).map_or(UnitLine::Unrecognized, UnitLine::State),
        Some(("e", reason)) => UnitLine::Error(reason),
        _ => UnitLine::Unrecognized,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_unit_output_from_control_lines() {
        assert!(matches!(
            parse_unit_line("of0 boot"),
            UnitLine::Output("f0 boot")
        ));
        assert!(matches!(parse_unit_line("o"), UnitLine::Output("")));
        assert!(matches!(
            parse_unit_line("a"),
            UnitLine::State(UnitState::Absent)
        ));
        assert!(matches!(
            parse_unit_line("f75 4124"),
            UnitLine::State(UnitState::Finished { code: 75, .. })
        ));
        assert!(matches!(
            parse_unit_line("eno space"),
            UnitLine::Error("no space")
        ));
        for noise in ["", "f", "fx y", "again", "é", "süß"] {
            assert!(
                matches!(parse_unit_line(noise), UnitLine::Unrecognized),
                "{noise}"
            );
        }
    }
}
