//! A minimal Kubernetes API that lists a generated cluster, and a watch on it.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use async_trait::async_trait;
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::k8s::{
    ClusterApi, SessionError, WatchError, replacements::CheckRequests, watch::stream_snapshots,
};
use pooldeck_model::{ClusterStatus, Pool, Role, Script, Server};
use secrecy::SecretString;
use serde_json::{Value, json};
use tokio::sync::Notify;

/// The number of application pods, excluding those in `kube-system`.
pub const PODS: usize = 30_000;
const REPLICAS: usize = 15;
const WORKLOADS_PER_NAMESPACE: usize = 50;
const PAGE: usize = 250;
const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

/// A workload in `kube-system`, whose pods have the label `LABEL_KEY=NAME`.
///
/// pooldeck recognizes these workloads by their upstream labels, such as `k8s-app=kube-proxy`.
struct SystemWorkload {
    kind: &'static str,
    name: &'static str,
    label_key: &'static str,
}

const DAEMON_SETS: [SystemWorkload; 2] = [
    SystemWorkload {
        kind: "DaemonSet",
        name: "flannel",
        label_key: "app",
    },
    SystemWorkload {
        kind: "DaemonSet",
        name: "kube-proxy",
        label_key: "k8s-app",
    },
];
const COREDNS: SystemWorkload = SystemWorkload {
    kind: "ReplicaSet",
    name: "kube-dns",
    label_key: "k8s-app",
};

/// An API server that the captain reaches directly, instead of through SSH.
pub struct LocalApi(kube::Config);

/// Restarts the watch, so that the captain forgets its checks.
pub static RESTART_WATCH: Notify = Notify::const_new();

impl LocalApi {
    /// Uses a real API server.
    pub async fn real(kubeconfig: &str) -> Self {
        let file = kube::config::Kubeconfig::read_from(kubeconfig).unwrap();
        Self(
            kube::Config::from_custom_kubeconfig(file, &kube::config::KubeConfigOptions::default())
                .await
                .unwrap(),
        )
    }

    /// Starts a server that lists the generated cluster.
    pub fn generated(pool: Pool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let pool = pool.clone();
                thread::spawn(move || serve(&pool, &stream?));
            }
        });
        Self(kube::Config::new(
            format!("http://{address}").parse().unwrap(),
        ))
    }
}

#[async_trait]
impl ClusterApi for LocalApi {
    async fn watch(
        &self,
        pool: &Pool,
        _: &Server,
        _: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        loop {
            let client = self.0.clone().try_into().unwrap();
            tokio::select! {
                error = stream_snapshots(client, pool, || true, requests, on_update) => return error,
                () = RESTART_WATCH.notified() => (),
            }
        }
    }

    async fn open_session(
        &self,
        _: &Server,
        _: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        unimplemented!("the benchmark runs no steps")
    }
}

fn serve(pool: &Pool, mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let request: String = lines.take_while(|it| !it.is_empty()).collect();
    stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;

    // Every dry run succeeds, and changes nothing in its object.
    if request.starts_with("POST") {
        let mut body = serde_json::Deserializer::from_reader(reader).into_iter::<Value>();
        return stream.write_all(body.next().unwrap()?.to_string().as_bytes());
    }
    if let Some(object) = named_object(&request) {
        return stream.write_all(object.to_string().as_bytes());
    }

    let workers: Vec<_> = pool
        .with_role(Role::Worker)
        .map(|(name, _)| name.as_str())
        .collect();
    if let Some(items) = list_for_checks(&request, &workers) {
        return stream.write_all(json!({"items": items}).to_string().as_bytes());
    }
    if request.contains("watch=true") {
        // One pod keeps moving, so the status is rebuilt every second.
        for node in workers.iter().cycle() {
            thread::sleep(Duration::from_millis(500));
            if request.contains("/pods?") {
                writeln!(
                    stream,
                    "{}",
                    json!({"type": "MODIFIED", "object": pod(0, node)})
                )?;
            }
        }
    }
    let (mut items, mut next) = (Vec::new(), None);
    if request.contains("/nodes?") {
        items = nodes(pool);
    } else if request.contains("/daemonsets?") {
        items = DAEMON_SETS.iter().map(daemon_set).collect();
    } else if request.contains("/pods?") {
        let token = request
            .split(['?', '&', ' '])
            .find_map(|it| it.strip_prefix("continue="));
        let first = token.map_or(0, |it| it.parse().unwrap());
        items.extend((first..first + PAGE).map(|number| pod(number, node_of(number, &workers))));
        next = (first + PAGE < PODS).then(|| (first + PAGE).to_string());

        // The system pods go on the last page, so that they do not shift the continue tokens.
        if next.is_none() {
            items.extend(system_pods(pool));
        }
    }
    stream.write_all(
        json!({"metadata": {"resourceVersion": "1", "continue": next}, "items": items})
            .to_string()
            .as_bytes(),
    )
}

/// Returns the pod or `ReplicaSet` that `request` asks for by name.
fn named_object(request: &str) -> Option<Value> {
    let (collection, name) = request.split_once("/application-")?;
    let (workload, _) = name.split_once('-')?;
    let pod = pod(workload.parse::<usize>().ok()? * REPLICAS, "");
    if collection.ends_with("/pods") {
        return Some(pod);
    }
    Some(replica_set(&pod))
}

