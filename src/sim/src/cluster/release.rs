//! What a ReplicaSet does when one of its pods loses its template hash, or gets it back.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_cluster::objects::{Deployment, Release, release::ReleaseFacts};
use pooldeck_model::cluster::replace_first::ReplaceFirstObstacle;

use super::{PodController, SimCluster, SimPod, saturating_u32};

impl SimCluster {
    /// Releases the pod at `index`, so that its ReplicaSet creates another.
    pub(crate) fn release_pod(&mut self, index: usize, release: &Release, now: Timestamp) {
        self.pods[index].release = Some(release.clone());
        if !self.pods[index].is_replaced {
            self.replace(index, now);
        }
    }

    /// Has the ReplicaSet adopt the pod at `index`, and delete the pod that is then one too many.
    pub(crate) fn adopt_pod(&mut self, index: usize, now: Timestamp) {
        let pod = &mut self.pods[index];
        if pod.release.take().is_none() || pod.terminates_at.is_some() {
            return;
        }
        pod.is_replaced = false;

        // The ReplicaSet controller prefers a pod without a node, then an unready one, then the newest.
        let workload = pod.workload.clone();
        let counted = self
            .pods
            .iter()
            .enumerate()
            .filter(|(_, pod)| pod.workload == workload && !pod.is_replaced);
        let surplus = counted
            .max_by_key(|(_, pod)| (pod.node.is_none(), !self.is_ready(pod, now), pod.uid))
            .map_or(index, |(index, _)| index);

        self.pods[surplus].is_replaced = true;
        self.delete_pod(surplus, None, now);
    }

    /// Returns the former template hash of each pod that is released and not terminating, by name.
    pub fn released_pods(&self) -> BTreeMap<String, String> {
        let running = self.pods.iter().filter(|pod| pod.terminates_at.is_none());
        running
            .filter_map(|pod| Some((pod.name.clone(), pod.release.clone()?.template_hash)))
            .collect()
    }

    /// Returns the Deployment `NAMESPACE/NAME`, which exists for as long as it has pods.
    pub(crate) fn deployment(&self, workload: &str, now: Timestamp) -> Option<Deployment> {
        let mut pods = self.pods.iter();
        pods.find(|pod| pod.workload == workload && pod.owner == PodController::Deployment)?;

        let obstacles = self.obstacles.get(workload);
        let is_recreated = obstacles.is_some_and(|obstacles| obstacles.is_recreated);
        Some(Deployment {
            uid: format!("deployment-{workload}"),
            available: saturating_u32(self.ready_count(workload, now).0),
            obstacle: is_recreated.then_some(ReplaceFirstObstacle::Recreate),
        })
    }

    /// Returns why a Deployment's pod cannot be replaced first, as the watch would report it.
    pub(crate) fn replace_first_obstacle(
        &self,
        pod: &SimPod,
        now: Timestamp,
    ) -> Option<ReplaceFirstObstacle> {
        if pod.owner != PodController::Deployment {
            return None;
        }

        let deployment = self.deployment(&pod.workload, now);
        let budgets = self.budgets_of(&pod.workload, now);
        let facts = ReleaseFacts {
            deployment: deployment.as_ref(),
            has_exclusive_volume: pod.volume.is_some(),
            ignores_cordon: pod.tolerates_cordon,
            is_selected_by_hash: Some(false),
            budgets: &budgets.iter().collect::<Vec<_>>(),
        };
        facts.obstacle()
    }
}
