//! Requests to collect a pool's logs or to follow one log, and their results.

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Diagnostic, PoolName, ServerName, name::MAX_DNS_NAME_LEN, pool::automation::parse_duration,
    text::plural::count,
};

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
    pub recipient: Option<crate::Recipient>,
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

        let min = Self::MIN_SOURCE_BYTES;
        let max = Self::MAX_SOURCE_BYTES;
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
    Default,
    clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum LogSource {
    #[default]
    Kubelet,
    Containerd,
    Kernel,
    /// What the kernel's security modules denied.
    #[value(skip)]
    Denials,
    /// The package manager's output, and the installed versions.
    #[value(skip)]
    Packages,
    KubeApiserver,
    KubeControllerManager,
    KubeScheduler,
    Etcd,
    #[value(skip)]
    Events,
}

impl LogSource {
    /// The logs of every server that can be followed.
    pub const JOURNALS: [Self; 3] = [Self::Kubelet, Self::Containerd, Self::Kernel];

    /// The static pods of a control plane.
    pub const COMPONENTS: [Self; 4] = [
        Self::KubeApiserver,
        Self::Etcd,
        Self::KubeControllerManager,
        Self::KubeScheduler,
    ];
}

/// Selects one log of a server, and the part of it to read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::Args)]
#[serde(default, deny_unknown_fields)]
pub struct LogQuery {
    /// Service or control-plane component
    #[arg(value_enum, default_value_t, conflicts_with = "pod")]
    pub source: LogSource,
    /// Read the log of this pod on the server instead
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub pod: Option<String>,
    /// Container of the pod [default: the one that wrote last]
    #[arg(short, long, value_name = "NAME", requires = "pod")]
    pub container: Option<String>,
    /// Read the log of the container before its last restart
    #[arg(short, long)]
    pub previous: bool,
    /// Read at most this many of the last lines, up to 2000
    #[arg(long, value_name = "N", default_value_t = Self::default().tail)]
    pub tail: usize,
    /// Continue after the response that had this cursor.
    #[arg(skip)]
    pub cursor: Option<String>,
}

impl Default for LogQuery {
    fn default() -> Self {
        Self {
            source: LogSource::default(),
            pod: None,
            container: None,
            previous: false,
            tail: 200,
            cursor: None,
        }
    }
}

impl LogQuery {
    pub const MAX_LINES: usize = 2000;

    /// The pause between two reads of a log that is followed.
    pub const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

    /// Names the log without the part of it to read: `kubelet`, or `pod shop/web-0`.
    pub fn log_name(&self) -> String {
        match &self.pod {
            Some(pod) => format!("pod {pod}"),
            None => self.source.to_string(),
        }
    }

    /// Returns whether the log is that of a container, and not in the journal.
    pub fn is_container_log(&self) -> bool {
        self.pod.is_some() || LogSource::COMPONENTS.contains(&self.source)
    }

    /// Checks every field, because the server uses them in paths and in arithmetic.
    pub fn validate(&self) -> Result<(), Diagnostic> {
        let invalid = |message: &str, hint: &str| Err(Diagnostic::invalid_input(message, hint));

        if let Some(pod) = &self.pod
            && !is_pod_name(pod)
        {
            return invalid("invalid pod", "give it as NAMESPACE/NAME");
        }
        if let Some(container) = &self.container
            && !is_safe_word(container, "-")
        {
            return invalid("invalid container name", "use letters, digits and `-`");
        }
        if let Some(cursor) = &self.cursor
            && !self.is_valid_cursor(cursor)
        {
            return invalid(
                "invalid cursor",
                "use the cursor of the previous response, or none",
            );
        }
        if !(1..=Self::MAX_LINES).contains(&self.tail) {
            return invalid("invalid number of lines", "use 1 to 2000");
        }

        if self.is_container_log() {
            return Ok(());
        }

        // Any other log is read from the journal.
        if !LogSource::JOURNALS.contains(&self.source) {
            return invalid(
                "this log cannot be followed",
                "collect it with `pooldeck pool logs`",
            );
        }
        if self.previous {
            return invalid(
                "only a container has a previous log",
                "name a control-plane component or a pod",
            );
        }

        Ok(())
    }

    /// Returns whether `cursor` is `FILE:OFFSET` or, for the journal only, a cursor of journalctl.
    fn is_valid_cursor(&self, cursor: &str) -> bool {
        let Some((file, offset)) = cursor.rsplit_once(':') else {
            return is_safe_word(cursor, "=;") && !self.is_container_log();
        };

        // The offset is used in shell arithmetic, where a leading zero would mean octal.
        let is_canonical = offset
            .parse::<u32>()
            .is_ok_and(|number| number.to_string() == offset);
        is_safe_word(file, "-.") && is_canonical
    }

    /// Makes the query continue after `tail`.
    pub fn advance(&mut self, tail: &LogTail) {
        self.tail = Self::MAX_LINES;
        self.cursor.clone_from(&tail.cursor);
        self.container.clone_from(&tail.container);
    }
}

/// Returns whether `pod` has the form `NAMESPACE/NAME`.
fn is_pod_name(pod: &str) -> bool {
    pod.split_once('/')
        .is_some_and(|(namespace, name)| is_safe_word(namespace, "-") && is_safe_word(name, "-."))
}

/// Returns whether `text` is a letter or digit followed by letters, digits and `symbols`, and is no
/// longer than the name of a Kubernetes object.
fn is_safe_word(text: &str, symbols: &str) -> bool {
    (1..=MAX_DNS_NAME_LEN).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
}

/// The end of a log, without credentials and control characters. Output of `server logs`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogTail {
    /// Oldest first.
    pub lines: Vec<LogLine>,
    /// Why `lines` do not directly follow the request's cursor.
    pub gap: Option<LogGap>,
    /// Send this to get the lines that follow. `null` while the log is empty.
    pub cursor: Option<String>,
    /// The container that wrote the lines. `null` for the journal.
    pub container: Option<String>,
    /// The pod's containers that have a log, by name.
    pub containers: Vec<String>,
}

/// One line of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogLine {
    /// By the server's clock. `null` for the continuation of a message.
    pub at: Option<Timestamp>,
    /// At most 2,000 bytes.
    pub text: String,
}

/// An interruption in a log that is followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
pub enum LogGap {
    #[strum(to_string = "lines were skipped, because too many arrived at once")]
    Skipped,
    #[strum(to_string = "the container restarted, or its log was rotated")]
    NewFile,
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
        let truncated = self.files.iter().filter(|file| file.truncated).count();
        let missing: usize = self.missing.iter().map(|log| log.sources.len()).sum();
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
