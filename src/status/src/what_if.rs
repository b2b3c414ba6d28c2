//! Predicts what happens to each pool if some servers or zones fail. Changes nothing.
//!
//! Pods are predicted by the scheduling simulation of the previews, and replacements are selected
//! by the same functions as in auto-heal.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Capacity, ClusterStatus, Diagnostic, ErrorKind, Pool, PoolName, Role,
    ServerName,
    cluster::{etcd::Voters, pods::Resources},
    host::stored_data::StoredData,
    name::natural_cmp,
    pool::automation::is_mass_failure,
};
use pooldeck_planner::{
    ops::replace,
    plan::{
        PlanContext, Site,
        format::list,
        pods::{PodImpact, Rescheduling, WorkloadResult},
        procedures::control_planes,
        sizing::{
            candidates::{Candidate, Survey},
            placement,
        },
    },
};
use pooldeck_state::{rules::heal::with_capacities, store::heartbeat::CaptainStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Health, ServerRow,
    format::count,
    resilience::{keeps_control_plane, sum},
    workloads::WorkloadTable,
};
use crate::FleetStatus;

/// Maximum number of server names in the text of one finding.
const LISTED: usize = 5;

/// Limits the failures that [`worst_worker_failure`] simulates, times the pool's members.
const FAILURE_BUDGET: usize = 200;

const MASS_FAILURE: &str = "auto-heal stops in an outage this large";

/// Warning for a prediction that was made from only the pools in an API token's scope.
pub const SCOPE_WARNING: &str = "pools outside this token's scope may take the spares first";

/// The zones and servers that fail together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema, clap::Args)]
#[serde(default, deny_unknown_fields)]
pub struct Failure {
    /// Zones whose servers all fail
    #[arg(long = "zone", value_name = "ZONE", num_args = 1..)]
    pub zones: Vec<String>,
    /// Servers that fail
    #[arg(long = "server", value_name = "NAME", num_args = 1..)]
    pub servers: Vec<ServerName>,
}

impl Failure {
    /// Formats as `r1 fails` or `r1, s07 fail`.
    pub fn describe(&self) -> String {
        let servers = self.servers.iter().map(ServerName::as_str);
        let names: Vec<_> = self
            .zones
            .iter()
            .map(String::as_str)
            .chain(servers)
            .collect();

        let verb = if names.len() == 1 { "fails" } else { "fail" };
        format!("{} {verb}", list(names, 3))
    }

    /// Returns the named servers and those in the named zones, or an error for an unknown name.
    pub fn resolve(&self, status: &FleetStatus) -> Result<BTreeSet<ServerName>, Diagnostic> {
        let not_found = |message: String, hint: String| {
            Diagnostic::new(ErrorKind::NotFound, message).with_hint(hint)
        };

        let mut failed = BTreeSet::new();
        for name in &self.servers {
            let row = status.server(name).ok_or_else(|| {
                let hint = "run `pooldeck server list`".to_owned();
                not_found(format!("server \"{name}\" not found"), hint)
            })?;
            failed.insert(row.name.clone());
        }

        let zones: BTreeSet<_> = status.servers.iter().flat_map(|row| &row.zone).collect();
        if let Some(zone) = self.zones.iter().find(|zone| !zones.contains(zone)) {
            let hint = if zones.is_empty() {
                "set `pooldeck_zone` for the servers in the inventory".to_owned()
            } else {
                format!("the zones are {}", list(zones, 20))
            };
            let message = format!("zone \"{}\" not found", zone.escape_debug());
            return Err(not_found(message, hint));
        }

        for row in &status.servers {
            if let Some(zone) = &row.zone
                && self.zones.contains(zone)
            {
                failed.insert(row.name.clone());
            }
        }
        Ok(failed)
    }
}

/// The predicted result of a [`Failure`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WhatIf {
    /// Every server that fails, including spares.
    pub failed: BTreeSet<ServerName>,
    /// Whether the captain runs on a failed server, so that nothing heals unless another takes over.
    pub stops_captain: bool,
    /// The pools that lose a member, worst first.
    pub pools: Vec<PoolOutcome>,
    /// The other pools.
    pub unaffected: Vec<PoolName>,
}

