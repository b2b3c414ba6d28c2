//! The input to recovery: what hosts, clusters and the state backup report, and the parsers for it.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, Claim, Cni, Endpoint, Epoch, Facts, FlannelRelease, FleetId, HostPort,
    MachineId, Member, PoolName, Role, RunId, Server, ServerName,
    addon::{AddonName, Addons, InstalledAddon},
    error::{Diagnostic, ErrorKind},
    pool::endpoint::VIP_PORT,
    text::plural::count,
};
use pooldeck_planner::plan::StepId;
use serde::{Deserialize, Serialize};

use super::{BackupFile, backup::MAX_BACKUP_BYTES};

/// Size limit of an undecrypted configuration. Later backups contain it, so a forged one must not
/// make them too large.
const MAX_UNDECRYPTED_BYTES: usize = MAX_BACKUP_BYTES / 4;

/// Counting on from this value could overflow an SQLite integer. An unreadable claim reports such
/// an epoch.
const COUNTER_LIMIT: u64 = u64::MAX / 4;

/// Everything collected about a fleet whose store was lost.
#[derive(Debug, Clone)]
pub struct Evidence {
    pub at: Timestamp,
    pub fleet: FleetId,
    /// Every server of the inventory.
    pub servers: BTreeMap<ServerName, HostEvidence>,
    /// The newest usable state backup of each pool.
    pub backups: BTreeMap<PoolName, FetchedBackup>,
    /// Backups that were rejected, with the reason.
    pub rejected_backups: Vec<(ServerName, String)>,
    /// The cluster description, or the error, from each host claimed as a control plane.
    pub clusters: BTreeMap<ServerName, Result<ClusterDescription, String>>,
}

/// What one host reported.
#[derive(Debug, Clone)]
pub struct HostEvidence {
    pub server: Server,
    /// The probe result or error.
    pub facts: Result<Facts, String>,
    pub history: HostHistory,
}

/// Traces of past captain activity on a host (`assets/steps/standalone/host-history.sh`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostHistory {
    /// Fleet ID and the highest epoch seen from it.
    pub epoch: Option<(String, u64)>,
    /// Fleet ID and revision of the state backup on this host.
    pub backup: Option<(String, u64)>,
    /// Seconds since the last step ran.
    pub idle_secs: Option<u64>,
    /// Running pooldeck systemd units, of any fleet.
    pub running_units: Vec<String>,
    /// The highest run number that changed the host.
    pub last_run: u64,
    /// The most recent steps, of any fleet.
    pub applied: Vec<AppliedStep>,
}

/// A step that started on a host. Run numbers are unique only within a fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedStep {
    pub fleet: String,
    pub run: RunId,
    pub step: StepId,
    /// `apply` or `undo`.
    pub verb: String,
}

/// A state backup, downloaded from a member of the pool that it describes.
#[derive(Debug, Clone)]
pub struct FetchedBackup {
    pub server: ServerName,
    pub revision: u64,
    pub file: BackupFile,
}

/// A reachable host with a valid claim of the fleet.
pub(super) struct ClaimedHost<'a> {
    /// The name in the claim, which is also the node name.
    pub name: ServerName,
    pub pool: PoolName,
    pub machine: &'a MachineId,
    pub claim: &'a Claim,
    pub facts: &'a Facts,
    pub host: &'a HostEvidence,
}

/// A cluster as described by its API server (`assets/steps/standalone/describe-pool.sh`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterDescription {
    /// A UID that is stable for the cluster's lifetime.
    pub uid: String,
    pub settings: ClusterSettings,
    pub nodes: Vec<NodeDescription>,
}

/// The pool settings that can also be read from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Kubernetes version, such as `v1.37.3`.
    pub version: String,
    pub pod_cidr: Ipv4Net,
    pub service_cidr: Ipv4Net,
    pub cni: Cni,
    pub flannel: FlannelRelease,
    /// Read them through [`pooldeck_model::addon::from_untrusted`].
    pub addons: Addons,
    pub endpoint: Endpoint,
    pub adopted: bool,
    pub external_etcd: bool,
}

