//! The order of evictions. [`decide`] is a pure function of the pods on the node and their workloads.
//!
//! There are four rules:
//!
//! 1. **Stages.** The less of an eviction an uncordon can undo, the later it comes. Only the pods of
//!    the earliest [`Stage`] that still has any are evicted. One that is blocked holds back all later
//!    stages, but one that is terminating does not. Within a stage, pods leave in the same round, except
//!    that those whose eviction takes down an admission webhook follow the others.
//! 2. **Recovery before loss.** Beyond the first stage, nothing is evicted while a workload that this
//!    drain has evicted lacks its replacement.
//! 3. **Pacing.** If the nodes of the batch have all healthy pods of a workload with several, those
//!    leave one at a time, and the nodes take turns by name. That ends once a pod is healthy elsewhere.
//! 4. **Replacement first.** A Deployment's last healthy pod is released from its ReplicaSet, and leaves
//!    only once a pod is healthy elsewhere. See [`replace_first`](super::replace_first).
//!
//! Rules 2 and 3 do not wait for a replacement that needs this node back, or the rest of this drain.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::cluster::{blocked_pod::PodLoss, scheduling::Workload};

use super::{
    candidate::Candidate,
    replicas::{Replicas, Workloads},
    settings::Settings,
};

/// When a pod is evicted, from first to last.
///
/// A pod is *lost* if nothing will continue its work: it has no controller, has a local
/// PersistentVolume, runs to completion as a Job's pod does, or the preview predicted no replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The pod is replaced and loses nothing, or has already finished.
    Harmless,
    /// It loses something, and has a PodDisruptionBudget. A budget can block the drain for good, which
    /// must show before anything else is lost. Only the budget of a `VolumeServer` cannot be tried so early.
    Protected,
    /// Like `LosesLocalData`, but it has a claim, which a volume server on the node may serve.
    VolumeClientWithLocalData,
    /// Like `Lost`, but it has a claim, which a volume server on the node may serve.
    LostVolumeClient,
    /// It may serve volumes to other pods. Longhorn releases its budget only after those have left.
    VolumeServer,
    /// It is replaced, but without its `emptyDir`, ephemeral volume or `hostPath`.
    LosesLocalData,
    Lost,
}

/// A pod's [`Stage`], and whether its eviction takes down an admission webhook. The replacements of the
/// other pods may need that webhook.
type Turn = (Stage, bool);

const FIRST_TURN: Turn = (Stage::Harmless, false);

/// What a drain does in one round.
#[derive(Debug, Default)]
pub struct Decision<'a> {
    pub evictions: Vec<Eviction<'a>>,
    pub waits: Vec<Wait>,
}

#[derive(Debug)]
pub struct Eviction<'a> {
    pub candidate: &'a Candidate,
    /// Only one pod of its workload may leave in this round. All are listed, because a budget may
    /// refuse one and allow another: an operator protects its primary until a replica has moved.
    pub is_paced: bool,
    pub action: Action,
}

/// What is done with a pod whose turn it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Evict,
    /// It is its Deployment's last healthy pod, so its replacement starts first if that is possible.
    Release,
    /// It is released, and its replacement is healthy.
    EndRelease,
}

/// A workload that the drain waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    pub workload: Workload,
    pub available: u32,
    pub needed: u32,
    pub reason: WaitReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// Another node of the batch evicts its replica first.
    Turn,
    /// Its released pod keeps serving until the replacement is healthy.
    Released,
    /// An evicted pod still holds its name, quota and volumes.
    Leaving,
    /// Other pods are down until the node returns, and this workload may need them.
    Stranded,
    /// It lacks a healthy pod for any other reason.
    Short,
}

