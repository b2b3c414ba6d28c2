//! The output of `what-if`.

use pooldeck_model::{PoolName, ServerName};
use pooldeck_status::{
    Health,
    what_if::{Healing, PoolOutcome, WhatIf, ZoneCapacity},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{CapacityJson, plan::WorkloadJson};

/// Output of `what-if`.
#[derive(Serialize, JsonSchema)]
pub struct WhatIfJson {
    /// Every server that fails, including spares.
    failed_servers: Vec<ServerName>,
    /// Whether the captain runs on one of them.
    stops_captain: bool,
    /// The pools that lose a member, worst first.
    pools: Vec<PoolOutcomeJson>,
    unaffected_pools: Vec<PoolName>,
    /// The unused capacity of each zone before the failure.
    zones: Vec<ZoneJson>,
}

impl WhatIfJson {
    pub fn new(result: WhatIf, zones: Vec<ZoneCapacity>) -> Self {
        Self {
            failed_servers: result.failed.into_iter().collect(),
            stops_captain: result.stops_captain,
            pools: result.pools.into_iter().map(Into::into).collect(),
            unaffected_pools: result.unaffected,
            zones: zones.into_iter().map(Into::into).collect(),
        }
    }
}

/// What a failure does to one pool.
#[derive(Serialize, JsonSchema)]
struct PoolOutcomeJson {
    name: PoolName,
    /// `down`, `degraded`, `unknown` or `ok`.
    result: Health,
    failed_servers: Vec<ServerName>,
    /// The failed servers that hold storage replicas.
    servers_with_replicas: Vec<ServerName>,
    /// Whether etcd keeps quorum and an API server remains. `null` if the state of etcd is unknown.
    keeps_quorum: Option<bool>,
    /// Whether the API endpoint is the address of a failed server.
    loses_endpoint: bool,
    /// The healthy etcd voters that remain. `null` if etcd is external or its state is unknown.
    etcd_voters: Option<usize>,
    /// A lower bound on the pods that become unschedulable, before any spare joins. `null` if the
    /// pods are unknown or the pool loses its API server.
    unschedulable_pods: Option<u32>,
    /// The workloads with pods on the failed nodes, worst first. `null` if the pods are unknown or the
    /// pool loses its API server.
    workloads: Option<Vec<WorkloadJson>>,
    /// `null` if quorum is lost or the API server is unreachable now.
    healing: Option<Healing>,
}

impl From<PoolOutcome> for PoolOutcomeJson {
    fn from(outcome: PoolOutcome) -> Self {
        // Without the Kubernetes API no pod is replaced, so the prediction does not apply.
        let pods = if outcome.loses_api() {
            None
        } else {
            outcome.pods.as_ref()
        };

        Self {
            result: outcome.health(),
            loses_endpoint: outcome.loses_endpoint,
            keeps_quorum: outcome.keeps_quorum,
            etcd_voters: outcome.voters.map(|voters| voters.healthy),
            unschedulable_pods: pods.map(|pods| pods.pending),
            workloads: pods.map(|pods| pods.workloads.iter().map(Into::into).collect()),
            name: outcome.pool,
            failed_servers: outcome.failed,
            servers_with_replicas: outcome.replicas.into_keys().collect(),
            healing: outcome.healing,
        }
    }
}

/// The unused capacity in one zone.
#[derive(Serialize, JsonSchema)]
struct ZoneJson {
    /// `null` for the servers without a zone.
    zone: Option<String>,
    /// The number of enabled servers and pool members.
    servers: usize,
    /// The total size of the spare servers.
    spare: CapacityJson,
    /// The allocatable CPU of the zone's nodes that no pod requests.
    /// `null` if the API server of a pool is unreachable.
    unrequested_millicores: Option<u64>,
    unrequested_memory_bytes: Option<u64>,
}

impl From<ZoneCapacity> for ZoneJson {
    fn from(capacity: ZoneCapacity) -> Self {
        Self {
            zone: capacity.zone,
            servers: capacity.servers,
            spare: capacity.spare.into(),
            unrequested_millicores: capacity.unrequested.map(|resources| resources.millicores),
            unrequested_memory_bytes: capacity.unrequested.map(|resources| resources.memory.0),
        }
    }
}