/// A Node object as reported by the API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeDescription {
    pub name: ServerName,
    pub machine: MachineId,
    /// False if its join never completed, or its kubelet has since recreated the Node.
    pub joined: bool,
    pub address: std::net::IpAddr,
    pub role: Role,
    pub capacity: Capacity,
}

impl Evidence {
    /// Returns the encrypted settings of the newest backup, or those that it keeps from an earlier recovery.
    pub(super) fn encrypted_configuration(&self) -> Option<String> {
        let newest = self.backups.values().max_by_key(|backup| backup.revision)?;
        let file = &newest.file;
        let text = file.undecrypted.as_ref().or(file.configuration.as_ref())?;
        if text.len() > MAX_UNDECRYPTED_BYTES {
            return None;
        }
        Some(text.clone())
    }

    /// Returns the reachable hosts that have a valid claim of this fleet.
    pub(super) fn claimed(&self) -> impl Iterator<Item = ClaimedHost<'_>> {
        self.servers.values().filter_map(|host| {
            let claim = host.claim().filter(|claim| claim.belongs_to(&self.fleet))?;
            Some(ClaimedHost {
                name: claim
                    .server
                    .parse()
                    .unwrap_or_else(|_| host.server.name.clone()),
                pool: claim.pool.parse().ok()?,
                machine: host.machine()?,
                claim,
                facts: host.facts.as_ref().ok()?,
                host,
            })
        })
    }

    /// Finds a reachable host by machine ID. Among duplicates, prefers the name in the claim.
    pub(super) fn host_of(&self, machine: &MachineId) -> Option<&HostEvidence> {
        self.servers
            .values()
            .filter(|host| host.machine() == Some(machine))
            .min_by_key(|host| {
                host.claim()
                    .is_none_or(|claim| claim.server != host.server.name.as_str())
            })
    }

    /// Returns a pool other than `pool` whose cluster has a node with this name or machine ID.
    pub(super) fn other_pool_with(
        &self,
        pool: &PoolName,
        name: &ServerName,
        machine: &MachineId,
    ) -> Option<&str> {
        self.clusters.iter().find_map(|(host, cluster)| {
            let other = self.servers.get(host)?.claim()?.pool.as_str();
            let mut nodes = cluster.as_ref().ok()?.nodes.iter();
            if other == pool.as_str() {
                return None;
            }

            let has_node = nodes.any(|node| node.name == *name || node.machine == *machine);
            has_node.then_some(other)
        })
    }

    /// Describes a claim that pairs the node's name or machine ID differently.
    pub(super) fn name_mismatch(&self, node: &NodeDescription) -> Option<String> {
        self.claimed().find_map(|host| {
            match (host.name == node.name, *host.machine == node.machine) {
                (true, false) => Some("its name is claimed by another machine".to_owned()),
                (false, true) => Some(format!("its machine is claimed as {}", host.name)),
                _ => None,
            }
        })
    }

    /// Returns the highest epoch of this fleet in any claim, fence file or backup.
    pub fn highest_epoch(&self) -> Epoch {
        let fenced = self
            .servers
            .values()
            .filter_map(|host| self.own_counter(host.history.epoch.as_ref()));
        let claimed = self.claimed().map(|host| host.claim.epoch);
        let backup = self.backups.values().map(|backup| backup.file.epoch);
        Epoch(highest(fenced.chain(claimed).chain(backup)))
    }

    /// Returns the highest store revision of any state backup of this fleet on a host.
    pub(super) fn highest_revision(&self) -> u64 {
        highest(
            self.servers
                .values()
                .filter_map(|host| self.own_counter(host.history.backup.as_ref())),
        )
    }

    /// Returns the highest run number in any host's history, claim or backup.
    pub(super) fn highest_run(&self) -> u64 {
        let logged = self.servers.values().map(|host| host.history.last_run);
        let backup = self.backups.values().map(|backup| backup.file.last_run);
        highest(logged.chain(backup)).max(self.latest_run_on_hosts())
    }

    /// Returns the pools whose backup misses several runs. One is normally uploaded after each.
    pub fn outdated_backups(&self) -> impl Iterator<Item = &PoolName> {
        self.backups.iter().filter_map(|(pool, backup)| {
            let missed: BTreeSet<u64> = self
                .claimed()
                .filter(|claimed| claimed.pool == *pool)
                .flat_map(|claimed| claimed.host.applied(&self.fleet))
                .map(|step| step.run.0)
                .filter(|run| backup.file.last_run < *run)
                .collect();
            (missed.len() > 1).then_some(pool)
        })
    }

    fn latest_run_on_hosts(&self) -> u64 {
        let applied = self
            .servers
            .values()
            .flat_map(|host| host.applied(&self.fleet));
        let claimed = self
            .claimed()
            .filter_map(|host| host.claim.run.parse().ok());
        highest(applied.map(|step| step.run.0).chain(claimed))
    }

    /// Returns the number of a `(fleet, number)` pair if it belongs to this fleet.
    pub(super) fn own_counter(&self, counter: Option<&(String, u64)>) -> Option<u64> {
        counter
            .filter(|(fleet, _)| *fleet == self.fleet.0)
            .map(|(_, number)| *number)
    }
}

