//! The input to recovery: what hosts, clusters and the state backup report, and the parsers for it.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use jiff::Timestamp;

use crate::{
    model::{
        Bytes, Capacity, Claim, Facts, FleetId, MachineId, PoolName, Role, RunId, Server,
        ServerName,
    },
    plan::StepId,
    store::snapshot::Snapshot,
};

/// Everything collected about a fleet whose store was lost.
#[derive(Debug, Clone)]
pub struct Evidence {
    pub at: Timestamp,
    pub fleet: FleetId,
    /// Every server that was contacted, by inventory name.
    pub servers: BTreeMap<ServerName, HostEvidence>,
    /// The newest usable state backup.
    pub backup: Option<FetchedBackup>,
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

/// Traces of past controller activity on a host (`assets/steps/witness.sh`).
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

/// A state backup downloaded from a host.
#[derive(Debug, Clone)]
pub struct FetchedBackup {
    pub server: ServerName,
    pub revision: u64,
    pub snapshot: Snapshot,
    /// The raw records, by key.
    pub records: BTreeMap<String, String>,
}

/// A cluster as described by its API server (`assets/steps/describe-pool.sh`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterDescription {
    /// A UID that is stable for the cluster's lifetime.
    pub uid: String,
    /// Kubernetes version, such as `v1.33.13`.
    pub version: String,
    pub pod_cidr: Ipv4Net,
    pub service_cidr: Ipv4Net,
    pub nodes: Vec<NodeDescription>,
}

/// A Node object as reported by the API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeDescription {
    pub name: ServerName,
    pub machine: MachineId,
    /// The node's pod CIDR; `None` if its join never completed.
    pub pod_cidr: Option<Ipv4Net>,
    pub address: std::net::IpAddr,
    pub role: Role,
    pub capacity: Capacity,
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
                ["heard", fleet, number] => history.epoch = fleet_and_number(fleet, number),
                ["copy", fleet, number] => history.backup = fleet_and_number(fleet, number),
                ["touched", seconds] => history.idle_secs = seconds.parse().ok(),
                ["work", unit] => history.running_units.push((*unit).to_owned()),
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
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        let field = |prefix: &[&str]| {
            let mut matching = lines.iter().filter(|line| line.starts_with(prefix));
            let value = matching.find_map(|line| line.get(prefix.len()));
            let missing = || format!("its API does not say `{}`", prefix.join(" "));
            value.map(ToString::to_string).ok_or_else(missing)
        };
        let cidr = |key: &str| {
            let text = field(&["config", key])?;
            let cidr = text.parse();
            cidr.map_err(|_| format!("`{key}` of its API is `{text}`, which is no range"))
        };
        let endpoint = field(&["config", "controlPlaneEndpoint"])?;
        if !endpoint.starts_with(&format!("{pool}.pooldeck.internal:")) {
            return Err(format!(
                "the cluster on it is `{endpoint}`, not pool `{pool}`"
            ));
        }
        Ok(Self {
            uid: field(&["cluster"])?,
            version: field(&["config", "kubernetesVersion"])?,
            pod_cidr: cidr("podSubnet")?,
            service_cidr: cidr("serviceSubnet")?,
            nodes: lines
                .iter()
                .filter(|line| line[..].first() == Some(&"node"))
                .map(|line| {
                    parse_node(line)
                        .ok_or_else(|| format!("`{}` is no node of ours", line.join(" ")))
                })
                .collect::<Result<_, _>>()?,
        })
    }

    pub fn node_of(&self, machine: &MachineId) -> Option<&NodeDescription> {
        self.nodes.iter().find(|node| node.machine == *machine)
    }
}

fn parse_node(line: &[&str]) -> Option<NodeDescription> {
    let [_, name, machine, pod_cidr, address, role, cores, memory] = line else {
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
        pod_cidr: pod_cidr.parse().ok(),
        address: address.parse().ok()?,
        role,
        capacity: Capacity::new(cores.parse().ok()?, parse_memory(memory)?),
    })
}

