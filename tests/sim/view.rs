
use std::{collections::BTreeSet, sync::Mutex};

use pooldeck::{
    fleet::{PoolName, Role, ServerName},
    plan::{Action, Request, Step},
    run::{StepProgress, Run, StepState},
    sim::{
        Simulator,
        cluster::{PodController, SimPod},
    },
    store::snapshot::Snapshot,
};

/// The state that invariants are checked against.
pub struct CheckContext<'a> {
    pub rack: &'a Simulator,
    pub fleet: &'a str,
    pub off_limits: &'a BTreeSet<ServerName>,
    /// Claimed servers that recovery left for the operator. They have no store record.
    pub unresolved: &'a Mutex<BTreeSet<ServerName>>,
    pub snapshot: &'a Snapshot,
    pub violations: &'a Mutex<Vec<String>>,
}

pub const fn changes_membership(step: &Step) -> bool {
    matches!(
        step.action,
        Action::Init
            | Action::Join
            | Action::StopKubelet
            | Action::RemoveNode
            | Action::Reset
            | Action::Clean
    )
}

pub fn is_control_plane(view: &CheckContext<'_>, run: &Run, server: &ServerName) -> bool {
    let current = view
        .snapshot
        .fleet
        .pool_of(server)
        .and_then(|pool| pool.members.get(server));
    let planned = run
        .plan()
        .pool
        .as_ref()
        .and_then(|pool| pool.members.get(server));
    current.or(planned)
        .is_some_and(|member| member.role == Role::ControlPlane)
}

/// Returns whether the target's drain is verified and, before its kubelet stops, whether the node
/// is really empty.
pub fn is_drained(view: &CheckContext<'_>, run: &Run, step: &Step) -> bool {
    let mut drains = run
        .progress()
        .filter(|(it, _)| it.target == step.target && it.action == Action::Drain)
        .peekable();
    if drains.peek().is_none() {
        // Lost servers and pools destroyed without a drain have no drain step.
        let resizes = matches!(run.plan().request, Request::Resize(_));
        return !resizes || run.is_force_removed(&step.target);
    }
    let verified = drains.all(|(_, progress)| progress.state == StepState::Verified);
    let pool = run.plan().request.pool().map_or("", PoolName::as_str);
    let empty = view.rack.cluster(pool, |cluster| {
        let here = |pod: &SimPod| {
            pod.node.as_deref() == Some(step.target.as_str()) && pod.owner != PodController::SimNode
        };
        !cluster
            .pods
            .iter()
            .any(|pod| here(pod) && pod.terminates_at.is_none())
    });
    verified && (step.action != Action::StopKubelet || empty != Some(false))
}

/// A control plane may leave only when its pool is destroyed, and only after the workers.
pub fn may_leave(view: &CheckContext<'_>, run: &Run, step: &Step) -> bool {
    if !is_control_plane(view, run, &step.target) {
        return true;
    }
    match &run.plan().request {
        Request::Destroy(params) if params.without_drain => true,
        Request::Destroy(params) => {
            let nodes = view.rack.nodes(params.pool.as_str()).unwrap_or_default();
            let may_remain = |node: &str| {
                let node: ServerName = node.parse().unwrap();
                is_control_plane(view, run, &node) || run.skipped.contains_key(&node)
            };
            nodes.iter().all(|node| may_remain(node))
        }
        Request::Clean(_) => true,
        _ => false,
    }
}

/// Returns each live pool with the etcd voters that were stopped, or with none if it still has
/// quorum.
pub fn quorum_losses(view: &CheckContext<'_>) -> Vec<(String, Vec<ServerName>)> {
    let is_destroying = |pool: &str| {
        let mut runs = view.snapshot.runs.values().filter(|run| run.is_open());
        runs.any(|run| {
            matches!(&run.plan().request, Request::Destroy(params) if params.pool.as_str() == pool)
        })
    };
    // A pool being created is unrelated to an earlier cluster of the same name.
    let is_creating = |pool: &str| {
        let mut runs = view.snapshot.runs.values().filter(|run| run.is_open());
        runs.any(|run| {
            let creates_pool =
                matches!(&run.plan().request, Request::Create(params) if params.pool.as_str() == pool);
            let mut steps = run.progress();
            let is_initialized = |(step, it): (&Step, &StepProgress)| {
                step.action == Action::Init && it.state == StepState::Verified
            };
            creates_pool && !steps.any(is_initialized)
        })
    };
    view.rack.with(|world| {
        let clusters = world.clusters.iter();
        let newest = |id: &u64, pool: &str| {
            let mut later = world.clusters.range(id + 1..);
            !later.any(|(_, it)| it.pool == pool)
        };
        let live = clusters.filter(|(id, it)| {
            let known = view.snapshot.fleet.pools.contains_key(it.pool.as_str());
            known && newest(id, &it.pool) && !is_destroying(&it.pool) && !is_creating(&it.pool)
        });
        live
            .map(|(id, cluster)| {
                let stopped = |name: &&ServerName| {
                    let machine = world.machines.get(*name);
                    machine.is_none_or(|it| {
                        let own = it.disk.kubernetes.as_ref();
                        !it.disk.kubelet || own.is_none_or(|own| own.cluster != *id)
                    })
                };
                let voters = cluster.etcd.iter().filter(|(_, votes)| **votes);
                let voters: Vec<&ServerName> = voters.map(|(name, _)| name).collect();
                let lost: Vec<ServerName> =
                    voters.iter().copied().filter(stopped).cloned().collect();
                // A cluster whose only nodes are stopped voters is already destroyed.
                let others = cluster
                    .nodes
                    .keys()
                    .any(|node| !lost.iter().any(|it| it.as_str() == node));
                let has_quorum = lost.len() * 2 < voters.len() || !others;
                (cluster.pool.clone(), if has_quorum { Vec::new() } else { lost })
            })
            .collect()
    })
}
