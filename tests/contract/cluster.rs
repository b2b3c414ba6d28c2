//! What a case needs from either kind of cluster.

use std::{env, time::Duration};

use async_trait::async_trait;
use pooldeck_cluster::{
    api::{ApiResult, ClusterWrite, NodeChange, PodQuery, Write},
    objects::{Node, Pod},
};
use pooldeck_model::cluster::scheduling::Workload;

use crate::{real, simulated};

/// The name of the workload of every case, and of its first budget.
pub const APP: &str = "app";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const WAIT_LIMIT: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy, strum::Display)]
pub enum Kind {
    Deployment,
    StatefulSet,
    Job,
}

/// A workload, as its user creates it.
#[derive(Debug, Clone, Copy)]
pub struct App {
    pub kind: Kind,
    pub replicas: usize,
    /// How many budgets select it. Each has a `minAvailable` of `min_available`.
    pub budgets: usize,
    pub min_available: usize,
    pub finalizer: Option<&'static str>,
}

impl App {
    pub const fn new(kind: Kind, replicas: usize) -> Self {
        Self {
            kind,
            replicas,
            budgets: 0,
            min_available: 0,
            finalizer: None,
        }
    }
}

/// Creates the objects that a step never creates itself.
#[async_trait]
pub trait User {
    async fn deploy(&self, namespace: &str, app: App);
}

/// A namespace and two workers that no other case uses.
pub struct Cluster {
    pub api: Box<dyn ClusterWrite>,
    pub user: Box<dyn User>,
    pub namespace: &'static str,
    pub workers: Vec<String>,
}

impl Cluster {
    /// Runs a case against the cluster in `POOLDECK_CONTRACT_KUBECONFIG`, or else against the simulator.
    pub fn run(namespace: &'static str, case: impl AsyncFnOnce(Self)) {
        let kubeconfig = env::var("POOLDECK_CONTRACT_KUBECONFIG").ok();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(kubeconfig.is_none());

        runtime.build().unwrap().block_on(async {
            let cluster = match kubeconfig {
                Some(path) => real::connect(&path, namespace).await,
                None => simulated::create(namespace).await,
            };
            case(cluster).await;
        });
    }

    /// Deploys the workload. Returns its pods once they are Ready, and its budgets have counted them.
    pub async fn deploy(&self, app: App) -> Vec<Pod> {
        self.user.deploy(self.namespace, app).await;

        self.wait_for("the budgets", async || {
            let budgets = self.api.budgets(Some(self.namespace)).await.unwrap();
            let complete = budgets
                .iter()
                .filter(|budget| budget.counts.ready as usize == app.replicas);

            // When a pod changes, the disruption controller updates only one of its budgets.
            budgets.len() == app.budgets && complete.count() >= app.budgets.min(1)
        })
        .await;
        self.wait_for_ready(app.replicas).await
    }

    pub fn workload(&self, kind: Kind) -> Workload {
        Workload::named(self.namespace, &kind.to_string(), APP)
    }

    pub async fn pods(&self) -> Vec<Pod> {
        self.api
            .pods(PodQuery::in_namespace(self.namespace))
            .await
            .unwrap()
    }

    /// Returns the pod with the same UID, if it still exists.
    pub async fn reread(&self, pod: &Pod) -> Option<Pod> {
        self.pods()
            .await
            .into_iter()
            .find(|other| other.uid == pod.uid)
    }

    pub async fn node(&self, name: &str) -> Node {
        self.api.node(name).await.unwrap().unwrap()
    }

    /// Changes a Node, and tries again if a controller has changed it since it was read.
    pub async fn update_node(&self, name: &str, change: NodeChange) {
        self.wait_for("the update of the Node", async || {
            let node = self.node(name).await;
            self.update_version(&node, change.clone()).await.is_ok()
        })
        .await;
    }

    /// Changes the given version of a Node.
    pub async fn update_version(
        &self,
        node: &Node,
        change: NodeChange,
    ) -> ApiResult<Option<String>> {
        let write = Write::UpdateNode {
            name: node.name.clone(),
            resource_version: node.resource_version.clone(),
            change,
        };
        self.api.write(&write).await
    }

    /// Returns the namespace's pods that have not ended, once there are `count` and all are Ready.
    pub async fn wait_for_ready(&self, count: usize) -> Vec<Pod> {
        let running = async || {
            let mut pods = self.pods().await;
            pods.retain(|pod| !pod.phase.has_ended());
            pods
        };

        self.wait_for("Ready pods", async || {
            let pods = running().await;
            pods.len() == count && pods.iter().all(|pod| pod.is_active() && pod.is_ready())
        })
        .await;
        running().await
    }

    pub async fn wait_for(&self, what: &str, condition: impl AsyncFn() -> bool) {
        let deadline = self.api.elapsed() + WAIT_LIMIT;
        while !condition().await {
            assert!(
                self.api.elapsed() < deadline,
                "timed out waiting for {what}: {:#?}",
                self.pods().await
            );
            self.api.sleep(POLL_INTERVAL).await;
        }
    }
}
