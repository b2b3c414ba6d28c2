//! The largest single failure that a pool survives.
//!
//! This runs on every status update, so it compares resource totals. [`super::what_if`] simulates
//! the scheduler for one given failure.

use std::{collections::BTreeMap, fmt};

use pooldeck_model::{
    ClusterStatus, Fleet, NodeStatus, Pool, Role, ServerName,
    cluster::{etcd::EtcdStatus, pods::Resources},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The extent of a single failure, from smallest to largest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FailureDomain {
    /// Any one worker, but not a control plane.
    Worker,
    /// Any one member.
    Server,
    /// All members in any one zone.
    Zone,
}

/// The failures that a pool survives in its current state.
///
/// A pool survives if etcd keeps quorum, its API endpoint remains and a node can still run pods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Resilience {
    /// The largest failure that the pool always survives. `null` if it cannot lose any worker.
    pub survives: Option<FailureDomain>,
    /// Whether the total pod requests fit on the nodes that are left after the failure in `survives`.
    pub pods_fit: bool,
    /// Why the pool does not survive the next larger failure, such as `losing r1 loses etcd quorum`.
    pub limit: Option<String>,
}

/// Formats as `any one server; losing r1 loses etcd quorum`.
impl fmt::Display for Resilience {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.survives {
            None => "no failure",
            Some(FailureDomain::Worker) => "any one worker",
            Some(FailureDomain::Server) => "any one server",
            Some(FailureDomain::Zone) => "any one zone",
        })?;

        if self.survives.is_some() && !self.pods_fit {
            f.write_str(", with too little room for its pods")?;
        }
        if let Some(limit) = &self.limit {
            write!(f, "; {limit}")?;
        }
        Ok(())
    }
}

impl Resilience {
    /// Assesses a pool from its observed nodes and etcd members. Returns `None` if stacked etcd has
    /// not been inspected.
    pub(super) fn of(
        fleet: &Fleet,
        pool: &Pool,
        cluster: &ClusterStatus,
        etcd: Option<&EtcdStatus>,
    ) -> Option<Self> {
        if etcd.is_none() && !pool.external_etcd {
            return None;
        }

        let mut result = Self {
            survives: None,
            pods_fit: false,
            limit: None,
        };
        result.limit = result.find_limit(fleet, &Baseline::new(pool, cluster, etcd));

        if pool.external_etcd {
            let limit = result
                .limit
                .map(|limit| format!("{limit}; "))
                .unwrap_or_default();
            result.limit = Some(format!("{limit}external etcd is not checked"));
        }
        Some(result)
    }

    /// Tries ever larger failures, and records the largest that the pool always survives. Returns
    /// why it does not survive the next one.
    fn find_limit(&mut self, fleet: &Fleet, baseline: &Baseline<'_>) -> Option<String> {
        let pool = baseline.pool;
        let zones = members_by_zone(fleet, pool);
        let zoned: usize = zones.values().map(Vec::len).sum();

        // Each failure has a name, and the servers that it takes down.
        let workers: Vec<_> = pool
            .with_role(Role::Worker)
            .map(|(name, _)| (name.as_str(), vec![name]))
            .collect();
        let servers: Vec<_> = pool
            .members
            .keys()
            .map(|name| (name.as_str(), vec![name]))
            .collect();

        for (domain, failures) in [
            (FailureDomain::Worker, workers),
            (FailureDomain::Server, servers),
            (FailureDomain::Zone, zones.into_iter().collect()),
        ] {
            let mut pods_fit = true;
            for (name, down) in &failures {
                if let Some(outage) = baseline.outage_without(down) {
                    return Some(format!("losing {name} {outage}"));
                }
                pods_fit &= baseline.pods_fit_without(down);
            }

            // A member without a zone could be in any of them.
            if domain == FailureDomain::Zone && zoned < pool.members.len() {
                return Some("not every member has a zone".to_owned());
            }
            if !failures.is_empty() {
                self.survives = Some(domain);
                self.pods_fit = pods_fit;
            }
        }
        None
    }
}

/// The current state of a pool, against which each failure is assessed.
struct Baseline<'a> {
    pool: &'a Pool,
    cluster: &'a ClusterStatus,
    etcd: Option<&'a EtcdStatus>,
    /// The server whose own address is the API endpoint, if any.
    endpoint: Option<&'a ServerName>,
    /// The schedulable nodes that run workloads. The totals below are theirs.
    nodes: BTreeMap<&'a ServerName, &'a NodeStatus>,
    allocatable: Resources,
    requested: Resources,
}

impl<'a> Baseline<'a> {
    fn new(pool: &'a Pool, cluster: &'a ClusterStatus, etcd: Option<&'a EtcdStatus>) -> Self {
        let nodes: BTreeMap<&ServerName, &NodeStatus> = pool
            .workload_nodes()
            .filter_map(|(name, _)| Some((name, cluster.nodes.get(name.as_str())?)))
            .filter(|(_, node)| node.is_schedulable())
            .collect();
        let allocatable = sum(nodes.values().copied().map(NodeStatus::allocatable));
        let requested = sum(nodes.values().copied().map(NodeStatus::requested));

        Self {
            pool,
            cluster,
            etcd,
            endpoint: pool.endpoint_owner(),
            nodes,
            allocatable,
            requested,
        }
    }

