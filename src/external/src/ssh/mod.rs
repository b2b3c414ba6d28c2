//! SSH transport: connection pooling, remote execution and host probes.
//!
//! Only scripts from `assets/` are run, and unknown host keys are never accepted.
//!
//! [`Transport`] is the interface, and [`openssh::OpenSsh`] implements it in layers:
//!
//! - `connection` runs an OpenSSH control master, and `connection_pool` shares those between callers.
//! - `remote_command` opens a session on a connection, and [`sudo`] answers its password prompt.
//! - `shell` builds what the session reads on stdin: variables, the script, and the fragments from
//!   `assets/transport/` that run it.
//!
//! A read-only script runs in its session. One that changes the server runs as a transient systemd
//! unit, which the session only follows, so that a lost connection does not interrupt it.

mod connection;
mod connection_pool;
mod devices;
mod disks;
mod error;
#[cfg(test)]
mod fixture;
pub mod host_keys;
pub mod known_hosts;
pub mod openssh;
mod output_tail;
mod pinned_keys;
pub mod port_forward;
pub mod probe;
pub mod relay;
mod remote_command;
mod sampler;
pub mod scripts;
pub mod secrets;
mod shell;
mod smart;
mod spawn;
pub mod sudo;
mod sudo_attempts;
pub mod upload;
mod warnings;

use std::{fmt, io};

use async_trait::async_trait;
use pooldeck_model::{BootId, Epoch, FleetId, Script, Server, ServerName};
use secrecy::SecretString;
use serde::{Deserialize, Serialize};

pub use self::{
    connection::{client_command, interactive_command, operator_command},
    error::{TransportError, transport_error},
    output_tail::OutputTail,
};

/// Name of a transient systemd unit: `pooldeck-FLEET-RUN-STEP-ATTEMPT-VERB`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnitName(pub String);

impl fmt::Display for UnitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The outcome of following a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitState {
    Finished {
        /// The script's exit code.
        code: i32,
        /// The boot during which it exited.
        boot: BootId,
    },
    /// There is no unit or result: it never ran, or the server rebooted. Only a check can tell what
    /// was applied.
    Absent,
}

/// Exit code and output of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptOutput {
    pub code: i32,
    /// The last 64 KiB of stdout and stderr combined.
    pub output: String,
}

/// Unparsed output of the probe script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeOutput {
    pub text: String,
    /// Fingerprint of the connection's host key.
    pub host_key: Option<String>,
}

/// The local end of a [`Transport::transfer`]. Its calls should block no longer than a local disk.
pub enum Stream<'a> {
    /// Receives the script's standard output, after a first line that gives its size in bytes.
    Download {
        sink: &'a mut (dyn io::Write + Send),
        /// The transfer fails at once if the script announces more.
        max_bytes: u64,
    },
    /// Is copied to the script's standard input. The script gets no end of file, so it must know
    /// the size.
    Upload(&'a mut (dyn io::Read + Send)),
}

/// Runs scripts on servers. Implemented by [`openssh::OpenSsh`] and the simulator.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Runs a read-only script and waits for it to exit.
    async fn check(&self, server: &Server, script: &Script)
    -> Result<ScriptOutput, TransportError>;

    /// Runs a script that prints a secret. A non-zero exit is an `InvalidResponse` error that
    /// quotes only stderr.
    async fn fetch(&self, server: &Server, script: &Script)
    -> Result<SecretString, TransportError>;

    /// Runs a script that sends or receives secret data of any size, for up to an hour. The
    /// returned output is its stderr.
    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        stream: Stream<'_>,
    ) -> Result<ScriptOutput, TransportError>;

    /// Starts a unit that survives the loss of the connection. Does nothing if the unit already
    /// exists.
    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError>;

    /// Streams a unit's output from line `from` (0-based) until it exits or is found absent.
    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError>;

    /// Combines [`Self::start`] and [`Self::follow`], in one round trip if possible.
    ///
    /// The start must already be in the journal. After a crash, use `follow` for a unit that may
    /// have run.
    async fn run(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
        on_line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        self.start(server, unit, script).await?;
        self.follow(server, unit, 0, on_line).await
    }

    /// Stops units and deletes their files, ignoring missing ones. Call it once their results are
    /// in the journal or they have timed out.
    async fn remove_units(&self, server: &Server, units: &[UnitName])
    -> Result<(), TransportError>;

    /// Measures CPU and memory usage without privileges. Parse the output with
    /// [`probe::parse_sample`].
    ///
    /// The fingerprint in it may be 20 seconds old unless `refresh` is set.
    async fn sample(&self, server: &Server, refresh: bool) -> Result<String, TransportError>;

    /// Runs the probe script. Parse the output with [`probe::parse`].
    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError>;

    /// Like [`Self::check`], for the preflight script that accompanies a probe outside a run.
    async fn preflight(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.check(server, script).await
    }

    /// Applies new connection settings, including for steps that are retrying with an older copy of
    /// `server`.
    fn update_access(&self, server: &Server) {
        let _ = server;
    }

    /// Closes the connections to a server that has left the fleet.
    fn disconnect(&self, server: &ServerName) {
        let _ = server;
    }

    /// Allows one more attempt with a sudo password that was rejected. Until then, or until the
    /// password changes, sudo is not called.
    fn retry_sudo_password(&self, server: &Server) {
        let _ = server;
    }

    /// Keeps the sudo password from being sent to `server`, because a previous captain recorded a
    /// rejection. [`Self::retry_sudo_password`] allows it again.
    fn block_sudo_password(&self, server: &Server, block: pooldeck_model::SudoBlock) {
        let _ = (server, block);
    }

    /// Names the pools and token scopes that have root on each server. A server's rejection of the sudo
    /// password then blocks only the servers that share one of them.
    fn set_owners(
        &self,
        owners: std::collections::BTreeMap<ServerName, std::collections::BTreeSet<String>>,
    ) {
        drop(owners);
    }

    /// Allows connecting again after `HostKeyChanged`. Until then, every call fails immediately.
    fn clear_host_key_error(&self, server: &ServerName) {
        let _ = server;
    }
}

/// Builds a unit name. It omits the epoch so that a later captain finds the same unit.
pub fn unit_name(fleet: &FleetId, run: u64, step: u32, attempt: u32, verb: &str) -> UnitName {
    UnitName(format!(
        "pooldeck-{}-{run}-{step}-{attempt}-{verb}",
        fleet.0
    ))
}

/// Returns the variables that scripts compare with the server's claim.
pub fn fence_env(fleet: &FleetId, epoch: Epoch) -> [(String, String); 2] {
    [
        ("POOLDECK_FLEET".to_owned(), fleet.0.clone()),
        ("POOLDECK_EPOCH".to_owned(), epoch.to_string()),
    ]
}
