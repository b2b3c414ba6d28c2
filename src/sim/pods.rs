
use std::{collections::BTreeMap, time::Duration};

use jiff::{SignedDuration, Timestamp};

use super::cluster::{SimCluster, SimNode, PodController, SimPod};
use crate::fleet::pods::{BudgetStatus, EvictablePods, NamedPod, Resources};

const POD_STARTUP: SignedDuration = SignedDuration::from_millis(900);

impl SimCluster {
    pub(super) fn reap_pods(&mut self, now: Timestamp) {
        let terminated = |pod: &SimPod| pod.terminates_at.is_some_and(|at| at <= now);
        let ended: Vec<SimPod> = self.pods.iter().filter(|pod| terminated(pod)).cloned().collect();
        self.pods.retain(|pod| !terminated(pod));
        for pod in ended.iter().filter(|pod| pod.owner == PodController::Deployment) {
            let next = self.add_pod(&pod.workload, pod.owner, pod.millicores, pod.memory);
            next.local = pod.local;
        }
    }

    pub(super) fn schedule_pods(&mut self, now: Timestamp) {
        if self.pods.iter().all(|pod| pod.node.is_some()) {
            return;
        }
        let mut requested = self.requested();
        for pod in self.pods.iter_mut().filter(|pod| pod.node.is_none()) {
            let fits = |(name, node): &(&String, &SimNode)| {
                let (cpu, memory) = requested.get(*name).copied().unwrap_or_default();
                let has_capacity = u64::from(node.allocatable.cores) * 1000 >= cpu + pod.millicores
                    && node.allocatable.memory.0 >= memory + pod.memory.0;
                // Only system pods tolerate the control-plane taint.
                let tolerated = !node.control_plane || pod.workload.starts_with("kube-system/");
                node.ready && node.cordoned.is_none() && has_capacity && tolerated
            };
            let place = self.nodes.iter().filter(fits).min_by_key(|(name, node)| {
                let (cpu, _) = requested.get(*name).copied().unwrap_or_default();
                (cpu * 100 / u64::from(node.allocatable.cores.max(1)), *name)
            });
            if let Some((name, _)) = place {
                let sum = requested.entry(name.clone()).or_default();
                *sum = (sum.0 + pod.millicores, sum.1 + pod.memory.0);
                pod.node = Some(name.clone());
                pod.ready_at = now.checked_add(POD_STARTUP).unwrap_or(now);
            }
        }
    }

    /// Removes one pod of a workload if it has more than `min`.
    pub fn scale_down(&mut self, workload: &str, min: usize) {
        let in_workload = |pod: &SimPod| pod.workload == workload;
        if self.pods.iter().filter(|pod| in_workload(pod)).count() > min
            && let Some(last) = self.pods.iter().rposition(in_workload)
        {
            self.pods.remove(last);
        }
    }

    /// Returns the requested `(millicores, bytes)` by node.
        pub fn requested(&self) -> BTreeMap<String, (u64, u64)> {
        let mut requested = BTreeMap::<String, (u64, u64)>::new();
        for pod in &self.pods {
            if let Some(node) = &pod.node {
                if !requested.contains_key(node) {
                    requested.insert(node.clone(), (0, 0));
                }
                if let Some(sum) = requested.get_mut(node) {
                    *sum = (sum.0 + pod.millicores, sum.1 + pod.memory.0);
                }
            }
        }
        requested
    }

    /// Evicts the pod at index `pod`.
    ///
    /// # Errors
    /// The name of the PDB that refuses the eviction.
    pub fn evict(&mut self, pod: usize, ends_in: Duration, now: Timestamp) -> Result<(), String> {
        let workload = self.pods[pod].workload.clone();
        let (ready_count, _) = self.ready_count(&workload, now);
        if self
            .budgets
            .get(&workload)
            .is_some_and(|min| ready_count <= *min)
        {
            return Err(workload);
        }
        self.pods[pod].terminates_at = Some(now.checked_add(ends_in).unwrap_or(now));
        Ok(())
    }

    /// Returns the pods that a drain would evict, by node.
        pub fn evictable(&self, now: Timestamp) -> BTreeMap<&str, EvictablePods> {
        let exhausted = self.budgets.iter();
        let exhausted = exhausted.filter(|(workload, min)| self.ready_count(workload, now).0 <= **min);
        let exhausted: Vec<&String> = exhausted.map(|(workload, _)| workload).collect();
        let mut requests: BTreeMap<&str, BTreeMap<Resources, u32>> = BTreeMap::new();
        let mut found: BTreeMap<&str, EvictablePods> = BTreeMap::new();
        let moves = |pod: &&SimPod| pod.owner != PodController::SimNode && pod.terminates_at.is_none();
        for pod in self.pods.iter().filter(moves) {
            let Some(node) = pod.node.as_deref() else {
                continue;
            };
            if pod.owner != PodController::None {
                let need = Resources {
                    millicores: pod.millicores,
                    memory: pod.memory,
                };
                *requests.entry(node).or_default().entry(need).or_default() += 1;
            }
            let blocking = exhausted.iter().filter(|workload| ***workload == pod.workload);
            let blocking: Vec<String> = blocking.map(|workload| (*workload).clone()).collect();
            if pod.local || pod.owner == PodController::None || !blocking.is_empty() {
                let named = NamedPod {
                    blocked_by: blocking,
                    ..pod.named()
                };
                found.entry(node).or_default().named.push(named);
            }
        }
        for (node, requests) in requests {
            found.entry(node).or_default().requests = requests.into_iter().collect();
        }
        found
    }

    /// Returns the status of each PDB.
        pub fn all_budgets(&self, now: Timestamp) -> BTreeMap<String, BudgetStatus> {
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let status = |(workload, min): (&String, &usize)| {
            let (ready, all) = self.ready_count(workload, now);
            let budget = BudgetStatus {
                ready: count(ready),
                required: count(*min),
                total: count(all),
            };
            (workload.clone(), budget)
        };
        let wants = self.budgets.iter().filter(|(_, min)| **min > 0);
        wants.map(status).filter(|(_, it)| it.total > 0).collect()
    }

    /// Returns a workload's `(ready, total)` pod counts.
        pub fn ready_count(&self, workload: &str, now: Timestamp) -> (usize, usize) {
        let in_workload = || self.pods.iter().filter(|pod| pod.workload == workload);
        let ready = in_workload().filter(|pod| {
            let node = pod.node.as_ref().and_then(|node| self.nodes.get(node));
            pod.terminates_at.is_none() && pod.ready_at <= now && node.is_some_and(|node| node.ready)
        });
        (ready.count(), in_workload().count())
    }
}

impl SimPod {
    /// Converts the pod to the form used in previews.
        pub fn named(&self) -> NamedPod {
        let (_, owner) = self.workload.rsplit_once('/').unwrap_or(("", &self.workload));
        NamedPod {
            name: self.name.clone(),
            owner: (self.owner != PodController::None).then(|| format!("Deployment {owner}")),
            local_data: self.local,
            ..NamedPod::default()
        }
    }
}