/// What a failure does to one pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolOutcome {
    pub pool: PoolName,
    /// The members that fail.
    pub failed: Vec<ServerName>,
    /// Whether etcd keeps quorum and an API server remains. `None` if etcd's state is unknown.
    pub keeps_quorum: Option<bool>,
    /// The etcd voters that remain. `None` if etcd is external or its state is unknown.
    pub voters: Option<Voters>,
    /// Whether the API endpoint is the address of a failed server, as in some adopted clusters.
    pub loses_endpoint: bool,
    /// Whether no Ready node is left for pods.
    pub loses_all_nodes: bool,
    /// Where the pods of the failed nodes go, provided that quorum is kept and before any spare
    /// joins. `None` if the cluster's pods are unknown.
    pub pods: Option<Rescheduling>,
    /// The storage replicas on the members that fail.
    pub replicas: BTreeMap<ServerName, StoredData>,
    /// `None` if the pool loses quorum or its API server is unreachable now.
    pub healing: Option<Healing>,
}

/// The spares that would replace a pool's failed members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Healing {
    /// The spares that would join the pool.
    pub spares: BTreeSet<ServerName>,
    /// The failed members for which no suitable spare is left.
    pub unreplaced: Vec<ServerName>,
    /// The failed members for which there are spares, but whose replacement would exceed a quota.
    pub over_quota: Vec<ServerName>,
    /// Whether a spare that this pool could use was assigned to another pool.
    pub is_contested: bool,
    /// Why auto-heal would not start the replacements by itself. `null` if it would.
    pub manual_because: Option<String>,
}

impl WhatIf {
    /// Predicts the result of `failure` from the current observations.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if a server or zone is not in the inventory.
    pub fn new(
        status: &FleetStatus,
        failure: &Failure,
        now: Timestamp,
    ) -> Result<Self, Diagnostic> {
        let failed = failure.resolve(status)?;
        let snapshot = &status.snapshot;
        let fleet = &snapshot.fleet;
        let site = snapshot
            .captain
            .as_ref()
            .map(CaptainStatus::site)
            .unwrap_or_default();
        let context = PlanContext {
            fleet,
            observed: &snapshot.observed,
            now,
            site: &site,
            simulates_drains: true,
        };

        let failed_enabled = failed
            .iter()
            .filter(|name| snapshot.is_enabled(name))
            .count();
        let stops_captain = failed
            .iter()
            .filter_map(|name| context.facts(name)?.machine.as_ref())
            .any(|machine| site.machine.as_ref() == Some(machine));
        let halted = if stops_captain {
            Some("the captain is down")
        } else if snapshot.stop.is_some() {
            Some("an emergency stop is set")
        } else if is_mass_failure(failed_enabled, status.enabled) {
            Some(MASS_FAILURE)
        } else {
            None
        };

        let mut spares = context.survey();
        spares
            .candidates
            .retain(|spare| !failed.contains(spare.name()));
        let mut healer = Healer {
            snapshot,
            context,
            spares,
            taken: BTreeMap::new(),
            halted,
        };

        // Pools get spares by descending priority. Those with auto-heal off come last.
        let mut by_priority: Vec<_> = fleet.pools.values().collect();
        by_priority.sort_by_key(|pool| {
            let is_off = pool.settings.automation.auto_heal == AutomationMode::Off;
            (is_off, Reverse(pool.settings.automation.priority))
        });

        let mut pools = Vec::new();
        let mut unaffected = Vec::new();
        for pool in by_priority {
            // A pool that already has failed members needs spares too.
            let outcome = PoolOutcome::new(status, &mut healer, pool, &failed);
            if outcome.failed.is_empty() {
                unaffected.push(outcome.pool);
            } else {
                pools.push(outcome);
            }
        }

        pools.sort_by_cached_key(|outcome| (Reverse(outcome.health()), outcome.pool.clone()));
        unaffected.sort();
        Ok(Self {
            failed,
            stops_captain,
            pools,
            unaffected,
        })
    }

