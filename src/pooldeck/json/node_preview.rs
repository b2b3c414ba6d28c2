//! The output of `what-if --remove` and `what-if --reboot`.

use pooldeck_planner::plan::pods::{DrainPurpose, NodePreview};
use pooldeck_status::{Health, review::Finding};
use schemars::JsonSchema;
use serde::Serialize;

use super::plan::WorkloadJson;

/// Output of `what-if --remove` and `what-if --reboot`.
#[derive(Serialize, JsonSchema)]
pub struct NodePreviewJson {
    node: String,
    /// Whether the node is rebooted, as opposed to removed.
    returns: bool,
    /// The lines above the preview's table, worst first.
    risks: Vec<RiskJson>,
    /// The workloads with evicted pods, worst first. `null` if they could not be simulated.
    workloads: Option<Vec<WorkloadJson>>,
    /// What could not be checked. No verdict covers it.
    unknown: Vec<String>,
    /// The loss for which pooldeck would ask for typed consent. `null` if there is none.
    consent_reason: Option<String>,
    /// Why autoscaling would keep the node. `null` if it could remove it.
    scale_down_blocker: Option<String>,
}

/// One risk of a drain.
#[derive(Serialize, JsonSchema)]
struct RiskJson {
    /// `down`, `degraded` or `unknown`.
    result: Health,
    description: String,
}

impl NodePreviewJson {
    pub fn new(
        node: &str,
        purpose: DrainPurpose,
        preview: &NodePreview,
        risks: Vec<Finding>,
    ) -> Self {
        let risks = risks.into_iter().map(|risk| RiskJson {
            result: risk.health,
            description: risk.text,
        });
        let rescheduling = preview.pods.rescheduling.as_ref();

        Self {
            node: node.to_owned(),
            returns: purpose == DrainPurpose::Reboot,
            risks: risks.collect(),
            workloads: rescheduling.map(|pods| pods.workloads.iter().map(Into::into).collect()),
            unknown: preview.unknown.clone(),
            consent_reason: preview.consent_reason.clone(),
            scale_down_blocker: preview.scale_down_blocker.clone(),
        }
    }
}
