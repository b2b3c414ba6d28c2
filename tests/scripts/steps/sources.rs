//! `update-sources.sh` and `update-images.sh`: moving a pool to another proxy and registry.

use serde_json::{Value, json};

use super::rollout::worker_step;
use crate::{
    fakes::{NODE, System, kubeadm},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const CONFIG: &str = "/etc/containerd/config.toml";
const PROXY_FILE: &str = "/var/lib/pooldeck/kept/proxy";
/// The configuration and proxy variables that containerd read when it last started.
const LOADED: &str = "/run/containerd.loaded";
const SITE_SETTING: &str = "oom_score = -9";
const PROXY: &str = "http://proxy.example:3128";
const REGISTRY: &str = "registry.example/k8s";
const PAUSE: &str = "registry.k8s.io/pause:3.10";

/// The kind, name, `k8s-app` label and image of each workload.
const WORKLOADS: [[&str; 4]; 2] = [
    [
        "DaemonSet",
        "kube-proxy",
        "kube-proxy",
        "kube-proxy:v1.36.8",
    ],
    [
        "Deployment",
        "coredns",
        "kube-dns",
        "coredns/coredns:v1.13.1",
    ],
];

fn update_sources() -> Step {
    worker_step("update-sources")
        .with("VERSION", "v1.36.8")
        .with("IMAGES", "registry.k8s.io")
        .with("PROXY", PROXY)
        .with("REGISTRY_MIRRORS", "docker.io http://mirror.example")
}

fn update_images() -> Step {
    Step::new("update-images")
        .with("IMAGES", REGISTRY)
        .with("DEADLINE", "1")
}

/// Returns a worker that lacks the sandbox image.
fn worker() -> Host {
    let mut host = Host::new();
    let defaults = "[plugins.'io.containerd.cri.v1.images']\nsnapshotter = 'overlayfs'\n";
    (host.root()).write(CONFIG, &format!("version = 3\n{SITE_SETTING}\n{defaults}"));
    (host.root()).install_command("/usr/sbin/update-ca-certificates");
    let images = &mut host.system.runtime.images;
    images.insert("registry.k8s.io/kube-proxy:v1.36.8".to_owned());
    host.fake(|call, _, root| {
        if call.matches("systemctl restart containerd") {
            let files = [CONFIG, PROXY_FILE].map(|path| root.read(path).unwrap_or_default());
            root.write(LOADED, &files.concat());
        }
        None
    });
    host
}

/// Returns a cluster whose workloads each have one pod, with the same name.
fn cluster() -> Host {
    let mut host = Host::control_plane();
    let system = &mut host.system;
    kubeadm::configure(system, "imageRepository", json!("registry.k8s.io"));
    for [kind, name, _, image] in WORKLOADS {
        let container = json!({"name": name, "image": format!("registry.k8s.io/{image}")});
        system.cluster.add(json!({
            "kind": kind,
            "metadata": {"namespace": "kube-system", "name": name},
            "spec": {"template": {"spec": {"containers": [container]}}},
        }));
    }
    let proxy = system.cluster.get_mut("DaemonSet", "kube-proxy").unwrap();
    proxy["status"] = json!({"desiredNumberScheduled": 1});
    system.cluster.get_mut("Deployment", "coredns").unwrap()["spec"]["replicas"] = json!(1);
    roll_out(system);
    host.fake(set_image);
    host
}

fn roll_out(system: &mut System) {
    for [kind, name, label, _] in WORKLOADS {
        let workload = system.cluster.get(kind, name).unwrap();
        let containers = workload["spec"]["template"]["spec"]["containers"].clone();
        system.cluster.add(json!({
            "kind": "Pod",
            "metadata": {"namespace": "kube-system", "name": name, "labels": {"k8s-app": label}},
            "spec": {"nodeName": NODE, "containers": containers},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }));
    }
}

fn set_image(call: &Call, system: &mut System, _: &Root) -> Option<Reply> {
    let change = call.args.last().filter(|_| call.has("set"))?;
    let (container, image) = change.split_once('=')?;
    let [kind, name, ..] = (WORKLOADS.into_iter()).find(|[_, name, ..]| *name == container)?;
    let template = &mut system.cluster.get_mut(kind, name)?["spec"]["template"];
    template["spec"]["containers"][0]["image"] = json!(image);
    Some(Reply::ok())
}

#[test]
fn containerd_loads_the_new_sources_after_any_fault() {
    FaultSearch::new(worker(), [update_sources()])
        .always(|host| assert!(host.root().read(CONFIG).unwrap().contains(SITE_SETTING)))
        .when_done(|host| {
            let loaded = host.root().read(LOADED).unwrap();
            for setting in [SITE_SETTING, PROXY, PAUSE] {
                assert!(loaded.contains(setting), "{setting}");
            }
            let hosts = "/etc/containerd/certs.d/docker.io/hosts.toml";
            assert!(host.root().read(hosts).unwrap().contains("mirror.example"));
            assert!(host.system.runtime.images.contains(PAUSE));
        })
        .within_one_run()
        .slow()
        .run();
}

#[test]
fn pods_use_the_new_registry_after_any_fault() {
    let mut host = cluster();
    host.fake(|call, system, _| {
        if call.program == "sleep" {
            roll_out(system);
        }
        None
    });
    FaultSearch::new(host, [update_images()])
        .when_done(|host| {
            let configuration = kubeadm::configuration(&host.system).unwrap();
            assert_eq!(configuration["imageRepository"], REGISTRY);
            for (name, tag) in [("kube-proxy", "v1.36.8"), ("coredns", "v1.13.1")] {
                let pod = host.system.cluster.get("Pod", name).unwrap();
                let image = &pod["spec"]["containers"][0]["image"];
                assert_eq!(*image, format!("{REGISTRY}/{name}:{tag}"));
            }
        })
        .within_one_run()
        .slow()
        .run();
}

#[test]
fn is_not_done_while_a_pod_has_the_old_image() {
    let outcome = cluster().attempt(&update_images());
    outcome.assert_stopped("pods that are not updated and Ready: 2");
}

/// Runs `update-images` and completes the rollout, then applies `change` to the Pod named `pod`.
/// Returns the control plane of that cluster.
fn rolled_out_except(pod: &str, change: impl FnOnce(&mut Value)) -> Host {
    let mut host = cluster();
    host.attempt(&update_images());
    roll_out(&mut host.system);
    change(host.system.cluster.get_mut("Pod", pod).unwrap());
    host
}

#[test]
fn is_not_done_between_the_end_of_a_pod_and_the_start_of_its_replacement() {
    let changes: [fn(&mut Value); 2] = [
        |pod| pod["status"] = json!({"phase": "Succeeded"}),
        |pod| (pod["spec"]["nodeName"], pod["status"]) = (json!(""), json!({"phase": "Pending"})),
    ];
    for [_, name, ..] in WORKLOADS {
        for change in changes {
            let outcome = rolled_out_except(name, change).attempt(&update_images());
            outcome.assert_stopped("pods that are not updated and Ready: 1");
        }
    }
}

#[test]
fn does_not_wait_for_an_unschedulable_replica() {
    let mut host = rolled_out_except("coredns", |pod| {
        pod["spec"]["nodeName"] = json!("");
        pod["status"] = json!({"conditions": [{"type": "PodScheduled", "status": "False"}]});
    });
    host.attempt(&update_images()).assert_done();
}
