//! JSON output of a plan preview.

use pooldeck_model::{Diagnostic, FleetLabel, Role, cluster::pods::Resources};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        Action, Confirmation, ExcludedServer, MemberChange, NearMatch, Phase, Step,
        pods::{
            AffectedPod, Allocatable, DataFate, PoolLoad, Rescheduling, WorkloadImpact,
            WorkloadResult, WorkloadVerdict, risk::CertainSize,
        },
    },
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{CapacityJson, DesiredJson};

/// Keeps a list of the preview from being shortened, as it would be for display.
const NO_LIMIT: usize = usize::MAX;

/// Output of an operation with `--plan-only`, or with nothing to do.
#[derive(Serialize, JsonSchema)]
pub struct PlanJson {
    /// The value for `--plan`.
    id: String,
    fleet: FleetLabel,
    /// The request as a command line.
    request: String,
    pool: Option<String>,
    title: String,
    nothing_to_do: bool,
    /// Why no server can be removed.
    cannot_shrink: Option<Diagnostic>,
    /// Workloads and data that will be lost.
    lost: Vec<String>,
    /// Expected obstacles, such as PodDisruptionBudgets.
    blocked: Vec<String>,
    /// Temporary disruptions, such as API downtime.
    warnings: Vec<String>,
    affected_pods: Vec<PodJson>,
    rescheduling: Option<ReschedulingJson>,
    /// Workloads with evicted pods, worst first. Empty if `rescheduling` is `null`.
    workloads: Vec<WorkloadJson>,
    /// A worker that could be removed instead, without harming any pod.
    safer_removal: Option<String>,
    /// For a shrink by size whose pods are not certain to fit: the nearest size at which they are.
    certain_size: Option<CertainSizeJson>,
    capacity: CapacityChangeJson,
    /// `null` unless the plan creates or resizes a pool.
    allocatable: Option<AllocatableJson>,
    quorum: QuorumJson,
    /// Failures that the control planes tolerate afterwards. Set only if they or the endpoint change.
    survives: Vec<String>,
    incoming: Vec<MemberChangeJson>,
    outgoing: Vec<MemberChangeJson>,
    excluded: Vec<ExcludedJson>,
    /// What happens if a step fails.
    rollback: Vec<String>,
    /// What the planner could not check.
    unknown: Vec<String>,
    notes: Vec<String>,
    near_match: Option<NearMatchJson>,
    confirm: ConfirmationJson,
    steps: Vec<PlannedStepJson>,
    /// The plan that starts when this one succeeds, such as the second half of a move.
    next: Option<Box<PlanJson>>,
}