/// Returns the highest counter below [`COUNTER_LIMIT`], or 0.
fn highest(counters: impl Iterator<Item = u64>) -> u64 {
    counters
        .filter(|counter| *counter < COUNTER_LIMIT)
        .max()
        .unwrap_or(0)
}

impl ClaimedHost<'_> {
    pub fn is_control_plane(&self) -> bool {
        self.claim.role == Role::ControlPlane.as_str()
    }

    /// Returns whether the hosts share a name or machine ID without being one host listed twice.
    pub fn collides_with(&self, other: &Self) -> bool {
        let same_name = self.name == other.name;
        let same_machine = self.machine == other.machine;
        if same_name && same_machine {
            return self.pool != other.pool;
        }
        same_name || same_machine
    }

    /// Returns whether this host has the member's name, machine ID, role and address.
    pub fn confirms(&self, name: &ServerName, member: &Member) -> bool {
        let mut addresses = self
            .facts
            .addresses
            .iter()
            .filter_map(|cidr| cidr.parse::<ipnet::IpNet>().ok());
        self.name == *name
            && *self.machine == member.machine
            && self.claim.role == member.role.as_str()
            && addresses.any(|cidr| cidr.addr() == member.address)
    }
}

impl HostEvidence {
    pub fn claim(&self) -> Option<&Claim> {
        self.facts.as_ref().ok()?.claim.as_ref()
    }

    pub fn machine(&self) -> Option<&MachineId> {
        self.facts.as_ref().ok()?.machine.as_ref()
    }

    /// Returns the steps that `fleet` started on this host.
    pub fn applied(&self, fleet: &FleetId) -> impl Iterator<Item = &AppliedStep> {
        let steps = self.history.applied.iter();
        steps.filter(move |step| step.fleet == fleet.0)
    }
}

impl HostHistory {
    /// Parses the script's output, ignoring malformed lines.
    pub fn parse(text: &str) -> Self {
        let mut history = Self::default();
        for line in text.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            match fields.as_slice() {
                ["epoch", fleet, number] => history.epoch = fleet_and_number(fleet, number),
                ["backup", fleet, number] => history.backup = fleet_and_number(fleet, number),
                ["idle", seconds] => history.idle_secs = seconds.parse().ok(),
                ["unit", unit] => history.running_units.push((*unit).to_owned()),
                ["last", run] => history.last_run = run.parse().unwrap_or(0),
                ["applied", run, step, verb, fleet] => {
                    // Skips fence and backup entries, which have no step number.
                    if let (Ok(run), Ok(step)) = (run.parse(), step.parse()) {
                        history.applied.push(AppliedStep {
                            fleet: (*fleet).to_owned(),
                            run: RunId(run),
                            step: StepId(step),
                            verb: (*verb).to_owned(),
                        });
                    }
                }
                _ => (),
            }
        }
        history
    }
}