    /// Returns the findings that concern no single affected pool.
    pub fn findings(&self) -> Vec<(Health, String)> {
        let mut findings = Vec::new();
        if self.stops_captain {
            let text = "The captain stops, so nothing heals unless a standby captain takes over";
            findings.push((Health::Down, text.to_owned()));
        }
        if !self.unaffected.is_empty() {
            let names = list(&self.unaffected, 20);
            findings.push((Health::Ok, format!("Not affected: {names}")));
        }
        findings
    }
}

/// Predicts the failure of each of a pool's busiest workers, and describes the worst for its pods:
/// `losing s04. Some pods may not find a node`. Returns `None` if the pods are unknown.
///
/// This simulates the scheduler, so it is too slow for every status update.
pub fn worst_worker_failure(status: &FleetStatus, pool: &Pool, now: Timestamp) -> Option<String> {
    let cluster = status.cluster(&pool.name, now)?;
    let context = PlanContext {
        fleet: &status.snapshot.fleet,
        observed: &status.snapshot.observed,
        now,
        site: &Site::default(),
        simulates_drains: true,
    };

    let mut workers: Vec<_> = pool.with_role(Role::Worker).map(|(name, _)| name).collect();
    workers.sort_by_key(|name| {
        Reverse(
            cluster
                .nodes
                .get(name.as_str())
                .map(|node| node.requested_millicores),
        )
    });
    workers.truncate(FAILURE_BUDGET.div_ceil(pool.members.len().max(1)));

    let outcomes = workers.into_iter().filter_map(|name| {
        let pods = PodImpact::failure(&context, pool, std::slice::from_ref(name)).rescheduling?;
        Some((name, pods))
    });

    // Certain harm ranks above doubts about placement. Pending pods rank above lost data, because
    // that data may be only an emptyDir.
    let (name, pods) = outcomes.max_by_key(|(_, pods)| {
        let is_uncertain = pods
            .workloads
            .iter()
            .any(|impact| impact.uncertain > impact.likely);
        let is_likely = pods.workloads.iter().any(|impact| impact.likely > 0);
        let has_loss = describe_loss(pods).is_some();
        (pods.pending, has_loss, is_uncertain, is_likely, pods.pods)
    })?;

    let (_, placement) = placement_finding(&pods);
    Some(match describe_loss(&pods) {
        Some(loss) => format!("losing {name}. {loss}. {placement}"),
        None => format!("losing {name}. {placement}"),
    })
}

/// Returns a message with the number of workloads that would lose local data or have a pod that
/// gets no working replacement. Returns `None` if no workload is affected.
fn describe_loss(pods: &Rescheduling) -> Option<String> {
    let affected = pods
        .workloads
        .iter()
        .filter(|impact| impact.loses_data() || impact.result().ends_pods())
        .count();
    if affected == 0 {
        return None;
    }

    let workloads = count(affected, "workload");
    Some(format!("Local data or pods are lost in {workloads}"))
}

/// Describes whether the pods of failed nodes find other nodes.
fn placement_finding(pods: &Rescheduling) -> (Health, String) {
    let workloads = || pods.workloads.iter();
    if pods.pending > 0 {
        let is_exact = workloads().all(|impact| impact.uncertain == 0);
        let bound = if is_exact { "" } else { "At least " };
        let pending = pods.pending;
        let all = count(pods.pods as usize, "pod");
        (
            Health::Degraded,
            format!(
                "{bound}{pending} of {all} cannot be rescheduled{}",
                pods.capacity_bound()
            ),
        )
    } else if workloads().any(|impact| impact.uncertain > impact.likely) {
        (Health::Unknown, "Some pods may not find a node".to_owned())
    } else if workloads().any(|impact| impact.likely > 0) {
        (
            Health::Unknown,
            "The other nodes likely have room for all pods".to_owned(),
        )
    } else if pods.pods == 0 {
        (Health::Ok, "No pod needs another node".to_owned())
    } else {
        let all = count(pods.pods as usize, "pod");
        (Health::Ok, format!("The other nodes have room for {all}"))
    }
}