impl From<&Plan> for PlanJson {
    fn from(plan: &Plan) -> Self {
        let summary = &plan.summary;
        let capacity = CapacityChangeJson {
            before: summary.before.into(),
            after: summary.after.into(),
            desired: pooldeck_model::Size::from(summary.desired).into(),
        };
        let quorum = QuorumJson {
            before: summary.quorum.before.into(),
            lowest: summary.quorum.lowest.into(),
            after: summary.quorum.after.into(),
        };

        Self {
            id: plan.id.0.clone(),
            fleet: summary.fleet.clone(),
            request: plan.request.to_string(),
            pool: plan.request.pool().map(ToString::to_string),
            title: summary.title.clone(),
            nothing_to_do: plan.is_empty(),
            cannot_shrink: summary.cannot_shrink.clone(),
            lost: summary.all_lost(NO_LIMIT),
            blocked: summary.all_blocked(NO_LIMIT),
            warnings: summary.disruptions(),
            affected_pods: summary.pods.affected.iter().map(Into::into).collect(),
            rescheduling: summary.pods.rescheduling.as_ref().map(Into::into),
            workloads: summary.pods.listed_workloads().map(Into::into).collect(),
            safer_removal: summary.pods.safer_removal.as_ref().map(ToString::to_string),
            certain_size: summary.pods.certain_size.as_ref().map(Into::into),
            capacity,
            allocatable: summary.allocatable.map(Into::into),
            quorum,
            survives: summary.survives.clone(),
            incoming: summary.incoming.iter().map(Into::into).collect(),
            outgoing: summary.outgoing.iter().map(Into::into).collect(),
            excluded: summary.excluded.iter().map(Into::into).collect(),
            rollback: summary.rollback.clone(),
            unknown: summary.unknown.clone(),
            notes: [
                &summary.effects[..],
                &summary.preview_cautions,
                &summary.cautions,
                &summary.notes,
            ]
            .concat(),
            near_match: summary.near_match.as_ref().map(Into::into),
            confirm: summary.confirm.clone().into(),
            steps: plan.steps.iter().map(Into::into).collect(),
            next: plan.next.as_deref().map(|next| Box::new(next.into())),
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "with", rename_all = "lowercase")]
enum ConfirmationJson {
    /// Requires `--yes`.
    Yes,
    /// Requires `--confirm NAME`.
    Name { name: String, reason: String },
}

impl From<Confirmation> for ConfirmationJson {
    fn from(confirmation: Confirmation) -> Self {
        match confirmation {
            Confirmation::Yes => Self::Yes,
            Confirmation::TypeName { name, reason } => Self::Name { name, reason },
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct CertainSizeJson {
    /// Total capacity of the remaining workers.
    capacity: CapacityJson,
    /// The command line that requests it.
    request: String,
}

impl From<&CertainSize> for CertainSizeJson {
    fn from(size: &CertainSize) -> Self {
        Self {
            capacity: size.capacity.into(),
            request: size.request.clone(),
        }
    }
}

/// Total capacity of the workers.
#[derive(Serialize, JsonSchema)]
struct CapacityChangeJson {
    before: CapacityJson,
    after: CapacityJson,
    desired: DesiredJson,
}

/// What pods can request on the schedulable nodes after the run.
#[derive(Serialize, JsonSchema)]
struct AllocatableJson {
    total: ResourcesJson,
    /// What the worst failure of one server leaves.
    after_failure: ResourcesJson,
    /// How many pods of the size in `--fit` are certain to fit.
    fitting_pods: Option<u32>,
    /// The same after one failure, or after as many as `--survive` gives.
    fitting_pods_after_failure: Option<u32>,
}

impl From<Allocatable> for AllocatableJson {
    fn from(allocatable: Allocatable) -> Self {
        Self {
            total: allocatable.total.into(),
            after_failure: allocatable.after_failure.into(),
            fitting_pods: allocatable.fit.map(|count| count.pods),
            fitting_pods_after_failure: allocatable.fit.map(|count| count.after_failure),
        }
    }
}

/// etcd membership before, at the worst moment of and after the run.
#[derive(Serialize, JsonSchema)]
struct QuorumJson {
    before: EtcdMembersJson,
    lowest: EtcdMembersJson,
    after: EtcdMembersJson,
}

#[derive(Serialize, JsonSchema)]
struct EtcdMembersJson {
    healthy: u8,
    total: u8,
}

impl From<(u8, u8)> for EtcdMembersJson {
    fn from((healthy, total): (u8, u8)) -> Self {
        Self { healthy, total }
    }
}

/// A server that joins or leaves.
#[derive(Serialize, JsonSchema)]
struct MemberChangeJson {
    server: String,
    role: Role,
    capacity: CapacityJson,
    reason: String,
    /// The pool that a joining server last left.
    previous_pool: Option<String>,
}

impl From<&MemberChange> for MemberChangeJson {
    fn from(change: &MemberChange) -> Self {
        Self {
            server: change.server.to_string(),
            role: change.role,
            capacity: change.capacity.into(),
            reason: change.reason.clone(),
            previous_pool: change.previous_pool.as_ref().map(ToString::to_string),
        }
    }
}

/// A server that could not be selected.
#[derive(Serialize, JsonSchema)]
struct ExcludedJson {
    server: String,
    reason: String,
}

impl From<&ExcludedServer> for ExcludedJson {
    fn from(excluded: &ExcludedServer) -> Self {
        Self {
            server: excluded.server.to_string(),
            reason: excluded.reason.clone(),
        }
    }
}

/// The smaller selection that `--accept-less` would use.
#[derive(Serialize, JsonSchema)]
struct NearMatchJson {
    servers: Vec<String>,
    capacity: CapacityJson,
}

impl From<&NearMatch> for NearMatchJson {
    fn from(near_match: &NearMatch) -> Self {
        Self {
            servers: near_match.servers.iter().map(ToString::to_string).collect(),
            capacity: near_match.capacity.into(),
        }
    }
}

/// A pod that cannot simply be evicted and recreated elsewhere.
#[derive(Serialize, JsonSchema)]
struct PodJson {
    name: String,
    server: String,
    /// `null` if no controller recreates the pod.
    owner: Option<String>,
    local_data: bool,
    local_volume: bool,
    /// PodDisruptionBudgets that prevent its eviction.
    blocked_by: Vec<String>,
    /// Whether it is blocked although it is not Ready or is crash-looping.
    unhealthy: bool,
}

impl From<&AffectedPod> for PodJson {
    fn from(AffectedPod { server, pod, .. }: &AffectedPod) -> Self {
        Self {
            name: pod.name.clone(),
            server: server.to_string(),
            owner: pod.owner.clone(),
            local_data: pod.local_data,
            local_volume: pod.local_volume,
            blocked_by: pod.blocked_by.clone(),
            unhealthy: pod.unhealthy,
        }
    }
}

/// The prediction for the evicted pods of one workload.
#[derive(Serialize, JsonSchema)]
pub struct WorkloadJson {
    /// `NAMESPACE/NAME`.
    name: String,
    kind: String,
    verdict: WorkloadVerdict,
    /// The worst of `results`.
    result: WorkloadResult,
    /// Every result that applies to some of the pods, worst first.
    results: Vec<WorkloadResult>,
    /// The text of the preview's table.
    description: String,
    pods: u32,
    /// Pods that are certain to run on another node, with their persistent data.
    rescheduled: u32,
    /// Pods that find no node in any placement order.
    unschedulable: u32,
    /// Pods that may or may not find a node.
    uncertain: u32,
    /// Those of them that find one in every simulated order.
    likely: u32,
    /// The cause of `result`.
    reason: Option<String>,
    loses_data: bool,
    /// What becomes of the data that does not follow the pods.
    data: Vec<DataFate>,
    /// PodDisruptionBudgets that prevent an eviction.
    blocked_by: Vec<String>,
}

impl From<&WorkloadImpact> for WorkloadJson {
    fn from(impact: &WorkloadImpact) -> Self {
        let concerns = impact.concerns();
        let mut results = vec![impact.result()];
        results.extend(concerns.iter().map(|concern| concern.result));
        results.dedup();

        Self {
            name: impact.workload.to_string(),
            kind: impact.workload.kind.clone(),
            verdict: impact.result().verdict(),
            result: impact.result(),
            results,
            description: impact.describe(),
            pods: impact.pods,
            rescheduled: impact.rescheduled(),
            unschedulable: impact.unschedulable,
            uncertain: impact.uncertain,
            likely: impact.likely,
            reason: concerns.first().map(|worst| worst.reason.clone()),
            loses_data: impact.loses_data(),
            data: impact.data.keys().copied().collect(),
            blocked_by: impact.blocked_by.iter().cloned().collect(),
        }
    }
}

/// Whether the evicted pods fit on the remaining nodes.
#[derive(Serialize, JsonSchema)]
struct ReschedulingJson {
    pods: u32,
    /// How many of them would be unschedulable at least.
    pending: u32,
    before: LoadJson,
    after: LoadJson,
}

impl From<&Rescheduling> for ReschedulingJson {
    fn from(rescheduling: &Rescheduling) -> Self {
        Self {
            pods: rescheduling.pods,
            pending: rescheduling.pending,
            before: rescheduling.before.into(),
            after: rescheduling.after.into(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct LoadJson {
    requested: ResourcesJson,
    allocatable: ResourcesJson,
    /// Requests that would not fit if the largest node failed.
    shortfall_without_largest: ResourcesJson,
}

impl From<PoolLoad> for LoadJson {
    fn from(load: PoolLoad) -> Self {
        Self {
            requested: load.requested.into(),
            allocatable: load.allocatable.into(),
            shortfall_without_largest: load.short_without_largest().into(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct ResourcesJson {
    millicores: u64,
    memory_bytes: u64,
}

impl From<Resources> for ResourcesJson {
    fn from(resources: Resources) -> Self {
        Self {
            millicores: resources.millicores,
            memory_bytes: resources.memory.0,
        }
    }
}

/// A step as planned.
#[derive(Serialize, JsonSchema)]
pub struct PlannedStepJson {
    number: u32,
    server: String,
    action: Action,
    phase: Phase,
    /// Numbers of the steps that must finish first.
    needs: Vec<u32>,
    timeout_seconds: u32,
}

impl From<&Step> for PlannedStepJson {
    fn from(step: &Step) -> Self {
        Self {
            number: step.id.0,
            server: step.target.to_string(),
            action: step.action,
            phase: step.action.phase(),
            needs: step.needs.iter().map(|id| id.0).collect(),
            timeout_seconds: step.timeout_s,
        }
    }
}
