//! A request to collect a pool's logs, and the manifest of the resulting archive.

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Diagnostic, PoolName, ServerName, automation::parse_duration, plural::count};

/// What `pool logs` collects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct LogRequest {
    /// Pool name
    // A support bundle omits it to read the logs of `servers` that are in no pool.
    #[arg(value_name = "NAME", required = true)]
    pub pool: Option<PoolName>,
    /// Collect only entries newer than this, up to 168h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    pub since: SignedDuration,
    /// Keep at most this much of the end of each log, from 1024 to 524288
    #[arg(long, value_name = "N", default_value_t = Self::MAX_SOURCE_BYTES)]
    pub limit_bytes: usize,
    /// Collect from these members only [default: all]
    #[arg(long = "server", value_name = "SERVER", num_args = 1..)]
    pub servers: Vec<ServerName>,
    /// The client's temporary key. The archive is encrypted to it, because it passes through the store.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recipient: Option<super::Recipient>,
}

impl LogRequest {
    /// In base64, this fits the 1 MiB that a script may print.
    pub const MAX_SOURCE_BYTES: usize = 512 << 10;
    const MIN_SOURCE_BYTES: usize = 1 << 10;
    const MAX_SINCE: SignedDuration = SignedDuration::from_hours(7 * 24);

    /// Returns a request for all members with the default size limit.
    pub const fn new(pool: PoolName, since: SignedDuration) -> Self {
        Self {
            pool: Some(pool),
            since,
            limit_bytes: Self::MAX_SOURCE_BYTES,
            servers: Vec::new(),
            recipient: None,
        }
    }

    /// Checks the bounds on time and size.
    pub fn validate(&self) -> Result<(), Diagnostic> {
        if !(SignedDuration::from_secs(1)..=Self::MAX_SINCE).contains(&self.since) {
            return Err(Diagnostic::invalid_input(
                format!("invalid time range: {:#}", self.since),
                "use a duration from 1s to 168h",
            ));
        }
        let (min, max) = (Self::MIN_SOURCE_BYTES, Self::MAX_SOURCE_BYTES);
        if !(min..=max).contains(&self.limit_bytes) {
            return Err(Diagnostic::invalid_input(
                format!("invalid size limit: {}", self.limit_bytes),
                format!("use a number of bytes from {min} to {max}"),
            ));
        }
        Ok(())
    }
}

/// A log that can be collected. `Display` gives the name that `collect-logs.sh` expects.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum LogSource {
    Kubelet,
    Containerd,
    Kernel,
    /// What the kernel's security modules denied.
    Denials,
    /// The package manager's output, and the installed versions.
    Packages,
    KubeApiserver,
    KubeControllerManager,
    KubeScheduler,
    Etcd,
    Events,
}

/// The contents of an archive, which includes this as `manifest.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogManifest {
    /// `null` only within a support bundle, for servers outside pools.
    #[schemars(with = "Option<String>")]
    pub pool: Option<PoolName>,
    pub collected_at: Timestamp,
    /// How far the logs reach back, by each server's own clock.
    pub since_seconds: i64,
    /// The limit for each file. It is lower than requested if the pool is large.
    pub limit_bytes: usize,
    pub files: Vec<LogFile>,
    pub missing: Vec<MissingLog>,
}

/// A log in the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogFile {
    /// `SERVER/SOURCE.log` or `events.log`, within the archive's directory.
    pub path: String,
    pub bytes: usize,
    /// The oldest lines of the time range were dropped to meet the limit.
    pub truncated: bool,
}

/// Logs that could not be collected for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingLog {
    /// `null` for the events, which any control plane can provide.
    #[schemars(with = "Option<String>")]
    pub server: Option<ServerName>,
    pub sources: Vec<LogSource>,
    pub error: Diagnostic,
}

impl LogManifest {
    /// Returns the name of the archive's directory: `web-logs-20261121T120000Z`.
    pub fn name(&self) -> String {
        let time = self.collected_at.strftime("%Y%m%dT%H%M%SZ");
        let pool = self.pool.as_ref().map_or("spares", PoolName::as_str);
        format!("{pool}-logs-{time}")
    }

    /// Counts the logs: `12 logs, 1 truncated, 2 missing`.
    pub fn summary(&self) -> String {
        let truncated = self.files.iter().filter(|it| it.truncated).count();
        let missing: usize = self.missing.iter().map(|it| it.sources.len()).sum();
        let logs = count(self.files.len(), "log");
        format!("{logs}, {truncated} truncated, {missing} missing")
    }
}

impl MissingLog {
    /// Names what is missing: `kubelet, containerd of s03`.
    pub fn subject(&self) -> String {
        let sources: Vec<_> = self.sources.iter().map(ToString::to_string).collect();
        match &self.server {
            Some(server) => format!("{} of {server}", sources.join(", ")),
            None => sources.join(", "),
        }
    }
}