/// Parses a memory quantity as the kubelet reports it, such as `4028296Ki`.
fn parse_memory(text: &str) -> Option<Bytes> {
    let number = text.strip_suffix("Ki");
    let bytes = number.map_or_else(
        || text.parse().ok(),
        |number| number.parse::<u64>().ok()?.checked_mul(1024),
    );
    bytes.map(Bytes)
}

/// Returns the fleet that the hosts' claims name. If there are several, `prefix` must select one.
pub fn select_fleet(
    servers: &BTreeMap<ServerName, HostEvidence>,
    prefix: Option<&str>,
) -> Result<FleetId, String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for claim in servers.values().filter_map(HostEvidence::claim) {
        // An unreadable claim has no fleet ID.
        if !claim.fleet.is_empty() {
            *counts.entry(&claim.fleet).or_default() += 1;
        }
    }
    let wanted = |fleet: &&str| prefix.is_none_or(|prefix| fleet.starts_with(prefix));
    let matching: Vec<&str> = counts.keys().copied().filter(wanted).collect();
    match (matching.as_slice(), prefix) {
        ([only], _) => Ok(FleetId((*only).to_owned())),
        ([], None) => Err(
            "no server that answers is claimed by a fleet: there is nothing to recover\nhint: `pooldeck` begins a new fleet"
                .to_owned(),
        ),
        ([], Some(prefix)) => Err(format!(
            "no server that answers is claimed by fleet `{prefix}`\nhint: {}",
            format_counts(&counts)
        )),
        (_, _) => Err(format!(
            "servers are claimed by more than one fleet: {}\nhint: name yours with `--fleet ID`; the servers of the others stay `not ours`",
            format_counts(&counts)
        )),
    }
}

fn format_counts(counts: &BTreeMap<&str, usize>) -> String {
    let parts = counts
        .iter()
        .map(|(fleet, count)| format!("{fleet} holds {count}"));
    let parts: Vec<String> = parts.collect();
    if parts.is_empty() {
        "no fleet holds a server that answers".to_owned()
    } else {
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DESCRIPTION: &str = "cluster 7f3a\nconfig controlPlaneEndpoint web.pooldeck.internal:6443\n\
        config kubernetesVersion v1.33.13\nconfig podSubnet 10.100.0.0/16\nconfig serviceSubnet 10.200.0.0/16\n\
        node s01 aa 10.100.0.0/24 10.0.0.11 control-plane 4 4028296Ki\nnode s02 bb - 10.0.0.12 worker 8 8589934592\n";

    #[test]
    fn rejects_incomplete_cluster_description() {
        let pool: PoolName = "web".parse().unwrap();
        let cluster = ClusterDescription::parse(DESCRIPTION, &pool).unwrap();
        assert_eq!(
            (cluster.version.as_str(), cluster.nodes.len()),
            ("v1.33.13", 2)
        );
        assert_eq!(cluster.nodes[0].capacity.memory, Bytes(4_028_296 << 10));
        assert_eq!(cluster.nodes[1].pod_cidr, None);
        for line in DESCRIPTION.lines() {
            let cut = DESCRIPTION.replace(line, "");
            let is_node = line.starts_with("node");
            assert_eq!(
                ClusterDescription::parse(&cut, &pool).is_ok(),
                is_node,
                "{line}"
            );
        }
        let broken = DESCRIPTION.replace("10.0.0.12", "nowhere");
        assert!(ClusterDescription::parse(&broken, &pool).is_err());
        assert!(ClusterDescription::parse(DESCRIPTION, &"batch".parse().unwrap()).is_err());
    }

    #[test]
    fn parses_host_history() {
        let text = "heard 91c2 9\ncopy 91c2 412\ntouched 40\nwork pooldeck-91c2-12-7-1-apply.service\nlast 12\napplied 12 fence apply 91c2\napplied 12 7 apply 91c2\napplied x\n";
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
            HostHistory::parse("heard \ncopy \n"),
            HostHistory::default()
        );
    }
}
