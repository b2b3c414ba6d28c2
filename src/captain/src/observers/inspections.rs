//! Inspects each pool's etcd, API servers and endpoint over SSH, through one control plane at a time.
//!
//! An inspection also evaluates the pool's gates, and counts the pods of the workloads that a run has
//! left unavailable.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    panic::AssertUnwindSafe,
    sync::Arc,
};

use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use pooldeck_external::{k8s::ClusterApi, ssh::Transport};
use pooldeck_model::{
    Pool, PoolName, Role, Script, Server,
    cluster::{
        control_plane::{ControlPlaneStatus, Inspection},
        etcd::EtcdStatus,
    },
    health::{FaultKind, INSPECTION_INTERVAL},
};
use pooldeck_planner::plan::script::env::space_separated;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::object_inspection::ObjectInspection;
use crate::{captain_state::CaptainState, channel::CaptainInput, runs::workload_outcome};

/// Time between inspections while something is down. It is short enough to observe the end of a
/// failover before that would be reported as a fault.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(8);

/// How many inspections it takes at most to test the port of every kubelet, which is ten minutes.
const MAX_KUBELET_TURNS: usize = 20;

/// Each test is a process on the control plane.
const MAX_SUSPECTED_KUBELETS: usize = 16;

/// The inspections in flight, at most one per pool.
#[derive(Default)]
pub struct Inspections {
    tasks: BTreeMap<PoolName, AbortOnDropHandle<()>>,
    /// Pools whose next inspection must start as soon as possible.
    requested: BTreeSet<PoolName>,
}

impl Inspections {
    /// Makes an inspection of the pool due, even if one is in flight.
    pub fn request(&mut self, pool: &PoolName) {
        self.requested.insert(pool.clone());
    }

    /// Records that the pool's inspection has reported its result.
    pub fn finish(&mut self, pool: &PoolName) {
        self.tasks.remove(pool);
    }

    /// Starts the inspections that are due.
    pub fn start_due(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        api: &Arc<dyn ClusterApi>,
        sender: &mpsc::Sender<CaptainInput>,
        now: Timestamp,
    ) {
        let pools = &state.snapshot.fleet.pools;
        self.tasks.retain(|name, _| pools.contains_key(name));
        self.requested.retain(|name| pools.contains_key(name));

        for pool in pools.values() {
            // A pool that is being created has no entry until it has an API server.
            let Some(cluster) = state.snapshot.observed.pools.get(&pool.name) else {
                continue;
            };

            // A request outlasts an inspection in flight, which may predate it.
            if self.tasks.contains_key(&pool.name) {
                continue;
            }
            let was_requested = self.requested.remove(&pool.name);
            if !was_requested
                && let Some(inspection) = &cluster.inspection
                && is_current(state, pool, inspection, now)
            {
                continue;
            }

            let observers = observers(state, pool, now);
            let servers = observers.iter().map(|(server, _)| server);
            let objects = ObjectInspection::new(state, pool, servers, Arc::clone(api));
            let transport = Arc::clone(transport);
            let sender = sender.clone();
            let name = pool.name.clone();
            let pool = pool.clone();
            let task = tokio::spawn(async move {
                let inspect_all = async {
                    let (view, objects) =
                        tokio::join!(best_view(&*transport, &pool, &observers), objects.run());
                    view.map(|status| objects.add_to(status))
                };

                // Without a result, the pool would never be inspected again.
                let result = AssertUnwindSafe(inspect_all)
                    .catch_unwind()
                    .await
                    .unwrap_or_else(|_| Err("internal error: the inspection panicked".to_owned()));
                let inspection = Inspection { at: now, result };
                drop(
                    sender
                        .send(CaptainInput::Inspected {
                            pool: pool.name,
                            inspection,
                        })
                        .await,
                );
            });
            self.tasks.insert(name, AbortOnDropHandle::new(task));
        }
    }
}

/// Returns whether `inspection` is recent and complete enough that no new one is due.
fn is_current(state: &CaptainState, pool: &Pool, inspection: &Inspection, now: Timestamp) -> bool {
    // Another inspection would get the same timestamp, and so be just as obsolete.
    if inspection.at == now {
        return true;
    }

    let cluster = state.snapshot.observed.pools.get(&pool.name);
    let mut onsets = cluster.into_iter().flat_map(|cluster| &cluster.onsets);
    let has_network_fault = onsets.any(|onset| onset.kind == FaultKind::PodNetwork);
    let mut disruptions = cluster.into_iter().flat_map(|cluster| &cluster.disruptions);
    let is_recovering = disruptions
        .any(|disruption| workload_outcome::has_recovered(&disruption.workload, inspection));

    let interval = match &inspection.result {
        Ok(status) if !status.covers(pool) || !status.covers_gates(pool) => return false,
        // A workload's recovery is journaled only after a second inspection confirms it.
        Ok(status) if is_recovering || status.invalid_gate(pool).is_some() => RETRY_INTERVAL,
        Ok(status) if status.all_work() && !has_network_fault => INSPECTION_INTERVAL,
        _ => RETRY_INTERVAL,
    };

    // A run that has released a control plane since then has made the result obsolete.
    let released_at = &state.snapshot.fleet.released_at;
    let mut changes = pool
        .with_role(Role::ControlPlane)
        .filter_map(|(name, _)| released_at.get(name));
    state.is_in_epoch(inspection.at, now)
        && (SignedDuration::ZERO..interval).contains(&now.duration_since(inspection.at))
        && !changes.any(|at| (inspection.at..=now).contains(at))
}