fn fleet_and_number(fleet: &str, number: &str) -> Option<(String, u64)> {
    Some((fleet.to_owned(), number.parse().ok()?))
}

impl ClusterDescription {
    /// Parses the script's output. Fails if a field is missing or the cluster is not `pool`.
    pub fn parse(text: &str, pool: &PoolName) -> Result<Self, String> {
        let lines = DescriptionLines::new(text);
        let nodes = lines.nodes()?;
        let addons: Addons = text.lines().filter_map(parse_addon).collect();

        let internal_name = format!("{pool}.pooldeck.internal");
        let endpoint = match lines.get(&["config", "controlPlaneEndpoint"]) {
            Some(text) => parse_endpoint(text, &internal_name, lines.get(&["vrrp"]))?,
            None => nodes
                .iter()
                .find(|node| node.role == Role::ControlPlane)
                .map(|node| Endpoint::Direct(node.address))
                .ok_or("the cluster has neither an endpoint nor a control plane")?,
        };

        // A cluster that pooldeck created has its internal name among the certSANs.
        let adopted = !lines.contains(&["san", &internal_name]) && endpoint != Endpoint::Hosts;

        // The script prints a `cni` line only for Flannel. The other CNIs are add-ons.
        let cni = match lines.get(&["cni"]) {
            Some(_) => Cni::Flannel,
            None => cni_among(&addons),
        };
        let flannel_image = lines.get(&["cni", "flannel"]).unwrap_or_default();

        Ok(Self {
            uid: lines.require(&["cluster"])?.to_owned(),
            settings: ClusterSettings {
                version: lines.require(&["config", "kubernetesVersion"])?.to_owned(),
                pod_cidr: lines.cidr("podSubnet")?,
                service_cidr: lines.cidr("serviceSubnet")?,
                cni,
                flannel: FlannelRelease::of_image(flannel_image),
                addons,
                adopted,
                endpoint,
                external_etcd: lines.get(&["etcd"]).is_some(),
            },
            nodes,
        })
    }

    pub fn node_of(&self, machine: &MachineId) -> Option<&NodeDescription> {
        self.nodes.iter().find(|node| node.machine == *machine)
    }
}

/// The lines that `describe-pool.sh` prints, each split into words.
struct DescriptionLines<'a>(Vec<Vec<&'a str>>);

impl<'a> DescriptionLines<'a> {
    fn new(text: &'a str) -> Self {
        let lines = text.lines().map(|line| line.split_whitespace().collect());
        Self(lines.collect())
    }

    fn contains(&self, words: &[&str]) -> bool {
        self.0.iter().any(|line| line == words)
    }

    /// Returns the first word that follows `prefix` at the start of a line.
    fn get(&self, prefix: &[&str]) -> Option<&'a str> {
        self.0
            .iter()
            .filter(|line| line.starts_with(prefix))
            .find_map(|line| line.get(prefix.len()).copied())
    }

    fn require(&self, prefix: &[&str]) -> Result<&'a str, String> {
        self.get(prefix)
            .ok_or_else(|| format!("the cluster description lacks `{}`", prefix.join(" ")))
    }

    /// Parses the CIDR that kubeadm's configuration has under `key`.
    fn cidr(&self, key: &str) -> Result<Ipv4Net, String> {
        let text = self.require(&["config", key])?;
        text.parse()
            .map_err(|_| format!("invalid {key} CIDR `{text}`"))
    }

    fn nodes(&self) -> Result<Vec<NodeDescription>, String> {
        self.0
            .iter()
            .filter(|line| line.starts_with(&["node"]))
            .map(|line| {
                parse_node(line).ok_or_else(|| format!("invalid node entry `{}`", line.join(" ")))
            })
            .collect()
    }
}

/// Returns the CNI whose add-on is installed.
fn cni_among(addons: &Addons) -> Cni {
    [Cni::Calico, Cni::Cilium]
        .into_iter()
        .find(|cni| cni.addon().is_some_and(|name| addons.contains_key(&name)))
        .unwrap_or(Cni::None)
}

