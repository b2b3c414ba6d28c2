//! A real API server with its controllers. kwok acts as the kubelets.

use async_trait::async_trait;
use kube::{
    Api, Client, Config,
    api::{ApiResource, DynamicObject, GroupVersionKind, PostParams},
    config::{KubeConfigOptions, Kubeconfig},
};
use pooldeck_cluster::objects::NodeCondition;
use pooldeck_external::k8s::session::Session;
use serde_json::{Value, json};

use crate::cluster::{APP, App, Cluster, Kind, User};

/// The label that ties a case's pods to its nodes.
const CASE_LABEL: &str = "example.com/case";

pub async fn connect(kubeconfig: &str, namespace: &'static str) -> Cluster {
    drop(rustls::crypto::ring::default_provider().install_default());
    let kubeconfig = Kubeconfig::read_from(kubeconfig).unwrap();
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
        .await
        .unwrap();

    let admin = Admin(Client::try_from(config.clone()).unwrap());
    admin
        .create(
            None,
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}),
        )
        .await;
    let workers = vec![format!("{namespace}-1"), format!("{namespace}-2")];
    for name in &workers {
        let metadata = json!({"name": name, "labels": {CASE_LABEL: namespace}});
        admin
            .create(
                None,
                json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}),
            )
            .await;
    }

    let cluster = Cluster {
        api: Box::new(Session::direct(config).unwrap()),
        user: Box::new(admin),
        namespace,
        workers,
    };
    for name in &cluster.workers {
        let is_ready = async || {
            let node = cluster.node(name).await;
            node.condition == NodeCondition::Ready && node.taints.is_empty()
        };
        cluster.wait_for("a Ready node", is_ready).await;
    }
    cluster
}

struct Admin(Client);

impl Admin {
    async fn create(&self, namespace: Option<&str>, object: Value) {
        let object: DynamicObject = serde_json::from_value(object).unwrap();
        let kind = GroupVersionKind::try_from(object.types.as_ref().unwrap()).unwrap();
        let resource = ApiResource::from_gvk(&kind);

        let api: Api<DynamicObject> = match namespace {
            Some(namespace) => Api::namespaced_with(self.0.clone(), namespace, &resource),
            None => Api::all_with(self.0.clone(), &resource),
        };
        api.create(&PostParams::default(), &object).await.unwrap();
    }
}

#[async_trait]
impl User for Admin {
    async fn deploy(&self, namespace: &str, app: App) {
        let selector = json!({"matchLabels": {"app": APP}});
        let mut template = json!({
            "metadata": {"labels": {"app": APP}, "finalizers": Vec::from_iter(app.finalizer)},
            "spec": {"nodeSelector": {CASE_LABEL: namespace}, "containers": [{"name": APP, "image": APP}]},
        });

        let (version, spec) = match app.kind {
            Kind::Deployment | Kind::StatefulSet => (
                "apps/v1",
                json!({"replicas": app.replicas, "selector": selector, "template": template}),
            ),
            Kind::Job => {
                template["spec"]["restartPolicy"] = "Never".into();
                (
                    "batch/v1",
                    json!({"parallelism": app.replicas, "template": template}),
                )
            }
        };
        let kind = app.kind.to_string();
        self.create(
            Some(namespace),
            json!({"apiVersion": version, "kind": kind, "metadata": {"name": APP}, "spec": spec}),
        )
        .await;

        for number in 0..app.budgets {
            let budget = json!({
                "apiVersion": "policy/v1",
                "kind": "PodDisruptionBudget",
                "metadata": {"name": format!("{APP}-{number}")},
                "spec": {"minAvailable": app.min_available, "selector": selector},
            });
            self.create(Some(namespace), budget).await;
        }
    }
}
