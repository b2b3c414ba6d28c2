//! Counts how many equal pods fit on a set of workers, after kubelet's reservation, `DaemonSet` pods and the
//! pod limit.

use std::{cell::RefCell, collections::BTreeMap};

use pooldeck_model::{
    Bytes, Capacity, ClusterStatus, NodeStatus, Pool, Repos, ServerName, cluster::pods::Resources,
    pool::fit::Fit,
};
use serde::{Deserialize, Serialize};

use super::new_node::{DEFAULT_MAX_PODS, allocatable, max_pods, new_node};
use crate::plan::{PlanContext, format, sizing::workers::Worker};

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
        let (total, left) = (super::size(self.total), super::size(self.after_failure));
        let pods = self.fit.map(
            |FitCount {
                 fit,
                 pods,
                 after_failure,
             }| {
                let failures = match fit.survive {
                    0 | 1 => "the worst failure".to_owned(),
                    count => format!("{count} failures"),
                };
                format!(
                    "fits {}: room for {pods}, and for {after_failure} after {failures}",
                    fit.describe_pods()
                )
            },
        );
        std::iter::once(format!(
            "allocatable: {total}; the worst failure leaves {left}"
        ))
        .chain(pods)
        .collect()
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
    /// Returns how many pods of `fit` the node holds beside `pods` others with these total `requests`.
    fn holds(self, fit: Fit, (requests, pods): (Resources, u32)) -> u32 {
        // The ExtendedResourceToleration convention: a pod with GPUs tolerates the taint of a GPU server.
        if self.is_tainted && fit.gpus == 0 {
            return 0;
        }
        let free = self.free.saturating_sub(requests);
        let limits = [
            free.millicores.checked_div(fit.requests.millicores),
            free.memory.0.checked_div(fit.requests.memory.0),
            self.gpus.checked_div(fit.gpus.into()),
        ];
        let limits = limits
            .into_iter()
            .flatten()
            .map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
        limits.fold(self.pods.saturating_sub(pods), u32::min)
    }
}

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
    pub fn of(context: &PlanContext<'a>, pool: &'a Pool, cluster: &'a ClusterStatus) -> Self {
        let pods = cluster
            .nodes
            .values()
            .flat_map(|node| cluster.pods_on(node));
        let system =
            pods.filter(|(pod, _)| pod.is_evictable() && pod.workload.namespace == "kube-system");
        let movable =
            system.flat_map(|(pod, count)| std::iter::repeat_n(pod.requests, count as usize));
        Self {
            context: *context,
            subject: Subject::Existing(pool, cluster),
            movable: movable.collect(),
            cache: RefCell::default(),
        }
    }

    /// Assumes kubeadm's system pods, and [`ADDON_REQUESTS`] for each of `addons`.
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
        self.room(worker).holds(fit, Default::default())
    }

    /// Returns how many pods of `fit` are certain to fit on `workers` after the [`Fit::survive`] largest have
    /// failed, wherever the movable system pods run.
    pub fn count<'w>(&self, fit: Fit, workers: impl IntoIterator<Item = Worker<'w>>) -> u32 {
        let requests = self
            .movable
            .iter()
            .copied()
            .fold(Resources::default(), Resources::saturating_add);
        let movable = (
            requests,
            u32::try_from(self.movable.len()).unwrap_or(u32::MAX),
        );
        let pod_capacity = workers.into_iter().map(|worker| self.room(worker));
        let counts: Vec<_> = pod_capacity
            .map(|room| {
                (
                    room.holds(fit, Default::default()),
                    room.holds(fit, movable),
                )
            })
            .collect();
        let descending = |of: fn(&(u32, u32)) -> u32| {
            let mut values: Vec<_> = counts.iter().map(of).collect();
            values.sort_unstable();
            values.into_iter().rev()
        };
        // N system pods occupy at most N nodes, and each displaces at most its own size. Both bound the loss.
        let by_node: u32 = descending(|(empty, crowded)| empty - crowded)
            .take(self.movable.len())
            .sum();
        let by_pod = self.movable.iter().map(|pod| {
            let ratio = |own: u64, other: u64| {
                if other == 0 {
                    1
                } else {
                    own.div_ceil(other).max(1)
                }
            };
            ratio(pod.millicores, fit.requests.millicores)
                .max(ratio(pod.memory.0, fit.requests.memory.0))
        });
        let by_pod = u32::try_from(by_pod.fold(0, u64::saturating_add)).unwrap_or(u32::MAX);
        let surviving = |of| descending(of).skip(fit.survive.into()).sum::<u32>();
        surviving(|counts| counts.0)
            .saturating_sub(by_node.min(by_pod))
            .max(surviving(|counts| counts.1))
    }

    /// Returns whether all pods of `fit` fit on `workers`.
    pub fn fits<'w>(&self, fit: Fit, workers: impl IntoIterator<Item = Worker<'w>>) -> bool {
        self.count(fit, workers) >= fit.pods
    }

    /// Sums up `workers` for a preview.
    pub fn allocatable(&self, workers: &[Worker<'_>], fit: Option<Fit>) -> Allocatable {
        let (mut total, mut largest) = (Resources::default(), Resources::default());
        for FreeResources { allocatable, .. } in workers.iter().map(|worker| self.room(*worker)) {
            total = total.saturating_add(allocatable);
            largest = Resources {
                millicores: largest.millicores.max(allocatable.millicores),
                memory: largest.memory.max(allocatable.memory),
            };
        }
        let count =
            |fit: Fit, failures| self.count(fit.surviving(failures), workers.iter().copied());
        let fit = fit.map(|fit| FitCount {
            fit,
            pods: count(fit, 0),
            after_failure: count(fit, fit.survive.max(1)),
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
        let pods = cluster
            .nodes
            .values()
            .flat_map(|node| cluster.pods_on(node));
        let others = pods.filter(|(pod, _)| pod.is_evictable() && pod.requests != fit.requests);
        let crowded = Self {
            movable: others
                .flat_map(|(pod, count)| std::iter::repeat_n(pod.requests, count as usize))
                .collect(),
            subject: Subject::Existing(pool, cluster),
            context: self.context,
            cache: self.cache.clone(),
        };
        let count = crowded.count(fit, workers.iter().copied());
        (count < fit.pods).then(|| {
            format!("only {} are certain to fit beside the pool's other workloads; ask for more if those stay", format::count(count as usize, "pod"))
        })
    }

    fn room(&self, (name, capacity): Worker<'_>) -> FreeResources {
        if let Some(room) = self.cache.borrow().get(name) {
            return *room;
        }
        let room = match self.subject {
            Subject::Existing(pool, cluster) if pool.members.contains_key(name) => {
                let node = cluster
                    .nodes
                    .get(name.as_str())
                    .filter(|node| node.is_schedulable());
                node.map(|node| observed_room(cluster, (name, capacity), node))
                    .unwrap_or_default()
            }
            Subject::Existing(pool, cluster) => observed_room(
                cluster,
                (name, capacity),
                &new_node(&self.context, pool, (name, capacity)).1,
            ),
            Subject::New { repos, addons } => self.estimated_room(repos, addons, (name, capacity)),
        };
        self.cache.borrow_mut().insert(name.clone(), room);
        room
    }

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
        let allocatable = allocatable(repos, capacity);
        let mut taints = self
            .context
            .fleet
            .servers
            .get(name)
            .into_iter()
            .flat_map(|server| &server.taints);
        FreeResources {
            allocatable,
            free: allocatable
                .saturating_sub(NETWORK_REQUESTS.saturating_add(ADDON_REQUESTS.times(addons))),
            gpus: capacity.gpus.into(),
            pods: max_pods(repos).saturating_sub(
                2 + addons
                    + if is_control_plane {
                        CONTROL_PLANE_PODS
                    } else {
                        0
                    },
            ),
            is_tainted: taints.any(|taint| taint.effect != "PreferNoSchedule"),
        }
    }
}

fn observed_room(
    cluster: &ClusterStatus,
    (name, capacity): (&ServerName, Capacity),
    node: &NodeStatus,
) -> FreeResources {
    let daemons = cluster.daemon_sets.iter().map(|id| &cluster.templates[*id]);
    let daemons = daemons.filter(|pod| {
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