impl PoolOutcome {
    /// Predicts what losing the `failed` servers does to a pool, and takes its spares from `healer`.
    fn new(
        status: &FleetStatus,
        healer: &mut Healer<'_>,
        pool: &Pool,
        failed: &BTreeSet<ServerName>,
    ) -> Self {
        let context = healer.context;
        let down: Vec<_> = pool
            .members
            .keys()
            .filter(|name| failed.contains(*name))
            .collect();
        let members: Vec<_> = down.iter().copied().cloned().collect();
        let row = status.pool(&pool.name);
        let etcd = row.and_then(|row| row.etcd.as_ref());

        // The row has no readiness while the observations are stale.
        let is_observed = row.is_some_and(|row| row.workers_ready.is_some());
        let cluster = if is_observed {
            context.cluster(pool).ok()
        } else {
            None
        };

        let keeps_quorum = match cluster {
            Some(cluster) => keeps_control_plane(pool, cluster, etcd, &down),
            // Without observations, only the loss of every control plane is certain.
            None if pool
                .with_role(Role::ControlPlane)
                .all(|(name, _)| failed.contains(name)) =>
            {
                Some(false)
            }
            None => None,
        };
        let loses_endpoint = pool
            .endpoint_owner()
            .is_some_and(|owner| failed.contains(owner));

        let mut nodes = pool.workload_nodes().map(|(name, _)| name).peekable();
        let loses_all_nodes = nodes.peek().is_some()
            && nodes.all(|name| {
                let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
                failed.contains(name) || node.is_some_and(|node| !node.ready || node.cordoned)
            });

        let mut pods = None;
        let mut healing = None;
        if let Some(cluster) = cluster {
            if !members.is_empty() {
                pods = PodImpact::failure(&context, pool, &members).rescheduling;
            }
            // A pool that loses its API cannot heal, so it leaves the spares to the others.
            if keeps_quorum != Some(false) && !loses_endpoint {
                healing = Some(healer.heal(pool, cluster, failed));
            }
        }

        let replicas = members
            .iter()
            .map(|name| (name.clone(), context.data(name).replicas()))
            .filter(|(_, replicas)| !replicas.is_empty())
            .collect();

        Self {
            replicas,
            loses_endpoint,
            pool: pool.name.clone(),
            keeps_quorum,
            voters: etcd.map(|etcd| etcd.voters_without(pool, &down)),
            loses_all_nodes,
            pods,
            healing,
            failed: members,
        }
    }

    /// Returns whether the nodes lose the Kubernetes API, so that no pod is replaced.
    pub fn loses_api(&self) -> bool {
        self.keeps_quorum == Some(false) || self.loses_endpoint
    }

    /// Returns `Down` if the pool stops working, and otherwise the worst of its findings, at most
    /// `Degraded`.
    pub fn health(&self) -> Health {
        if self.loses_api() || self.loses_all_nodes {
            return Health::Down;
        }
        let worst = self.findings().into_iter().map(|(health, _)| health).max();
        worst.unwrap_or(Health::Ok).min(Health::Degraded)
    }

    /// Formats as `web goes down (loses s01, s02)`.
    pub fn title(&self) -> String {
        let result = match self.health() {
            Health::Down => "goes down",
            Health::Degraded => "is degraded",
            Health::Ok => "survives",
            _ => "may be affected",
        };
        format!("{} {result} (loses {})", self.pool, list(&self.failed, 3))
    }

    /// Describes the effect on the control plane, on storage, on pods and on healing, in that order.
    pub fn findings(&self) -> Vec<(Health, String)> {
        let remaining = self
            .voters
            .map_or(String::new(), |voters| format!(": {voters} remain"));
        let quorum = match (self.keeps_quorum, self.voters) {
            (Some(true), None) => (
                Health::Unknown,
                "An API server remains, but external etcd is not checked".to_owned(),
            ),
            (Some(true), Some(_)) => (Health::Ok, format!("etcd keeps quorum{remaining}")),
            (Some(false), None) => (Health::Down, "No control plane remains".to_owned()),
            (Some(false), Some(_)) => (Health::Down, format!("etcd loses quorum{remaining}")),
            (None, _) => (Health::Unknown, "The state of etcd is unknown".to_owned()),
        };

        let mut findings = vec![quorum];
        findings.extend(self.replica_finding());
        if self.loses_endpoint {
            let text = "The API endpoint is the address of a failed server";
            findings.push((Health::Down, text.to_owned()));
        }
        if self.loses_api() {
            let text = "Pods on the other nodes keep running, but nothing is rescheduled or healed until the control planes return or a backup is restored";
            findings.push((Health::Down, text.to_owned()));
            return findings;
        }

        findings.extend(self.pod_findings());
        findings.extend(self.healing.iter().flat_map(Healing::findings));
        findings
    }