/// Returns the reachable control planes, each with its script. Those that last worked come first.
fn observers(state: &CaptainState, pool: &Pool, now: Timestamp) -> Vec<(Server, Script)> {
    let fleet = &state.snapshot.fleet;
    let observed = &state.snapshot.observed;
    let inspection = observed
        .pools
        .get(&pool.name)
        .and_then(|cluster| cluster.inspection.as_ref());
    let previous = inspection.and_then(|inspection| inspection.result.as_ref().ok());

    let mut names: Vec<_> = pool
        .with_role(Role::ControlPlane)
        .map(|(name, _)| name)
        .collect();
    names.retain(|name| {
        observed
            .servers
            .get(*name)
            .is_none_or(|status| status.error.is_none())
    });
    names.sort_by_key(|name| {
        previous
            .and_then(|status| status.api_servers.get(*name))
            .is_none_or(Result::is_err)
    });

    let kubelets = space_separated(kubelets_to_test(state, pool, previous, now));
    let script = ControlPlaneStatus::script(pool).with("POOLDECK_KUBELETS", &kubelets);

    names
        .into_iter()
        .filter_map(|name| {
            let script = state.bind_to_machine(script.clone(), name);
            Some((fleet.servers.get(name)?.clone(), script))
        })
        .collect()
}

/// Returns the addresses of the members whose kubelet's port is tested: those that are suspected of a
/// firewall, and a share of the others in turn.
fn kubelets_to_test(
    state: &CaptainState,
    pool: &Pool,
    previous: Option<&ControlPlaneStatus>,
    now: Timestamp,
) -> Vec<IpAddr> {
    let cluster = state.snapshot.observed.pools.get(&pool.name);
    let onsets = cluster.map_or(&[][..], |cluster| &cluster.onsets);

    let turns = pool.members.len().clamp(1, MAX_KUBELET_TURNS);
    let round = now.as_second() / INSPECTION_INTERVAL.as_secs();
    let turn = usize::try_from(round).unwrap_or_default() % turns;

    let mut suspects = Vec::new();
    let mut due = Vec::new();
    for (index, (name, member)) in pool.members.iter().enumerate() {
        if state.snapshot.observed.current_facts(name).is_none() {
            continue;
        }

        let was_silent =
            previous.is_some_and(|status| status.silent_kubelets.contains(&member.address));
        let has_symptom = onsets
            .iter()
            .any(|onset| onset.server.as_ref() == Some(name) && onset.kind.needs_evidence());
        if was_silent || has_symptom {
            suspects.push(member.address);
        } else if index % turns == turn {
            due.push(member.address);
        }
    }

    suspects.truncate(MAX_SUSPECTED_KUBELETS);
    [suspects, due].concat()
}

/// Returns the first report in which etcd has quorum, or else the healthiest one. A control
/// plane that is cut off from the others sees them all as down.
async fn best_view(
    transport: &dyn Transport,
    pool: &Pool,
    observers: &[(Server, Script)],
) -> Result<ControlPlaneStatus, String> {
    let mut best = Err("no control plane is reachable over SSH".to_owned());
    for (server, script) in observers {
        let view = inspect(transport, pool, server, script).await;
        if view
            .as_ref()
            .is_ok_and(|status| is_conclusive(pool, status))
        {
            return view;
        }

        // Any report beats an error, because `None` is less than `Some`.
        let working = view.as_ref().ok().map(ControlPlaneStatus::working);
        if working >= best.as_ref().ok().map(ControlPlaneStatus::working) {
            best = view;
        }
    }
    best
}

/// Returns whether the report makes it unnecessary to ask another control plane.
fn is_conclusive(pool: &Pool, status: &ControlPlaneStatus) -> bool {
    let Some(voters) = status.etcd().map(EtcdStatus::voters) else {
        return status.all_work();
    };

    // A member that has lost its data can report a quorum of its own.
    let majority = pool.with_role(Role::ControlPlane).count() / 2 + 1;
    voters.has_quorum() && voters.healthy >= majority
}

/// Runs `script`, which is [`ControlPlaneStatus::script`], on one control plane.
///
/// # Errors
/// Why it gave no complete report.
pub(crate) async fn inspect(
    transport: &dyn Transport,
    pool: &Pool,
    server: &Server,
    script: &Script,
) -> Result<ControlPlaneStatus, String> {
    let result = transport.preflight(server, script).await;
    let output = result.map_err(|error| error.summary())?.output;
    ControlPlaneStatus::parse(&output, pool).map_err(|error| format!("{}: {error}", server.name))
}
