//! Captain configuration.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, thread, time::Duration};

use jiff::Timestamp;
use pooldeck_external::{
    download::{Downloader, NetworkDownloader},
    power::{BmcConnector, NetworkBmcs},
    proxmox::{NetworkProxmox, ProxmoxConnector},
};
use pooldeck_model::{MachineId, Server, ServerName};
use tokio::sync::watch;

use crate::observers::gateway::{self, GatewayProbe};

/// Where the inventory comes from. The simulated ones keep the Proxmox settings in the store.
#[derive(Debug, Clone)]
pub enum InventoryProvider {
    /// An inventory directory or file, watched for changes.
    Path(PathBuf),
    /// A fixed list, for the simulator.
    Fixed(BTreeMap<ServerName, Server>),
    /// A changing list or its parse errors, for the simulator.
    Dynamic(watch::Receiver<Result<BTreeMap<ServerName, Server>, Vec<String>>>),
}

/// Where audit entries are copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditSink {
    /// The captain's standard error, which systemd sends to the journal.
    Journal,
    File(PathBuf),
}

impl std::str::FromStr for AuditSink {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "journal" => Ok(Self::Journal),
            _ if text.starts_with('/') => Ok(Self::File(text.into())),
            _ => Err("use `journal` or an absolute path"),
        }
    }
}

pub const DEFAULT_UNREACHABLE_TIMEOUT: Duration = Duration::from_mins(15);

/// The time source; virtual in the simulator.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Limits on stored run history. The defaults add up to about 23 MB, which leaves space for
/// referenced runs within the 32 MiB backup limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Total bytes of the finished runs that keep their steps and events, about 220 bytes each.
    pub details: usize,
    /// Total runs kept. A summary takes about 1 kB; 10,000 is three runs a day for ten years.
    /// A larger summary counts once for every 2 KiB.
    pub runs: usize,
    /// Bytes that an open run may store before its steps are no longer retried. Each step adds
    /// 8 KiB to this.
    pub journal: usize,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            details: 11_000_000,
            runs: 10_000,
            journal: 2 << 20,
        }
    }
}

/// How often the captain polls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PollIntervals {
    /// The time between two checks for commands and ready steps.
    pub tick: Duration,
    /// The time between two runs of the background jobs, which also write the observations and the
    /// heartbeat to the store.
    pub housekeeping: Duration,
    /// The minimum time between two usage samples of a server.
    pub sample: Duration,
}

impl Default for PollIntervals {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            housekeeping: Duration::from_secs(1),
            sample: Duration::from_secs(2),
        }
    }
}

/// The captain's settings and the properties of its host.
#[derive(Clone)]
pub struct CaptainOptions {
    pub source: InventoryProvider,
    /// Display name of the lease holder, such as `ops1 on jump1`.
    pub holder: String,
    pub host: String,
    /// CIDRs that the host has routes to. Pool CIDRs must not overlap them.
    pub networks: Vec<String>,
    /// The host's machine ID. That machine is never added to a pool.
    pub machine: Option<MachineId>,
    /// The number of CPU cores that the captain may use, at least one.
    pub cores: usize,
    /// Exit after `idle_after` without clients or active runs.
    pub until_idle: bool,
    /// Handle SIGTERM, SIGINT and SIGHUP. Disable this when embedded in another program.
    pub handle_signals: bool,
    /// SSH logins depend on a forwarded agent.
    pub forwarded_agent: bool,
    /// Returns the current intervals. They are constant, except that a simulation stretches them
    /// while nothing happens.
    pub intervals: Arc<dyn Fn() -> PollIntervals + Send + Sync>,
    pub idle_after: Duration,
    /// How long a server may be unreachable before its step fails. Allow for slow firmware boots.
    pub unreachable_timeout: Duration,
    pub retention: Retention,
    /// Path of the recovery key file, which encrypts the fleet's settings in the state backups that
    /// are uploaded to pool members. If `None`, the backups omit the encrypted settings.
    pub recovery_key: Option<PathBuf>,
    /// The TLS certificate of the HTTP API, whose expiry is reported.
    pub api_certificate: Option<PathBuf>,
    pub audit_log: Option<AuditSink>,
    pub clock: Clock,
    pub gateway: GatewayProbe,
    pub bmcs: Arc<dyn BmcConnector>,
    pub proxmox: Arc<dyn ProxmoxConnector>,
    pub downloader: Arc<dyn Downloader>,
}