    /// Names the failed members that hold storage replicas, if there are any.
    fn replica_finding(&self) -> Option<(Health, String)> {
        if self.replicas.is_empty() {
            return None;
        }

        let mut kinds = StoredData::default();
        for replicas in self.replicas.values() {
            kinds.merge(&replicas.without_details());
        }
        let servers = list(self.replicas.keys(), LISTED);
        let text = format!(
            "Loses access to {kinds} on {servers}; only an operator can remove such a server"
        );
        Some((Health::Degraded, text))
    }

    /// Describes whether the pods of the failed nodes find other nodes, and what their workloads lose.
    fn pod_findings(&self) -> Vec<(Health, String)> {
        let Some(pods) = &self.pods else {
            return vec![(Health::Unknown, "The effect on pods is unknown".to_owned())];
        };
        let workloads = || pods.workloads.iter();

        let placement = placement_finding(pods);

        let stop = workloads().filter(|impact| impact.unaffected == 0).count();
        let waiting = workloads()
            .filter(|impact| impact.awaits_node_deletion())
            .count();
        let outages = [
            (stop, "Every replica stops"),
            (
                waiting,
                "StatefulSet pods stay down until their Node is deleted",
            ),
        ];

        let mut findings = vec![placement];
        for (affected, outage) in outages {
            if affected > 0 {
                let text = format!("{outage} in {}", count(affected, "workload"));
                findings.push((Health::Degraded, text));
            }
        }
        findings.extend(describe_loss(pods).map(|text| (Health::Degraded, text)));

        // The first finding covers the doubts about finding a node.
        let doubtful = workloads()
            .filter(|impact| {
                impact.result() == WorkloadResult::Uncertain && impact.uncertain == impact.likely
            })
            .count();
        if doubtful > 0 {
            let text = format!(
                "New pods are not certain to start in {}",
                count(doubtful, "workload")
            );
            findings.push((Health::Unknown, text));
        }
        findings
    }

    /// Returns the workloads with pods on the failed nodes, worst first.
    pub fn workloads(&self) -> WorkloadTable {
        let workloads = self.pods.as_ref().map_or(&[][..], |pods| &pods.workloads);
        WorkloadTable::after_failure(workloads, !self.loses_api())
    }
}

impl Healing {
    /// Moves the `selected` replacements for `members` out of `spares`. If there are none or a quota
    /// of `pool` forbids them, records that instead.
    fn assign(
        &mut self,
        healer: &Healer<'_>,
        pool: &Pool,
        members: &[&ServerName],
        selected: Option<BTreeSet<ServerName>>,
        spares: &mut Vec<Candidate<'_>>,
    ) {
        let Some(selected) = selected else {
            self.unreplaced.extend(members.iter().copied().cloned());
            return;
        };

        let joining = &self.spares | &selected;
        if let Some(failed) = members.first()
            && !healer.quotas_allow(pool, &joining, failed)
        {
            self.over_quota.extend(members.iter().copied().cloned());
            return;
        }

        spares.retain(|spare| !selected.contains(spare.name()));
        self.spares.extend(selected);
    }

    fn findings(&self) -> Vec<(Health, String)> {
        let mut findings = Vec::new();
        if !self.unreplaced.is_empty() {
            let names = list(&self.unreplaced, LISTED);
            let cause = if self.is_contested {
                "; other pools take theirs first"
            } else {
                ""
            };
            findings.push((
                Health::Degraded,
                format!("No spare is left for {names}{cause}"),
            ));
        }

        if !self.over_quota.is_empty() {
            let names = list(&self.over_quota, LISTED);
            let text = format!("Replacing {names} would exceed a quota");
            findings.push((Health::Degraded, text));
        }

        if !self.spares.is_empty() {
            let spares = list(&self.spares, LISTED);
            findings.push(match &self.manual_because {
                None => (Health::Ok, format!("Auto-heal adds {spares}")),
                Some(reason) => (
                    Health::Ok,
                    format!("An operator can add {spares}; {reason}"),
                ),
            });
        }
        findings
    }
}