/// Parses `addon NAME INSTALLED/READY RECORD`, where the middle word has two run numbers.
fn parse_addon(line: &str) -> Option<(AddonName, InstalledAddon)> {
    let (name, rest) = line.strip_prefix("addon ")?.split_once(' ')?;
    let (runs, record) = rest.split_once(' ')?;
    let (installed, ready) = runs.split_once('/')?;
    let addon = InstalledAddon {
        complete: !ready.is_empty() && installed == ready,
        ..serde_json::from_str(record).ok()?
    };
    Some((name.parse().ok()?, addon))
}

/// Classifies kubeadm's `controlPlaneEndpoint`.
///
/// `router_id` is from the control plane's keepalived configuration, if it has one.
fn parse_endpoint(
    text: &str,
    internal_name: &str,
    router_id: Option<&str>,
) -> Result<Endpoint, String> {
    let endpoint = HostPort::from_kubeadm(text).map_err(|error| error.message)?;
    if endpoint.host == internal_name {
        return Ok(Endpoint::Hosts);
    }
    if endpoint.host.ends_with(".pooldeck.internal") {
        return Err(format!("endpoint `{endpoint}` belongs to another pool"));
    }

    if endpoint.port == VIP_PORT
        && let Ok(address) = endpoint.host.parse()
        && let Some(Ok(router_id @ 1..)) = router_id.map(str::parse)
    {
        return Ok(Endpoint::Vip { address, router_id });
    }
    Ok(Endpoint::External(endpoint))
}

/// Parses `node NAME MACHINE STATE ADDRESS ROLE CORES MEMORY`.
fn parse_node(line: &[&str]) -> Option<NodeDescription> {
    let [_, name, machine, state, address, role, cores, memory] = line else {
        return None;
    };
    let role = match *role {
        "control-plane" => Role::ControlPlane,
        "worker" => Role::Worker,
        _ => return None,
    };

    Some(NodeDescription {
        name: name.parse().ok()?,
        machine: MachineId((*machine).to_owned()),
        joined: match *state {
            "joined" => true,
            "joining" => false,
            _ => return None,
        },
        address: address.parse().ok()?,
        role,
        capacity: Capacity::new(cores.parse().ok()?, parse_memory(memory)?),
    })
}

/// Parses a memory quantity as the kubelet reports it, such as `4028296Ki`.
fn parse_memory(text: &str) -> Option<Bytes> {
    let bytes = match text.strip_suffix("Ki") {
        Some(kibibytes) => kibibytes.parse::<u64>().ok()?.checked_mul(1024)?,
        None => text.parse().ok()?,
    };
    Some(Bytes(bytes))
}