impl CaptainOptions {
    /// Default settings, with host properties read from the running system.
    pub fn for_this_host(source: InventoryProvider, until_idle: bool) -> Self {
        let host = read_trimmed("/proc/sys/kernel/hostname");
        let machine = read_trimmed("/etc/machine-id");

        Self {
            source,
            holder: format!("{} on {host}", pooldeck_state::store::actor::login()),
            networks: [routed_networks(), local_addresses()].concat(),
            machine: (!machine.is_empty()).then_some(MachineId(machine)),
            cores: thread::available_parallelism().map_or(1, usize::from),
            host,
            until_idle,
            handle_signals: true,
            forwarded_agent: is_env_set("SSH_AUTH_SOCK") && is_env_set("SSH_CONNECTION"),
            intervals: Arc::new(PollIntervals::default),
            idle_after: Duration::from_mins(1),
            unreachable_timeout: DEFAULT_UNREACHABLE_TIMEOUT,
            retention: Retention::default(),
            recovery_key: None,
            api_certificate: None,
            audit_log: None,
            clock: Arc::new(Timestamp::now),
            gateway: Arc::new(gateway::probe_default_gateway),
            bmcs: Arc::new(NetworkBmcs),
            proxmox: Arc::new(NetworkProxmox),
            downloader: Arc::new(NetworkDownloader),
        }
    }
}

/// Returns a file's text without surrounding whitespace, or an empty string if it is unreadable.
fn read_trimmed(path: &str) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.trim().to_owned()
}

fn is_env_set(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| !value.is_empty())
}

/// Destination CIDRs of the kernel's IPv4 routes, except the default route. Empty without `/proc`.
fn routed_networks() -> Vec<String> {
    let table = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let networks = table.lines().skip(1).filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let address = fields.next()?;
        let mask = fields.nth(5)?;

        // The kernel prints both in the machine's byte order.
        let address = u32::from_str_radix(address, 16).ok()?.to_ne_bytes();
        let prefix = u32::from_str_radix(mask, 16).ok()?.count_ones();
        (prefix != 0).then(|| format!("{}/{prefix}", std::net::Ipv4Addr::from(address)))
    });
    networks.collect()
}

/// Returns the host's own IPv4 addresses as /32 CIDRs. Empty without `/proc`.
///
/// A pool's CIDR may be part of a broader route, but must not contain the captain's address.
fn local_addresses() -> Vec<String> {
    parse_local_addresses(&std::fs::read_to_string("/proc/net/fib_trie").unwrap_or_default())
}

/// Parses the kernel's routing trie, in which the line of an address precedes those of its routes.
fn parse_local_addresses(trie: &str) -> Vec<String> {
    let mut addresses = Vec::new();
    let mut leaf = "";
    for line in trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address;
        } else if line == "/32 host LOCAL" && !leaf.starts_with("127.") {
            addresses.push(format!("{leaf}/32"));
        }
    }

    // The main and the local table can both list an address.
    addresses.sort();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_leaves_of_the_trie_are_addresses() {
        let trie = "Main:
  +-- 0.0.0.0/0 3 0 5
     |-- 10.240.0.0
        /12 link UNICAST
     |-- 10.244.3.5
        /32 host LOCAL
     |-- 127.0.0.1
        /32 host LOCAL
";
        assert_eq!(parse_local_addresses(trie), ["10.244.3.5/32"]);
    }
}