/// Assigns the surviving spares to one pool after another.
struct Healer<'a> {
    snapshot: &'a pooldeck_state::store::snapshot::Snapshot,
    context: PlanContext<'a>,
    spares: Survey<'a>,
    /// Maps each spare that this prediction has already assigned to the pool that gets it.
    taken: BTreeMap<ServerName, PoolName>,
    /// Why auto-heal would start nothing in any pool.
    halted: Option<&'static str>,
}

impl Healer<'_> {
    /// Selects replacements for the members in `failed` and those that are NotReady already.
    fn heal(
        &mut self,
        pool: &Pool,
        cluster: &ClusterStatus,
        failed: &BTreeSet<ServerName>,
    ) -> Healing {
        let context = &self.context;
        let control_planes = self.down_members(pool, cluster, failed, Role::ControlPlane);
        let workers = self.down_members(pool, cluster, failed, Role::Worker);
        let mut healing = Healing::default();
        if control_planes.is_empty() && workers.is_empty() {
            return healing;
        }

        // The pool can use the compatible spares that no earlier pool has taken, warm ones first.
        let mut survey = self.spares.clone();
        placement::retain_compatible(context, pool, &mut survey);
        let (contested, mut spares): (Vec<_>, Vec<_>) = survey
            .candidates
            .into_iter()
            .partition(|spare| self.taken.contains_key(spare.name()));
        spares.sort_by_key(|spare| !spare.is_warm_for(pool));

        if !control_planes.is_empty() {
            let selected = if context.require_managed_control_plane(pool).is_ok() {
                control_planes::replacements(context, pool, &control_planes, &spares)
            } else {
                None
            };
            healing.assign(self, pool, &control_planes, selected, &mut spares);
        }

        for name in &workers {
            // A worker needs no spare if an earlier run has already replaced its capacity.
            if replace::missing_capacity(context, pool, name) != Capacity::default() {
                let selected = replace::select(context, pool, name, &spares);
                healing.assign(self, pool, &[name], selected, &mut spares);
            }
        }
        for spare in &healing.spares {
            self.taken.insert(spare.clone(), pool.name.clone());
        }

        healing.is_contested = !contested.is_empty();
        healing.manual_because = self.manual_reason(pool, cluster, &control_planes, &workers);
        healing
    }

    /// Returns whether `pool` stays within its quotas if the `joining` spares replace the `failed` server.
    ///
    /// Several pools can share a quota, so the total includes the spares that this prediction has
    /// already assigned to those pools. Other failed servers count until an operator releases them.
    fn quotas_allow(
        &self,
        pool: &Pool,
        joining: &BTreeSet<ServerName>,
        failed: &ServerName,
    ) -> bool {
        let quotas = self.context.fleet.quotas_of(&pool.name);
        quotas.iter().all(|usage| {
            let taken_in_scope = self
                .taken
                .iter()
                .filter(|(_, owner)| usage.quota.scope.covers(owner))
                .map(|(spare, _)| spare);
            let all_joining = with_capacities(&self.context, taken_in_scope.chain(joining));
            usage.allows(&all_joining, Some(failed))
        })
    }

    /// Returns the members with `role` that are in `failed`, or already NotReady outside maintenance.
    fn down_members<'p>(
        &self,
        pool: &'p Pool,
        cluster: &ClusterStatus,
        failed: &BTreeSet<ServerName>,
        role: Role,
    ) -> Vec<&'p ServerName> {
        let mut down = Vec::new();
        for (name, _) in pool.with_role(role) {
            let is_not_ready = cluster
                .nodes
                .get(name.as_str())
                .is_some_and(|node| !node.ready);
            let in_maintenance = self.context.fleet.maintenance_windows.contains_key(name);
            if failed.contains(name) || (is_not_ready && !in_maintenance) {
                down.push(name);
            }
        }
        down
    }

    /// Returns why auto-heal would not replace all of these failed members by itself.
    fn manual_reason(
        &self,
        pool: &Pool,
        cluster: &ClusterStatus,
        control_planes: &[&ServerName],
        workers: &[&ServerName],
    ) -> Option<String> {
        // If auto-heal is off, the inhibitor below gives that as the reason.
        let mode = pool.settings.automation.auto_heal;
        if mode != AutomationMode::Off {
            if let Some(reason) = self.halted {
                return Some(reason.to_owned());
            }
            if is_mass_failure(workers.len(), pool.with_role(Role::Worker).count()) {
                return Some(MASS_FAILURE.to_owned());
            }
        }

        let outage = pooldeck_state::rules::heal::Outage {
            snapshot: self.snapshot,
            context: &self.context,
            pool,
            cluster,
            failed_control_planes: control_planes,
        };

        // Pair each member with the number of repairs before its own. All control planes count as one.
        let first_worker = usize::from(!control_planes.is_empty());
        let repairs = control_planes
            .iter()
            .map(|name| (0, name))
            .chain((first_worker..).zip(workers));
        for (earlier, name) in repairs {
            let Some(reason) = outage.inhibitor(name, earlier) else {
                continue;
            };
            if mode == AutomationMode::Auto {
                return Some(format!("healing {name} is not automatic because {reason}"));
            }
            return Some(reason);
        }
        None
    }
}