/// Returns the pods of a node or the ReplicaSets of a namespace, if `request` lists those.
fn list_for_checks(request: &str, workers: &[&str]) -> Option<Vec<Value>> {
    if let Some((_, rest)) = request.split_once("spec.nodeName%3D") {
        let (node, _) = rest.split_once(' ')?;
        let numbers = (0..PODS).filter(|number| node_of(*number, workers) == node);
        return Some(numbers.map(|number| pod(number, node)).collect());
    }

    let (_, rest) = request.split_once("/namespaces/team-")?;
    let (team, _) = rest.split_once("/replicasets?")?;
    let first = team.parse::<usize>().ok()? * WORKLOADS_PER_NAMESPACE;
    let workloads = first..first + WORKLOADS_PER_NAMESPACE;
    Some(
        workloads
            .map(|workload| replica_set(&pod(workload * REPLICAS, "")))
            .collect(),
    )
}

fn node_of<'a>(pod: usize, workers: &[&'a str]) -> &'a str {
    workers[pod * 7 % workers.len()]
}

fn replica_set(pod: &Value) -> Value {
    let metadata = &pod["metadata"];
    let name = &metadata["ownerReferences"][0]["name"];
    let mut template = pod.clone();
    template["spec"].as_object_mut().unwrap().remove("nodeName");
    json!({
        "metadata": {"namespace": metadata["namespace"], "name": name, "uid": "1"},
        "spec": {"template": template},
    })
}

fn nodes(pool: &Pool) -> Vec<Value> {
    let members = pool.members.iter().enumerate();
    members.map(|(number, (name, member))| {
        let disk = ["ssd", "hdd"][number % 2];
        json!({
            "metadata": {"name": name, "labels": {HOST: name, ZONE: (number % 3).to_string(), "disk": disk}},
            "status": {
                "allocatable": {"cpu": member.capacity.cores.to_string(), "memory": member.capacity.memory.0.to_string(), "pods": "110"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        })
    }).collect()
}

fn daemon_set(workload: &SystemWorkload) -> Value {
    let labels = json!({workload.label_key: workload.name});
    json!({
        "metadata": {"namespace": "kube-system", "name": workload.name},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": workload.name}]}},
        },
    })
}

/// Returns Ready pods for Flannel, kube-proxy and CoreDNS.
///
/// If the CNI is missing, a preview warns that evicted pods may not start. The benchmark must measure
/// a preview in which they reschedule.
fn system_pods(pool: &Pool) -> Vec<Value> {
    let mut pods = Vec::new();
    for node in pool.members.keys() {
        for workload in &DAEMON_SETS {
            pods.push(system_pod(workload, node.as_str()));
        }
    }

    // CoreDNS runs on the control planes, so that no measured removal evicts it.
    for (node, _) in pool.with_role(Role::ControlPlane) {
        pods.push(system_pod(&COREDNS, node.as_str()));
    }
    pods
}

fn system_pod(workload: &SystemWorkload, node: &str) -> Value {
    json!({
        "metadata": {
            "namespace": "kube-system",
            "name": format!("{}-{node}", workload.name),
            "resourceVersion": "1",
            "labels": {workload.label_key: workload.name},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": workload.kind, "uid": "1", "name": workload.name, "controller": true}],
        },
        "spec": {"nodeName": node, "containers": [{"name": workload.name}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

/// Of 2,000 workloads, a tenth each has anti-affinity, topology spread, a node selector, a host
/// port or an emptyDir.
fn pod(number: usize, node: &str) -> Value {
    let workload = number / REPLICAS;
    let app = format!("application-{workload}");
    let selector = json!({"matchLabels": {"app": app}});
    let mut spec = match workload % 10 {
        1 => {
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": HOST, "labelSelector": selector}]}}})
        }
        2 => {
            json!({"topologySpreadConstraints": [{"topologyKey": ZONE, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}]})
        }
        3 => json!({"nodeSelector": {"disk": "ssd"}}),
        4 => json!({"hostNetwork": true}),
        5 => json!({"volumes": [{"name": "cache", "emptyDir": {}}]}),
        _ => json!({}),
    };
    let env: Vec<_> = (0..20)
        .map(|it| json!({"name": format!("SETTING_{it}"), "value": "x".repeat(100)}))
        .collect();
    let requests = json!({"cpu": format!("{}m", 100 + workload % 7 * 100), "memory": "1Gi"});
    spec["nodeName"] = node.into();
    spec["containers"] = json!([{"name": "main", "env": env, "ports": [{"containerPort": 2000 + workload}], "resources": {"requests": requests}}]);
    json!({
        "metadata": {
            "namespace": format!("team-{}", workload / WORKLOADS_PER_NAMESPACE),
            "name": format!("{app}-7d9f8b6c54-{number}"),
            "resourceVersion": "1",
            "labels": {"app": app, "app.kubernetes.io/managed-by": "Helm", "pod-template-hash": "7d9f8b6c54"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "uid": "1", "name": format!("{app}-7d9f8b6c54"), "controller": true}],
        },
        "spec": spec,
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    })
}