    /// Describes the outage that losing `down` causes, or returns `None` if the pool survives.
    fn outage_without(&self, down: &[&ServerName]) -> Option<&'static str> {
        let stops_control_plane = down.iter().any(|name| self.pool.is_control_plane(name));
        if stops_control_plane
            && keeps_control_plane(self.pool, self.cluster, self.etcd, down) != Some(true)
        {
            return Some(control_plane_outage(self.pool));
        }
        if self.endpoint.is_some_and(|owner| down.contains(&owner)) {
            return Some(NO_ENDPOINT);
        }

        let lost = down.iter().filter(|name| self.nodes.contains_key(**name));
        if lost.count() == self.nodes.len() {
            return Some(NO_NODE);
        }
        None
    }

    /// Returns whether the other nodes have enough CPU and memory, in total, for all requests.
    fn pods_fit_without(&self, down: &[&ServerName]) -> bool {
        let lost = down
            .iter()
            .filter_map(|name| self.nodes.get(*name))
            .map(|node| node.allocatable());
        self.allocatable
            .saturating_sub(sum(lost))
            .covers(self.requested)
    }
}

const NO_ENDPOINT: &str = "loses the API endpoint";
const NO_NODE: &str = "leaves no node for pods";

/// Describes the loss of the pool's control plane, as the end of a sentence that starts with "losing".
const fn control_plane_outage(pool: &Pool) -> &'static str {
    if pool.external_etcd {
        "stops the API server"
    } else {
        "loses etcd quorum"
    }
}

pub(super) fn sum(parts: impl Iterator<Item = Resources>) -> Resources {
    parts.fold(Resources::default(), Resources::saturating_add)
}

/// Returns whether an API server and an etcd quorum remain while `down` are off. `None` if that
/// depends on the state of etcd, and `etcd` is `None`.
pub(super) fn keeps_control_plane(
    pool: &Pool,
    cluster: &ClusterStatus,
    etcd: Option<&EtcdStatus>,
    down: &[&ServerName],
) -> Option<bool> {
    let mut remaining = pool
        .with_role(Role::ControlPlane)
        .filter(|(name, _)| !down.contains(name));

    if pool.external_etcd {
        let node = |name: &ServerName| cluster.nodes.get(name.as_str());
        return Some(remaining.any(|(name, _)| node(name).is_some_and(NodeStatus::is_kubelet_up)));
    }

    if remaining.next().is_none() {
        return Some(false);
    }
    Some(etcd?.voters_without(pool, down).has_quorum())
}

fn members_by_zone<'a>(fleet: &'a Fleet, pool: &'a Pool) -> BTreeMap<&'a str, Vec<&'a ServerName>> {
    let mut zones: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for name in pool.members.keys() {
        if let Some(zone) = fleet
            .servers
            .get(name)
            .and_then(|server| server.zone.as_deref())
        {
            zones.entry(zone).or_default().push(name);
        }
    }
    zones
}

/// What a pool loses with a zone.
#[derive(Clone, Copy)]
pub(super) enum ZoneLoss<'a> {
    /// Too many control planes: `count` of them, including `member`.
    ControlPlanes {
        count: usize,
        member: &'a ServerName,
    },
    Endpoint,
    Nodes,
}

impl ZoneLoss<'_> {
    /// Describes the outage, as the end of a sentence that starts with "losing".
    pub(super) const fn outage(self, pool: &Pool) -> &'static str {
        match self {
            Self::ControlPlanes { .. } => control_plane_outage(pool),
            Self::Endpoint => NO_ENDPOINT,
            Self::Nodes => NO_NODE,
        }
    }
}

/// Returns a zone whose failure takes the pool down even while every other member is healthy.
///
/// This depends only on where the members are, so it does not change during a reboot or an outage.
pub(super) fn fatal_zone<'a>(fleet: &'a Fleet, pool: &'a Pool) -> Option<(&'a str, ZoneLoss<'a>)> {
    let control_planes = pool.with_role(Role::ControlPlane).count();
    let needed = if pool.external_etcd {
        1
    } else {
        control_planes / 2 + 1
    };
    let nodes = pool.workload_nodes().count();
    let endpoint = pool.endpoint_owner();

    for (zone, names) in members_by_zone(fleet, pool) {
        let roles = || names.iter().map(|name| pool.members[*name].role);
        let lost_control_planes = roles().filter(|role| *role == Role::ControlPlane).count();
        let lost_nodes = roles().filter(|role| pool.runs_workloads(*role)).count();

        let loss = if control_planes - lost_control_planes < needed
            && let Some(member) = names
                .iter()
                .copied()
                .rfind(|name| pool.is_control_plane(name))
        {
            ZoneLoss::ControlPlanes {
                count: lost_control_planes,
                member,
            }
        } else if endpoint.is_some_and(|owner| names.contains(&owner)) {
            ZoneLoss::Endpoint
        } else if nodes > 0 && lost_nodes == nodes {
            ZoneLoss::Nodes
        } else {
            continue;
        };
        return Some((zone, loss));
    }
    None
}
