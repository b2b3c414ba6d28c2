//! Checks each pod that a step has removed, according to the simulated API server.
//!
//! These rules are written from the documentation, and share no code with the drain.

use pooldeck_model::{RunId, ServerName};
use pooldeck_planner::{
    ops::Request,
    plan::{
        Action,
        procedures::gates::{BATCH, PACED},
    },
};
use pooldeck_sim::session::PodRemoval;
use pooldeck_state::run::Run;

use super::{CheckContext, Invariant, InvariantChecker};

impl InvariantChecker {
    /// Checks the pods that were removed since the last call.
    pub(super) fn check_pod_removals(&self, view: &CheckContext<'_>) {
        for removal in view.sim.take_pod_removals() {
            let (call, pod) = (&removal.call, &removal.pod);
            let require = |invariant, holds, text: &str| {
                self.require(invariant, view.violations, holds, || {
                    let run = call.env("POOLDECK_RUN");
                    format!("{} of run {run} removed {}: {text}", call.script, pod.name)
                });
            };

            // Other steps delete only their own pod, and those of a Node that they remove.
            if call.script != Action::Drain.script() {
                let is_test_pod = pod.name.starts_with("kube-system/pooldeck-smoke-");
                let is_on_removed_node = call.script == Action::RemoveNode.script()
                    && pod.node.as_deref() == Some(call.env("POOLDECK_NODE"));
                require(
                    Invariant::EvictedByDrain,
                    is_test_pod || is_on_removed_node,
                    "the step is not a drain",
                );
                continue;
            }

            let id = RunId(call.env("POOLDECK_RUN").parse().unwrap());
            let run = view.snapshot.runs.get(&id);
            let Some(run) = run.or_else(|| view.lost?.runs.get(&id)) else {
                require(Invariant::Planned, false, "there is no such run");
                continue;
            };

            require(
                Invariant::EvictedByDrain,
                pod.node.as_deref() == Some(call.env("POOLDECK_NODE")),
                "it is on another node",
            );
            if !removal.is_eviction {
                require(
                    Invariant::PdbRespected,
                    is_deletion_forced(run, &removal),
                    "it was deleted without an eviction, and no operator forced that",
                );
            }
            if pod.named().loses_data() {
                require(
                    Invariant::LossesConfirmed,
                    is_loss_confirmed(run, &removal),
                    "the preview did not list its loss",
                );
            }
            if call.env(PACED) == "1" && removal.was_ready && is_replaced_first(run, &removal) {
                let key = pod.controller().key();
                require(
                    Invariant::StaysUp,
                    removal.siblings.ready > 0 || is_forced(run, &removal, "replacement", &key),
                    "it was the last Ready pod, and the preview promised no outage",
                );
            }
            if call.env(PACED) == "1" && removal.was_ready {
                let mut tracked = self.tracked.lock().unwrap();
                let follows_replica = tracked
                    .evicted_replicas
                    .iter()
                    .any(|other| is_same_drain(other, &removal));
                if follows_replica {
                    require(
                        Invariant::Paced,
                        !is_too_early(run, &removal),
                        "it was the last Ready pod, and a replacement was starting",
                    );
                }
                if removal.siblings.ready > 0 {
                    tracked.evicted_replicas.push(removal.clone());
                }
            }
        }
    }
}

/// Returns whether an operator has forced `CAUSE:SUBJECT` for the drain's node.
fn is_forced(run: &Run, removal: &PodRemoval, cause: &str, subject: &str) -> bool {
    let node: ServerName = removal.call.env("POOLDECK_NODE").parse().unwrap();
    let overrides = run.overrides();
    let keys = overrides.get(&node);
    keys.is_some_and(|keys| keys.contains(&format!("{cause}:{subject}")))
}

fn is_deletion_forced(run: &Run, removal: &PodRemoval) -> bool {
    let pod = &removal.pod;
    is_forced(run, removal, "pdb", &pod.workload)
        || ["multiple-pdbs", "webhook", "api-error"]
            .iter()
            .any(|cause| is_forced(run, removal, cause, &pod.name))
}

fn is_loss_confirmed(run: &Run, removal: &PodRemoval) -> bool {
    let key = removal.pod.named().workload_key();
    let mut listed = run.plan().summary.pods.losing();

    matches!(run.plan().request, Request::Destroy(_))
        || listed.any(|loss| loss.pod.workload_key() == key)
        || is_forced(run, removal, "data-loss", &removal.pod.name)
}

/// Returns whether the preview has said, without any reservation, that the pod's replacement starts first.
fn is_replaced_first(run: &Run, removal: &PodRemoval) -> bool {
    let mut workloads = run.plan().summary.pods.workloads().iter();
    workloads.any(|impact| {
        impact.workload == removal.pod.controller()
            && impact.is_replaced_first
            && impact.concerns().is_empty()
    })
}

/// Returns whether two pods of one workload were evicted for the same batch of a run.
fn is_same_drain(first: &PodRemoval, second: &PodRemoval) -> bool {
    let is_equal = |name| first.call.env(name) == second.call.env(name);
    first.pod.workload == second.pod.workload && is_equal("POOLDECK_RUN") && is_equal(BATCH)
}

/// Returns whether the drain has taken a workload's last Ready pod while another was starting.
fn is_too_early(run: &Run, removal: &PodRemoval) -> bool {
    let PodRemoval {
        call,
        pod,
        siblings,
        ..
    } = removal;
    let workload = pod.controller();

    // The pods of a Job do not stand in for each other, and a pod without a node may need this one.
    if siblings.ready > 0 || siblings.starting == 0 || siblings.unscheduled > 0 || workload.is_job()
    {
        return false;
    }

    // The operator has accepted that the workload loses pods.
    let key = workload.key();
    let is_predicted = ["POOLDECK_PREDICTED_LOSSES", "POOLDECK_PREDICTED_WAITS"]
        .iter()
        .any(|name| call.env(name).contains(&format!("{key}=")));
    !is_predicted && !is_forced(run, removal, "replacement", &key)
}
