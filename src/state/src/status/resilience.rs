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
        self.limit.iter().try_for_each(|it| write!(f, "; {it}"))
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
        let nodes: BTreeMap<&ServerName, &NodeStatus> = pool
            .workload_nodes()
            .filter_map(|(name, _)| Some((name, cluster.nodes.get(name.as_str())?)))
            .filter(|(_, node)| node.is_schedulable())
            .collect();
        let allocatable = sum(nodes.values().copied().map(NodeStatus::allocatable));
        let requested = sum(nodes.values().copied().map(NodeStatus::requested));
        let endpoint = pool.endpoint_owner();
        // Returns whether the pods fit without `down`, or the outage that losing them causes.
        let assess = |down: &[&ServerName]| {
            let lost = || down.iter().filter_map(|it| nodes.get(it).copied());
            let stops_control_plane = down.iter().any(|it| pool.is_control_plane(it));
            if stops_control_plane && keeps_control_plane(pool, cluster, etcd, down) != Some(true) {
                return Err(control_plane_outage(pool));
            }
            if endpoint.is_some_and(|it| down.contains(&it)) {
                return Err(NO_ENDPOINT);
            }
            if lost().count() == nodes.len() {
                return Err(NO_NODE);
            }
            let left = allocatable.saturating_sub(sum(lost().map(NodeStatus::allocatable)));
            Ok(left.covers(requested))
        };

        let each = |role: Option<Role>| -> Vec<(&str, Vec<&ServerName>)> {
            let members = pool.members.iter();
            let members = members.filter(|(_, it)| role.is_none_or(|role| role == it.role));
            members
                .map(|(name, _)| (name.as_str(), vec![name]))
                .collect()
        };
        let zones = members_by_zone(fleet, pool);
        let zoned: usize = zones.values().map(Vec::len).sum();
        let mut result = Self {
            survives: None,
            pods_fit: false,
            limit: None,
        };
        for (domain, failures) in [
            (FailureDomain::Worker, each(Some(Role::Worker))),
            (FailureDomain::Server, each(None)),
            (FailureDomain::Zone, zones.into_iter().collect()),
        ] {
            let fits = failures.iter().try_fold(true, |fits, (name, down)| {
                let outage = |outage| format!("losing {name} {outage}");
                Ok(assess(down).map_err(outage)? && fits)
            });
            match fits {
                Err(limit) => result.limit = Some(limit),
                Ok(_) if domain == FailureDomain::Zone && zoned < pool.members.len() => {
                    result.limit = Some("not every member has a zone".to_owned());
                }
                Ok(_) if failures.is_empty() => (),
                Ok(fits) => (result.survives, result.pods_fit) = (Some(domain), fits),
            }
            if result.limit.is_some() {
                break;
            }
        }
        if pool.external_etcd {
            let limit = result.limit.map(|it| format!("{it}; ")).unwrap_or_default();
            result.limit = Some(format!("{limit}external etcd is not checked"));
        }
        Some(result)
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
        if let Some(zone) = fleet.servers.get(name).and_then(|it| it.zone.as_deref()) {
            zones.entry(zone).or_default().push(name);
        }
    }
    zones
}

/// Describes a zone whose failure takes the pool down even while every other member is healthy.
///
/// This depends only on where the members are, so it does not change during a reboot or an outage.
pub(super) fn fatal_zone(fleet: &Fleet, pool: &Pool) -> Option<String> {
    let control_planes = pool.with_role(Role::ControlPlane).count();
    let needed = if pool.external_etcd {
        1
    } else {
        control_planes / 2 + 1
    };
    let (nodes, endpoint) = (pool.workload_nodes().count(), pool.endpoint_owner());
    members_by_zone(fleet, pool)
        .iter()
        .find_map(|(zone, names)| {
            let roles = || names.iter().map(|name| pool.members[*name].role);
            let lost = roles().filter(|it| *it == Role::ControlPlane).count();
            let outage = if lost > 0 && control_planes - lost < needed {
                control_plane_outage(pool)
            } else if endpoint.is_some_and(|it| names.contains(&it)) {
                NO_ENDPOINT
            } else if nodes > 0 && roles().filter(|it| pool.runs_workloads(*it)).count() == nodes {
                NO_NODE
            } else {
                return None;
            };
            Some(format!("losing zone {zone} {outage}"))
        })
}
