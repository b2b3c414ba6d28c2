//! Counts how many equal pods fit on a set of workers, after kubelet's reservation, `DaemonSet` pods and the
//! pod limit.

use std::{cell::RefCell, collections::BTreeMap};

use pooldeck_model::{
    Bytes, Capacity, ClusterStatus, NodeStatus, Pool, Repos, ServerName,
    cluster::{pods::Resources, scheduling::PodTemplate},
    pool::fit::Fit,
};
use serde::{Deserialize, Serialize};

use super::new_node::{DEFAULT_MAX_PODS, allocatable, max_pods, new_node};
use crate::plan::{PlanContext, format, sizing::workers::Worker};

/// kube-proxy and Flannel, which run on every node.
const NETWORK_PODS: u32 = 2;

/// kube-proxy requests nothing, and Flannel this much.
const NETWORK_REQUESTS: Resources = Resources {
    millicores: 100,
    memory: Bytes(50 << 20),
};

/// What each add-on of a new pool is assumed to request on every node. Its manifests are not rendered yet.
const ADDON_REQUESTS: Resources = Resources {
    millicores: 250,
    memory: Bytes(256 << 20),
};

/// The requests of each of kubeadm's two CoreDNS pods.
const DNS_REQUESTS: Resources = Resources {
    millicores: 100,
    memory: Bytes(70 << 20),
};

/// The most static pods of a control plane, and the two CoreDNS pods.
const CONTROL_PLANE_PODS: u32 = 8;

/// The allocatable resources of a pool after a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocatable {
    /// The sum over the schedulable nodes that run workloads.
    pub total: Resources,
    /// The least CPU and the least memory that the failure of one of them leaves.
    pub after_failure: Resources,
    /// Set if the request gives the pods that must fit.
    pub fit: Option<FitCount>,
}

/// How many pods of the requested size fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FitCount {
    pub fit: Fit,
    pub pods: u32,
    /// After the worst failure of one server, or of [`Fit::survive`] servers if that is more.
    pub after_failure: u32,
}

impl Allocatable {
    /// Returns one sentence on the resources, and one on the pods that must fit.
    pub fn describe(&self) -> Vec<String> {
        let total = super::size(self.total);
        let left = super::size(self.after_failure);
        let mut lines = vec![format!(
            "allocatable: {total}; the worst failure leaves {left}"
        )];

        if let Some(FitCount {
            fit,
            pods,
            after_failure,
        }) = self.fit
        {
            let failures = match fit.survive {
                0 | 1 => "the worst failure".to_owned(),
                count => format!("{count} failures"),
            };
            lines.push(format!(
                "fits {}: room for {pods}, and for {after_failure} after {failures}",
                fit.describe_pods()
            ));
        }
        lines
    }
}

/// What one node has left for workloads.
#[derive(Debug, Clone, Copy, Default)]
struct FreeResources {
    allocatable: Resources,
    free: Resources,
    gpus: u64,
    pods: u32,
    is_tainted: bool,
}

impl FreeResources {
    /// Returns how many pods of `fit` the node holds.
    fn holds(self, fit: Fit) -> u32 {
        self.holds_beside(fit, Resources::default(), 0)
    }

    /// Returns how many pods of `fit` the node holds beside `pods` others with these total `requests`.
    fn holds_beside(self, fit: Fit, requests: Resources, pods: u32) -> u32 {
        // The ExtendedResourceToleration convention: a pod with GPUs tolerates the taint of a GPU server.
        if self.is_tainted && fit.gpus == 0 {
            return 0;
        }

        let free = self.free.saturating_sub(requests);
        let mut count = self.pods.saturating_sub(pods);
        for (available, requested) in [
            (free.millicores, fit.requests.millicores),
            (free.memory.0, fit.requests.memory.0),
            (self.gpus, fit.gpus.into()),
        ] {
            // A resource that the pods do not request sets no limit.
            if let Some(limit) = available.checked_div(requested) {
                count = count.min(u32::try_from(limit).unwrap_or(u32::MAX));
            }
        }
        count
    }
}

/// How many pods of one size a node holds.
struct NodeCount {
    /// With none of the movable pods.
    empty: u32,
    /// With all of the movable pods.
    crowded: u32,
}

/// The pool whose nodes are measured.
enum Subject<'a> {
    Existing(&'a Pool, &'a ClusterStatus),
    New { repos: &'a Repos, addons: u32 },
}

/// Measures the nodes of one pool, and predicts those of the servers that could join it.
pub struct PodCapacity<'a> {
    context: PlanContext<'a>,
    subject: Subject<'a>,
    /// The requests of each system pod that can run on any node, such as CoreDNS.
    movable: Vec<Resources>,
    cache: RefCell<BTreeMap<ServerName, FreeResources>>,
}

