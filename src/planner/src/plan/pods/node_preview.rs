//! Previews the drain of one node in a cluster that is not a pool.

use pooldeck_model::{
    ClusterStatus, Diagnostic, ErrorKind, ServerName, pool::patching::PatchingSettings,
};

use super::{ClusterView, PodImpact, PodRequirement, autoscaling::cluster_blocker, omitted};
use crate::plan::{checks::stored_data, format::list, kube_scheduler::NodeFate};

/// How many nodes the error for an unknown one names.
const LISTED_NODES: usize = 20;

/// Why a node is drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainPurpose {
    Remove,
    Reboot,
}

/// What the preview of a plan would say about the pods on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePreview {
    pub pods: PodImpact,
    /// What could not be determined, apart from the kinds that the cluster's source could not list.
    pub unknown: Vec<String>,
    /// The loss for which the operator would have to type the pool's name.
    pub consent_reason: Option<String>,
    /// Why autoscaling would keep the node, however idle it is.
    pub scale_down_blocker: Option<String>,
}

impl NodePreview {
    /// Predicts the drain of `node`.
    ///
    /// # Errors
    /// If the cluster has no such node.
    pub fn new(
        status: &ClusterStatus,
        settings: &PatchingSettings,
        node: &str,
        purpose: DrainPurpose,
    ) -> Result<Self, Diagnostic> {
        let server = Self::find_node(status, node)?;
        let cluster = ClusterView::unmanaged(status, settings);
        let drained = vec![server.clone()];
        let fate = match purpose {
            DrainPurpose::Remove => NodeFate::Deleted,
            DrainPurpose::Reboot => NodeFate::Cordoned,
        };

        let mut pods = PodImpact::losses_in(cluster, &drained, &[]);
        pods.temporary = purpose == DrainPurpose::Reboot;
        pods.simulate(cluster, std::slice::from_ref(&drained), fate, &[]);

        let mut unknown = Vec::from_iter(omitted(status));
        if pods.rescheduling.is_none() {
            unknown.push("impact on pods: a node reports no allocatable resources".to_owned());
        }

        let workers = cluster.workload_nodes();
        let scale_down_blocker = if workers.iter().any(|(name, _)| *name == node) {
            let data_obstacle = stored_data::cluster_obstacle(status, &server);
            cluster_blocker(cluster, node, PodRequirement::MustReschedule, data_obstacle)
        } else {
            unknown.push(control_plane_doubt(
                node,
                status.nodes.len() - workers.len(),
            ));
            Some("it is a control plane".to_owned())
        };

        Ok(Self {
            consent_reason: pods.confirmation_reason(),
            pods,
            unknown,
            scale_down_blocker,
        })
    }

    /// Returns the name of the cluster's node `node`, or an error that lists its nodes.
    fn find_node(status: &ClusterStatus, node: &str) -> Result<ServerName, Diagnostic> {
        if status.nodes.contains_key(node)
            && let Some(name) = ServerName::of_node(node)
        {
            return Ok(name);
        }

        let hint = if status.nodes.is_empty() {
            "there are no nodes; include `nodes` in `kubectl get`".to_owned()
        } else {
            format!("the nodes are {}", list(status.nodes.keys(), LISTED_NODES))
        };
        let message = format!("node \"{}\" not found", node.escape_debug());
        Err(Diagnostic::new(ErrorKind::NotFound, message).with_hint(hint))
    }
}

/// Describes what the pods of a control plane do not show. The cluster has `control_planes` in total.
fn control_plane_doubt(node: &str, control_planes: usize) -> String {
    if control_planes == 1 {
        return format!(
            "{node} seems to be the only control plane: the API and etcd would stop with it"
        );
    }
    format!("whether etcd keeps its quorum: {node} is one of {control_planes} control planes")
}