/// Decides which pods are evicted now, and which workloads the drain waits for.
///
/// The drain is complete when the node has no candidates and this returns no waits.
pub fn decide<'a>(
    candidates: &'a [Candidate],
    workloads: &Workloads,
    settings: &Settings<'_>,
    now: Timestamp,
) -> Decision<'a> {
    // The new pod of such a Deployment may need a pod of a later stage to move first.
    let (dependent, others): (Vec<_>, Vec<_>) = candidates
        .iter()
        .filter(|candidate| !candidate.is_terminating())
        .partition(|Candidate { pod, .. }| {
            pod.release.is_some() && workloads.get(&pod.workload).is_abandoned
        });
    let (stage, due) = earliest_stage(others, settings);
    let mut evictions = Vec::new();
    let mut awaited = BTreeSet::new();

    let mut is_stage_held = false;
    for (workload, replicas) in workloads
        .evicted()
        .filter(|(_, replicas)| replicas.is_short())
    {
        let may_wait = may_wait_for(replicas, settings);
        if may_wait && stage > Some(FIRST_TURN) {
            is_stage_held = true;
            awaited.insert(workload.clone());
        }

        // A removal cannot be undone, so it ends only when every evicted workload is back. A node that
        // returns leaves that to the next gate.
        if settings.removes_node && (may_wait || stage.is_none()) {
            awaited.insert(workload.clone());
        }
    }

    let due = due.into_iter().filter(|_| !is_stage_held);
    for candidate in due.chain(dependent) {
        let workload = candidate.pod.replaced_by();
        let replicas = workloads.get(&workload);

        let is_serving = candidate.pod.is_healthy(now) && !candidate.is_recreated;
        let is_paced = is_serving && needs_pacing(&workload, replicas, settings);
        let action = if !is_serving {
            Some(Action::Evict)
        } else if candidate.pod.release.is_some() {
            action_for_released(replicas)
        } else if is_paced {
            (!replicas.is_short() && has_turn(replicas, settings)).then_some(Action::Evict)
        } else {
            action_for_serving(&workload, replicas, settings)
        };

        if let Some(action) = action {
            evictions.push(Eviction {
                candidate,
                is_paced,
                action,
            });
        } else {
            awaited.insert(workload);
        }
    }

    let has_stranded_pods = has_stranded_pods(workloads, settings);
    let waits = awaited.into_iter().map(|workload| {
        let replicas = workloads.get(&workload);
        Wait {
            available: replicas.available,
            needed: replicas.needed,
            reason: wait_reason(replicas, has_stranded_pods),
            workload,
        }
    });
    Decision {
        evictions,
        waits: waits.collect(),
    }
}

/// Returns what is done with a healthy pod that is released, or `None` if it must wait.
const fn action_for_released(replicas: &Replicas) -> Option<Action> {
    // The Deployment was scaled to zero, or the operator has given it up.
    if replicas.needed == 0 {
        return Some(Action::Evict);
    }
    if replicas.healthy_elsewhere == 0 {
        return None;
    }
    Some(Action::EndRelease)
}

/// Returns what is done with a healthy pod that needs no pacing, or `None` if it must wait.
fn action_for_serving(
    workload: &Workload,
    replicas: &Replicas,
    settings: &Settings<'_>,
) -> Option<Action> {
    let is_last = replicas.healthy == 1 && replicas.healthy_elsewhere == 0;
    if !is_last || replicas.needed == 0 || !settings.replaces_first(workload) {
        return Some(Action::Evict);
    }
    if replicas.has_new_ready_pod {
        return None;
    }

    // If one new pod cannot start before the node returns, another cannot either.
    if !may_wait_for(replicas, settings) && !settings.is_promised(workload) {
        return Some(Action::Evict);
    }
    Some(Action::Release)
}