impl<'a> PodCapacity<'a> {
    /// Measures an existing pool, with the system pods that it runs now.
    pub fn of(context: &PlanContext<'a>, pool: &'a Pool, cluster: &'a ClusterStatus) -> Self {
        let movable = evictable_requests(cluster, |pod| pod.workload.namespace == "kube-system");
        Self {
            context: *context,
            subject: Subject::Existing(pool, cluster),
            movable,
            cache: RefCell::default(),
        }
    }

    /// Assumes kubeadm's system pods, and `ADDON_REQUESTS` for each of `addons`.
    pub fn of_new_pool(context: &PlanContext<'a>, repos: &'a Repos, addons: u32) -> Self {
        Self {
            context: *context,
            subject: Subject::New { repos, addons },
            movable: vec![DNS_REQUESTS; 2],
            cache: RefCell::default(),
        }
    }

    /// Returns how many pods of `fit` one worker holds, without the movable system pods.
    pub fn on(&self, fit: Fit, worker: Worker<'_>) -> u32 {
        self.room(worker).holds(fit)
    }

    /// Returns how many pods of `fit` are certain to fit on `workers` after the [`Fit::survive`] largest have
    /// failed, wherever the movable system pods run.
    pub fn count<'w>(&self, fit: Fit, workers: impl IntoIterator<Item = Worker<'w>>) -> u32 {
        let requests = self
            .movable
            .iter()
            .copied()
            .fold(Resources::default(), Resources::saturating_add);
        let movable_pods = u32::try_from(self.movable.len()).unwrap_or(u32::MAX);
        let counts: Vec<_> = workers
            .into_iter()
            .map(|worker| self.room(worker))
            .map(|room| NodeCount {
                empty: room.holds(fit),
                crowded: room.holds_beside(fit, requests, movable_pods),
            })
            .collect();

        // N system pods occupy at most N nodes, and each displaces at most its own size. Both bound the loss.
        let loss_by_node: u32 = descending(&counts, |node| node.empty - node.crowded)
            .take(self.movable.len())
            .sum();
        let loss_by_pod = self
            .movable
            .iter()
            .map(|pod| displaced_by(*pod, fit))
            .fold(0, u64::saturating_add);
        let loss = loss_by_node.min(u32::try_from(loss_by_pod).unwrap_or(u32::MAX));

        // Assuming all system pods on every node gives a second lower bound. Use the higher one.
        let failures = usize::from(fit.survive);
        let if_empty: u32 = descending(&counts, |node| node.empty).skip(failures).sum();
        let if_crowded: u32 = descending(&counts, |node| node.crowded)
            .skip(failures)
            .sum();
        if_empty.saturating_sub(loss).max(if_crowded)
    }

    /// Returns whether all pods of `fit` fit on `workers`.
    pub fn fits<'w>(&self, fit: Fit, workers: impl IntoIterator<Item = Worker<'w>>) -> bool {
        self.count(fit, workers) >= fit.pods
    }

    /// Sums up `workers` for a preview.
    pub fn allocatable(&self, workers: &[Worker<'_>], fit: Option<Fit>) -> Allocatable {
        let mut total = Resources::default();
        let mut largest = Resources::default();
        for FreeResources { allocatable, .. } in workers.iter().map(|worker| self.room(*worker)) {
            total = total.saturating_add(allocatable);
            largest = Resources {
                millicores: largest.millicores.max(allocatable.millicores),
                memory: largest.memory.max(allocatable.memory),
            };
        }

        let fit = fit.map(|fit| FitCount {
            fit,
            pods: self.count(fit.surviving(0), workers.iter().copied()),
            after_failure: self.count(fit.surviving(fit.survive.max(1)), workers.iter().copied()),
        });
        Allocatable {
            total,
            after_failure: total.saturating_sub(largest),
            fit,
        }
    }

    /// Returns a caution if the pool's other workloads leave too little room for `fit`. Pods with the same
    /// requests count as a part of it.
    pub fn crowding(&self, fit: Fit, workers: &[Worker<'_>]) -> Option<String> {
        let Subject::Existing(pool, cluster) = self.subject else {
            return None;
        };

        let crowded = Self {
            movable: evictable_requests(cluster, |pod| pod.requests != fit.requests),
            subject: Subject::Existing(pool, cluster),
            context: self.context,
            cache: self.cache.clone(),
        };

        let count = crowded.count(fit, workers.iter().copied());
        if count >= fit.pods {
            return None;
        }
        Some(format!(
            "only {} are certain to fit beside the pool's other workloads; ask for more if those stay",
            format::count(count as usize, "pod")
        ))
    }

    /// Returns what a worker has left for workloads. An unschedulable member has nothing.
    fn room(&self, (name, capacity): Worker<'_>) -> FreeResources {
        if let Some(room) = self.cache.borrow().get(name) {
            return *room;
        }

        let room = match self.subject {
            Subject::Existing(pool, cluster) if pool.members.contains_key(name) => {
                match cluster.nodes.get(name.as_str()) {
                    Some(node) if node.is_schedulable() => {
                        observed_room(cluster, (name, capacity), node)
                    }
                    _ => FreeResources::default(),
                }
            }
            Subject::Existing(pool, cluster) => {
                let (_, node) = new_node(&self.context, pool, (name, capacity));
                observed_room(cluster, (name, capacity), &node)
            }
            Subject::New { repos, addons } => self.estimated_room(repos, addons, (name, capacity)),
        };

        self.cache.borrow_mut().insert(name.clone(), room);
        room
    }

    /// Estimates the room on a node of a new pool, where each add-on is assumed to run one pod.
    fn estimated_room(
        &self,
        repos: &Repos,
        addons: u32,
        (name, capacity): Worker<'_>,
    ) -> FreeResources {
        // A control plane offers less than its hardware, which leaves room for its static pods.
        let is_control_plane = self
            .context
            .facts(name)
            .is_some_and(|facts| facts.capacity != capacity);
        let mut system_pods = NETWORK_PODS + addons;
        if is_control_plane {
            system_pods += CONTROL_PLANE_PODS;
        }

        let server = self.context.fleet.servers.get(name);
        let is_tainted = server.is_some_and(|server| {
            server
                .taints
                .iter()
                .any(|taint| taint.effect != "PreferNoSchedule")
        });

        let allocatable = allocatable(repos, capacity);
        FreeResources {
            allocatable,
            free: allocatable
                .saturating_sub(NETWORK_REQUESTS.saturating_add(ADDON_REQUESTS.times(addons))),
            gpus: capacity.gpus.into(),
            pods: max_pods(repos).saturating_sub(system_pods),
            is_tainted,
        }
    }
}

/// Returns the requests of each selected pod that a drain would evict.
fn evictable_requests(
    cluster: &ClusterStatus,
    is_selected: impl Fn(&PodTemplate) -> bool,
) -> Vec<Resources> {
    cluster
        .nodes
        .values()
        .flat_map(|node| cluster.pods_on(node))
        .filter(|(pod, _)| pod.is_evictable() && is_selected(pod))
        .flat_map(|(pod, count)| std::iter::repeat_n(pod.requests, count as usize))
        .collect()
}

/// Returns `value` of each node, largest first.
fn descending(nodes: &[NodeCount], value: fn(&NodeCount) -> u32) -> impl Iterator<Item = u32> {
    let mut values: Vec<_> = nodes.iter().map(value).collect();
    values.sort_unstable();
    values.into_iter().rev()
}

/// Returns how many pods of `fit` one pod with `requests` displaces at most.
fn displaced_by(requests: Resources, fit: Fit) -> u64 {
    // Even a pod without requests counts towards the node's pod limit.
    let mut displaced = 1;
    if fit.requests.millicores > 0 {
        displaced = displaced.max(requests.millicores.div_ceil(fit.requests.millicores));
    }
    if fit.requests.memory.0 > 0 {
        displaced = displaced.max(requests.memory.0.div_ceil(fit.requests.memory.0));
    }
    displaced
}

/// Returns what `node` has left after its `DaemonSet` pods and static pods.
fn observed_room(
    cluster: &ClusterStatus,
    (name, capacity): (&ServerName, Capacity),
    node: &NodeStatus,
) -> FreeResources {
    let daemons = cluster
        .daemon_sets
        .iter()
        .map(|id| &cluster.templates[*id])
        .filter(|pod| {
            pod.selects_node(name.as_str(), &node.labels)
                && node.taints.iter().all(|taint| pod.tolerates(taint))
        });
    let static_pods = cluster
        .pods_on(node)
        .filter(|(pod, _)| pod.workload.kind == "Node");

    let mut room = FreeResources {
        allocatable: node.allocatable(),
        free: node.allocatable(),
        // A GPU that is split into several counts as that many. One that is not advertised yet counts once.
        gpus: node.allocatable_gpus().max(capacity.gpus.into()),
        pods: if node.max_pods == 0 {
            DEFAULT_MAX_PODS
        } else {
            node.max_pods
        },
        is_tainted: node.tainted,
    };
    for (pod, count) in daemons.map(|pod| (pod, 1)).chain(static_pods) {
        room.free = room.free.saturating_sub(pod.requests.times(count));
        room.pods = room.pods.saturating_sub(count);
    }
    room
}