/// The unused capacity in one zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneCapacity {
    /// `None` for the servers without a zone.
    pub zone: Option<String>,
    /// The number of enabled servers and pool members.
    pub servers: usize,
    /// The total size of the spare servers.
    pub spare: Capacity,
    /// What pods could still request on the schedulable nodes. `None` if the API server of a pool
    /// with nodes in the zone is unreachable.
    pub unrequested: Option<Resources>,
}

impl ZoneCapacity {
    /// Returns the unused capacity of `servers`, sorted by zone with those in no zone last.
    pub fn of<'a>(status: &FleetStatus, servers: impl Iterator<Item = &'a ServerRow>) -> Vec<Self> {
        let snapshot = &status.snapshot;
        let mut rows_by_zone: BTreeMap<&Option<String>, Vec<&ServerRow>> = BTreeMap::new();
        for row in servers.filter(|row| row.pool.is_some() || snapshot.is_enabled(&row.name)) {
            rows_by_zone.entry(&row.zone).or_default().push(row);
        }

        let mut zones = Vec::new();
        for (zone, rows) in rows_by_zone {
            let parts: Option<Vec<_>> = rows.iter().map(|row| unrequested(status, row)).collect();
            zones.push(Self {
                zone: zone.clone(),
                servers: rows.len(),
                spare: super::SpareTotals::of(rows).capacity,
                unrequested: parts.map(|parts| sum(parts.into_iter())),
            });
        }

        zones.sort_by(|a, b| match (&a.zone, &b.zone) {
            (Some(a), Some(b)) => natural_cmp(a, b),
            (a, b) => b.cmp(a),
        });
        zones
    }
}

/// Returns what pods could still request on a server, or `None` if its cluster's state is unknown.
fn unrequested(status: &FleetStatus, row: &ServerRow) -> Option<Resources> {
    let snapshot = &status.snapshot;
    let Some(pool) = row
        .pool
        .as_ref()
        .and_then(|name| snapshot.fleet.pools.get(name))
    else {
        return Some(Resources::default());
    };
    if !row.role.is_some_and(|role| pool.runs_workloads(role)) {
        return Some(Resources::default());
    }

    // The pool's row has no readiness while the observations are stale.
    status.pool(&pool.name)?.workers_ready?;

    let cluster = snapshot.observed.pools.get(&pool.name)?;
    match cluster.nodes.get(row.name.as_str()) {
        Some(node) if node.is_schedulable() => {
            Some(node.allocatable().saturating_sub(node.requested()))
        }
        _ => Some(Resources::default()),
    }
}