/// Returns the earliest stage that has one of the `pending` pods, and its pods.
fn earliest_stage<'a>(
    mut pending: Vec<&'a Candidate>,
    settings: &Settings<'_>,
) -> (Option<Turn>, Vec<&'a Candidate>) {
    let has_volume_server = pending.iter().any(|candidate| may_serve_volumes(candidate));
    let stage_of = |candidate: &Candidate| {
        let serves_webhook = settings.serves_webhook(&candidate.pod.workload);
        (
            stage(candidate, has_volume_server, settings),
            serves_webhook,
        )
    };

    let earliest = pending.iter().map(|candidate| stage_of(candidate)).min();
    pending.retain(|candidate| Some(stage_of(candidate)) == earliest);
    (earliest, pending)
}

fn stage(candidate: &Candidate, has_volume_server: bool, settings: &Settings<'_>) -> Stage {
    let pod = &candidate.pod;
    if pod.phase.has_ended() || candidate.is_recreated {
        return Stage::Harmless;
    }
    if may_serve_volumes(candidate) {
        return Stage::VolumeServer;
    }

    let loss = candidate.loss();
    let is_lost = matches!(loss, Some(PodLoss::Volume | PodLoss::Bare))
        || pod.runs_to_completion
        || pod.job.is_some()
        || settings.predicted_losses(&pod.workload) > 0;
    if !is_lost && loss.is_none() {
        return Stage::Harmless;
    }
    if !candidate.budgets.is_empty() {
        return Stage::Protected;
    }

    let is_volume_client = has_volume_server && !pod.claims.is_empty();
    match (is_volume_client, is_lost) {
        (true, false) => Stage::VolumeClientWithLocalData,
        (true, true) => Stage::LostVolumeClient,
        (false, false) => Stage::LosesLocalData,
        (false, true) => Stage::Lost,
    }
}

/// Returns whether the pod looks like a storage system's: an operator controls it, it has a budget,
/// and it mounts no claim itself.
fn may_serve_volumes(candidate: &Candidate) -> bool {
    let pod = &candidate.pod;
    let has_operator = !pod.workload.has_built_in_controller() && !pod.workload.is_bare_pod();
    has_operator && pod.is_active() && !candidate.budgets.is_empty() && pod.claims.is_empty()
}

/// Returns whether waiting for a workload's replacement can help.
const fn may_wait_for(replicas: &Replicas, settings: &Settings<'_>) -> bool {
    if replicas.is_abandoned {
        return false;
    }

    // A pod that finds no other node can return together with this one.
    settings.removes_node || !replicas.has_unschedulable_pod
}

/// Returns whether evicting all of a workload's pods at once would take it down.
fn needs_pacing(workload: &Workload, replicas: &Replicas, settings: &Settings<'_>) -> bool {
    // A Job serves no requests, and a single pod cannot be spared by any order.
    let has_several = replicas.healthy > 1 || replicas.before > 1;
    if workload.is_job() || !has_several {
        return false;
    }

    replicas.healthy_elsewhere == 0 && replicas.needed > 0 && may_wait_for(replicas, settings)
}

/// Returns whether this node evicts the workload's next pod. The drains of a batch run concurrently, so
/// they must agree on that without asking each other.
fn has_turn(replicas: &Replicas, settings: &Settings<'_>) -> bool {
    replicas.is_unordered || replicas.first_node.as_deref() == Some(settings.node)
}

/// Returns whether any evicted pod stays down until the node returns.
fn has_stranded_pods(workloads: &Workloads, settings: &Settings<'_>) -> bool {
    !settings.removes_node
        && workloads.evicted().any(|(workload, replicas)| {
            let needs_node =
                replicas.has_unschedulable_pod || settings.predicted_losses(workload) > 0;
            needs_node && replicas.healthy < replicas.before
        })
}

const fn wait_reason(replicas: &Replicas, has_stranded_pods: bool) -> WaitReason {
    if replicas.has_released_pod && replicas.healthy_elsewhere == 0 {
        WaitReason::Released
    } else if !replicas.is_short() {
        WaitReason::Turn
    } else if replicas.is_leaving {
        WaitReason::Leaving
    } else if has_stranded_pods {
        WaitReason::Stranded
    } else {
        WaitReason::Short
    }
}
