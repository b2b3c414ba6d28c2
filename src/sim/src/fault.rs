//! Faults that tests and the demo can inject. The simulator never fails spontaneously.

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_model::{ConnectErrorKind, ScriptVerb, host::bmc_health::Subsystem};

/// How a script misbehaves.
///
/// For a step on the Kubernetes API, an exit code is that of its session. A false failure loses the
/// response to its first write, and a false success discards its changes to Nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptFault {
    /// Exits with this code without doing its work.
    Fails(i32),
    /// Does its work, then exits with this code.
    FalseFailure(i32),
    /// Exits 0 without doing its work.
    FalseSuccess,
    /// Takes this many extra seconds.
    Slow(u64),
    Hangs,
    /// The host reboots after this many milliseconds, or when the script ends if that is sooner.
    Reboots(u64),
}

/// When a connection drops, relative to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disconnect {
    /// The command never arrives.
    Before,
    /// The command starts, but its output is cut off.
    During,
    /// The command completes, but its result is lost.
    After,
}

impl Disconnect {
    pub const fn label(self) -> &'static str {
        match self {
            Self::Before => "before",
            Self::During => "during",
            Self::After => "after",
        }
    }
}

/// A fault of a pool's API server while its host stays healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiFault {
    /// Watches and kubectl both fail.
    Unavailable,
    /// Watches deliver no updates.
    StaleWatch,
    /// Responses are delayed by [`Self::DELAY`].
    Slow,
    /// Half of the updates of Nodes and of the evictions fail with a conflict.
    Conflicts,
    /// Half of the writes are applied, but their response is lost.
    LosesResponses,
}

impl ApiFault {
    pub const DELAY: Duration = Duration::from_secs(6);
}

/// Why a node's CNI pod is not running, which keeps the node NotReady.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CniFault {
    /// The pod is starting until this time.
    SlowUntil(Timestamp),
    /// An admission webhook rejects the pod.
    Rejected,
}

/// A fault of a server's sshd or network path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// Accepts connections but never responds.
    Hangs,
    /// Limits the number of concurrent sessions.
    Sessions(usize),
    /// Latency of every command, in milliseconds.
    Slow(u64),
    /// Drops probes but not other commands.
    LosesProbes,
}

/// Three missed keepalives at `ServerAliveInterval=15`.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(45);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the transport retries when no session is free.
const SESSION_WAIT: Duration = Duration::from_millis(750);

/// A fault scheduled for one script and verb.
#[derive(Debug, Clone)]
pub struct ScheduledFault {
    pub script: &'static str,
    pub verb: ScriptVerb,
    pub kind: ScriptFault,
    /// Remaining occurrences.
    pub times: u32,
}

/// The faults active on one server.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent faults")]
pub struct HostFaults {
    pub degraded_raid: bool,
    /// One link of its bond is down.
    pub degraded_bond: bool,
    /// The kernel no longer lists the disk.
    pub missing_disk: bool,
    /// The fractions of CPU and memory in use, whatever the pods request.
    pub load: Option<(f64, f64)>,
    /// How much longer a probe takes, as on an overloaded server.
    pub probe_delay: Duration,
    /// How much longer a sample takes.
    pub sample_delay: Duration,
    /// The disk holds a `local-path` volume that Kubernetes does not know.
    pub orphaned_volume: bool,
    /// The disk holds Longhorn replicas, which no cleanup deletes.
    pub longhorn_replicas: bool,
    /// Keeps the device plugin from advertising the GPUs.
    pub broken_gpu_driver: bool,
    /// The host keeps running, but is cut off from SSH and from its cluster.
    pub partitioned: bool,
    /// Fails every command with this error.
    pub connect_error: Option<ConnectErrorKind>,
    pub link: Option<LinkFault>,
    pub scripts: Vec<ScheduledFault>,
    pub cni: Option<CniFault>,
    /// The node becomes Ready, but its pods cannot reach other nodes.
    pub drops_pod_traffic: bool,
    /// kube-proxy no longer syncs, so only the existing Services work.
    pub stale_proxy_rules: bool,
    pub bmc_unreachable: bool,
    /// A hardware fault that only the BMC reports.
    pub failed_subsystem: Option<Subsystem>,
    /// An edit of its manifest makes the API server exit, so the node also becomes NotReady.
    pub edited_manifest: bool,
    /// etcd exits because its database is corrupt, which also stops the API server.
    pub damaged_etcd: bool,
    /// What the next boot undoes, as the lines of `assets/steps/lib/next-boot-lib.sh`. Only the probe
    /// reports them: a simulated boot still succeeds.
    pub boot_problems: Vec<&'static str>,
    /// A configuration of Calico precedes that of Flannel, so pods have no network.
    pub leftover_cni: bool,
    /// The kubelet's package has lost its hold.
    pub unheld_kubelet: bool,
}

impl HostFaults {
    pub const fn stops_api_server(&self) -> bool {
        self.edited_manifest || self.damaged_etcd
    }

    /// Returns the last line that an API server logs if it cannot start.
    pub const fn api_server_error(&self) -> Option<&'static str> {
        match (self.damaged_etcd, self.edited_manifest) {
            (true, _) => Some("error creating leases"),
            (false, true) => Some("unknown flag: --verbose"),
            (false, false) => None,
        }
    }

    /// Returns what keeps the CNI pod from running at `now`.
    pub fn cni_at(&self, now: Timestamp) -> Option<CniFault> {
        match self.cni {
            Some(CniFault::SlowUntil(end)) if end <= now => None,
            fault => fault,
        }
    }

    /// Returns a command's latency and connection error. `busy` is the number of open sessions.
    pub fn link(
        &self,
        up: bool,
        is_probe: bool,
        latency: Duration,
        busy: usize,
    ) -> (Duration, Option<ConnectErrorKind>) {
        if self.connect_error.is_some() {
            return (latency, self.connect_error);
        }
        if !up {
            return (CONNECT_TIMEOUT, Some(ConnectErrorKind::Unreachable));
        }

        match self.link {
            Some(LinkFault::Hangs) => (KEEPALIVE_TIMEOUT, Some(ConnectErrorKind::Disconnected)),
            Some(LinkFault::Sessions(limit)) if limit <= busy => {
                (SESSION_WAIT, Some(ConnectErrorKind::Disconnected))
            }
            Some(LinkFault::Slow(millis)) => (Duration::from_millis(millis), None),
            Some(LinkFault::LosesProbes) if is_probe => {
                (latency, Some(ConnectErrorKind::Disconnected))
            }
            _ => (latency, None),
        }
    }

    /// Consumes one occurrence of a matching script fault.
    pub fn take(&mut self, script: &str, verb: ScriptVerb) -> Option<ScriptFault> {
        let found = self
            .scripts
            .iter_mut()
            .find(|fault| fault.script == script && fault.verb == verb && fault.times > 0)?;
        found.times -= 1;
        Some(found.kind)
    }
}