/// Returns the fleet that the hosts' claims name. If there are several, `prefix` must select one.
pub fn select_fleet(
    servers: &BTreeMap<ServerName, HostEvidence>,
    prefix: Option<&str>,
) -> Result<FleetId, Diagnostic> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for claim in servers.values().filter_map(HostEvidence::claim) {
        // An unreadable claim has no fleet ID.
        if !claim.fleet.is_empty() {
            *counts.entry(&claim.fleet).or_default() += 1;
        }
    }

    let matching: Vec<&str> = counts
        .keys()
        .copied()
        .filter(|fleet| prefix.is_none_or(|prefix| fleet.starts_with(prefix)))
        .collect();
    let error = match (matching.as_slice(), prefix) {
        ([only], _) => return Ok(FleetId((*only).to_owned())),
        ([], Some(prefix)) if !counts.is_empty() => Diagnostic::new(
            ErrorKind::NotFound,
            format!("no reachable server is claimed by fleet `{prefix}`"),
        ),
        ([], _) => {
            let message = "there is nothing to recover: no reachable server has a claim";
            return Err(Diagnostic::new(ErrorKind::NotFound, message)
                .with_hint("check the inventory and SSH access"));
        }
        _ => Diagnostic::new(
            ErrorKind::Conflict,
            "the servers are claimed by more than one fleet",
        ),
    };

    let fleets: Vec<String> = counts
        .iter()
        .map(|(fleet, servers)| format!("{fleet} ({})", count(*servers, "server")))
        .collect();
    Err(error.with_hint(format!("pass `--fleet` with one of: {}", fleets.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DESCRIPTION: &str = "cluster 7f3a\nconfig controlPlaneEndpoint web.pooldeck.internal:6443\n\
        config kubernetesVersion v1.37.3\nconfig podSubnet 10.100.0.0/16\nconfig serviceSubnet 10.200.0.0/16\n\
        node s01 aa joined 10.0.0.11 control-plane 4 4028296Ki\nnode s02 bb joining 10.0.0.12 worker 8 8589934592\n";

    #[test]
    fn rejects_incomplete_cluster_description() {
        let pool: PoolName = "web".parse().unwrap();
        let cluster = ClusterDescription::parse(DESCRIPTION, &pool).unwrap();
        assert_eq!(
            (cluster.settings.version.as_str(), cluster.nodes.len()),
            ("v1.37.3", 2)
        );
        assert_eq!(cluster.nodes[0].capacity.memory, Bytes(4_028_296 << 10));
        assert!(!cluster.nodes[1].joined);
        for line in DESCRIPTION.lines() {
            let cut = DESCRIPTION.replace(line, "");
            let is_optional = line.starts_with("node") || line.contains("controlPlaneEndpoint");
            assert_eq!(
                ClusterDescription::parse(&cut, &pool).is_ok(),
                is_optional,
                "{line}"
            );
        }
        let broken = DESCRIPTION.replace("10.0.0.12", "nowhere");
        assert!(ClusterDescription::parse(&broken, &pool).is_err());
        assert!(ClusterDescription::parse(DESCRIPTION, &"batch".parse().unwrap()).is_err());
    }

    #[test]
    fn derives_the_endpoint_and_origin() {
        let parse = |endpoint: &str, more: &str| {
            let text = DESCRIPTION.replace("web.pooldeck.internal:6443", endpoint) + more;
            let cluster = ClusterDescription::parse(&text, &"web".parse().unwrap()).unwrap();
            (cluster.settings.endpoint, cluster.settings.adopted)
        };
        let external = |text: &str| Endpoint::External(text.parse().unwrap());
        let vip = Endpoint::Vip {
            address: "10.0.0.9".parse().unwrap(),
            router_id: 7,
        };
        let created = "san web.pooldeck.internal\nvrrp 7\n";
        assert_eq!(parse("10.0.0.9:8443", created), (vip, false));
        assert_eq!(parse("lb:8443", created), (external("lb:8443"), false));
        assert_eq!(
            parse("web.pooldeck.internal:6443", created),
            (Endpoint::Hosts, false)
        );
        assert_eq!(
            parse("10.0.0.9:8443", ""),
            (external("10.0.0.9:8443"), true)
        );
        assert_eq!(parse("lb", ""), (external("lb:6443"), true));
        assert_eq!(
            parse("", ""),
            (Endpoint::Direct("10.0.0.11".parse().unwrap()), true)
        );
    }

    #[test]
    fn parses_host_history() {
        let text = "epoch 91c2 9\nbackup 91c2 412\nidle 40\nunit pooldeck-91c2-12-7-1-apply.service\nlast 12\napplied 12 fence apply 91c2\napplied 12 7 apply 91c2\napplied x\n";
        let history = HostHistory::parse(text);
        assert_eq!(history.epoch, Some(("91c2".to_owned(), 9)));
        let applied = AppliedStep {
            fleet: "91c2".to_owned(),
            run: RunId(12),
            step: StepId(7),
            verb: "apply".to_owned(),
        };
        assert_eq!(history.applied, [applied]);
        assert_eq!(
            history.running_units,
            ["pooldeck-91c2-12-7-1-apply.service"]
        );
        assert_eq!((history.last_run, history.idle_secs), (12, Some(40)));
        assert_eq!(
            HostHistory::parse("epoch \nbackup \n"),
            HostHistory::default()
        );
    }
}
