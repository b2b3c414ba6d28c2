//! The steps that upgrade Kubernetes and Flannel.

use serde_json::{Value, json};

use super::rollout::{PEER, control_plane, control_plane_step, worker, worker_step};
use crate::{
    fakes::{
        NODE,
        kubeadm::{self, COMPONENTS, KUBELET_CONFIG},
    },
    harness::{FaultSearch, Host, Reply, Step},
};

const NEW_FLANNEL: [&str; 2] = ["ghcr.io/flannel:v2", "ghcr.io/flannel-cni-plugin:v2"];
const OLD_FLANNEL: [&str; 2] = ["ghcr.io/flannel:v1", "ghcr.io/flannel-cni-plugin:v1"];

/// Installs the new kubeadm, as `prepare-upgrade.sh` does.
fn prepared(mut host: Host) -> Host {
    let installed = &mut host.system.packages.installed;
    installed.insert("kubeadm".to_owned(), "1.37.3-1.1".to_owned());
    host
}

fn assert_control_plane_upgraded(host: &Host) {
    for component in COMPONENTS {
        let manifest = kubeadm::manifest(component, host.root()).unwrap();
        assert!(manifest.contains(":v1.37.3\n"), "{manifest}");
    }
    let configuration = kubeadm::configuration(&host.system).unwrap();
    assert_eq!(configuration["kubernetesVersion"], "v1.37.3");
}

fn assert_all_held(host: &Host) {
    let packages = &host.system.packages;
    assert!(packages.held.iter().eq(packages.installed.keys()));
}

#[test]
fn control_plane_is_upgraded_after_any_fault() {
    let step = control_plane_step("upgrade-control-plane");
    FaultSearch::new(prepared(control_plane()), [step])
        .when_done(assert_control_plane_upgraded)
        .run();
}

#[test]
fn interrupted_upgrade_apply_is_repeated() {
    let mut host = prepared(control_plane());
    // kubeadm fails in its last phase, when everything else already has the new version.
    host.fake(|call, system, root| {
        (call.program == "kubeadm" && !root.exists("/run/repaired")).then(|| {
            kubeadm::configure(system, "kubernetesVersion", json!("v1.37.3"));
            kubeadm::update_manifests(&kubeadm::configuration(system).unwrap(), root);
            Reply::error("error execution phase addon/coredns")
        })
    });
    let step = control_plane_step("upgrade-control-plane");
    host.execute(&step).assert_stopped("addon/coredns");

    host.root().write("/run/repaired", "");
    host.execute(&step.in_new_run()).assert_done();
    assert!(host.called("kubeadm upgrade apply"));
}

#[test]
fn adopted_control_plane_follows_the_first_and_keeps_its_kubelet_configuration() {
    let mut host = prepared(control_plane());
    kubeadm::configure(&mut host.system, "kubernetesVersion", json!("v1.37.3"));
    host.root().write(KUBELET_CONFIG, "edited");
    let step = control_plane_step("upgrade-control-plane").with("ADOPTED", "1");
    host.execute(&step).assert_done();
    assert_control_plane_upgraded(&host);
    assert!(!host.called("kubeadm upgrade apply"));
    assert_eq!(host.root().read(KUBELET_CONFIG).unwrap(), "edited");
}

#[test]
fn control_plane_is_not_upgraded_while_another_is_down() {
    let mut host = prepared(control_plane());
    host.system.etcd.set_running(PEER, false);
    FaultSearch::new(host, [control_plane_step("upgrade-control-plane")])
        .always(|host| assert!(!host.called("kubeadm upgrade")))
        .run_refused();
}

fn worker_of_upgraded_cluster() -> Host {
    let mut host = prepared(worker());
    kubeadm::configure(&mut host.system, "kubernetesVersion", json!("v1.37.3"));
    host
}

#[test]
fn kubelet_is_upgraded_after_any_fault() {
    FaultSearch::new(
        worker_of_upgraded_cluster(),
        [worker_step("upgrade-kubelet")],
    )
    .when_done(|host| {
        let configuration = host.root().read(KUBELET_CONFIG).unwrap();
        assert!(configuration.contains("v1.37.3"));
        assert_eq!(host.system.systemd.active["kubelet"], "1.37.3");
        assert_eq!(host.system.packages.installed["kubectl"], "1.37.3-1.1");
        assert_all_held(host);
    })
    .run();
}

#[test]
fn prepare_pulls_the_images_and_restarts_nothing_after_any_fault() {
    let mut host = worker();
    let settings = "[plugins.'io.containerd.cri.v1.images']\n  snapshotter = 'overlayfs'\n";
    host.reply("containerd config dump", Reply::out(settings));
    FaultSearch::new(host, [worker_step("prepare-upgrade")])
        .always(|host| {
            assert_eq!(host.system.packages.installed["kubelet"], "1.36.8-1.1");
            assert!(!host.called("systemctl restart"));
        })
        .when_done(|host| {
            assert_eq!(host.system.packages.installed["kubeadm"], "1.37.3-1.1");
            let images = &host.system.runtime.images;
            assert!(images.contains("registry.k8s.io/kube-proxy:v1.37.3"));
            assert_all_held(host);
        })
        .run();
}

#[test]
fn prepare_downloads_the_kubelet_but_can_do_without() {
    let download = "apt-get --download-only kubelet=1.37.3-1.1 kubectl=1.37.3-1.1";
    let mut host = worker();
    host.root().install_command("/usr/bin/df");
    host.reply("df", Reply::lines(["Use%", " 40%"]));
    host.reply(download, Reply::error("E: Unmet dependencies"));

    host.execute(&worker_step("prepare-upgrade")).assert_done();

    assert!(host.called(download));
    assert_eq!(host.system.packages.installed["kubelet"], "1.36.8-1.1");
}

#[test]
fn prepare_downloads_no_packages_to_a_nearly_full_disk() {
    let mut host = worker();
    host.root().install_command("/usr/bin/df");
    host.reply("df", Reply::lines(["Use%", " 80%"]));

    host.execute(&worker_step("prepare-upgrade")).assert_done();

    assert!(!host.called("apt-get --download-only"));
}

#[test]
fn prepare_refuses_a_repository_without_the_kubelet() {
    let mut host = worker();
    let available = &mut host.system.packages.available;
    available.retain(|(name, _)| name != "kubelet");
    let outcome = host.execute(&worker_step("prepare-upgrade"));
    outcome.assert_stopped("has no kubelet");
    assert_eq!(host.system.packages.installed["kubeadm"], "1.36.8-1.1");
}

#[test]
fn prepare_waits_for_an_unresponsive_api_server() {
    let mut host = worker();
    host.reply("kubectl kubeadm-config", Reply::error("request timed out"));

    let outcome = host.attempt(&worker_step("prepare-upgrade"));

    // Progress makes the captain retry until the deadline, instead of three times.
    outcome.assert_stopped("::progress:: cannot read from the API server");
    outcome.assert_stopped("pooldeck pool show");
}

fn flannel_pod(node: &str, images: [&str; 2], started: &str) -> Value {
    let name = format!("flannel-{node}");
    json!({
        "kind": "Pod",
        "metadata": {"namespace": "kube-flannel", "name": name, "labels": {"app": "flannel"}},
        "spec": {
            "nodeName": node,
            "containers": [{"image": images[0]}],
            "initContainers": [{"image": images[1]}],
        },
        "status": {
            "conditions": [{"type": "Ready", "status": "True"}],
            "containerStatuses": [{"state": {"running": {"startedAt": started}}}],
        },
    })
}

fn flannel_image(host: &Host, node: &str) -> Option<Value> {
    let pod = host.system.cluster.get("Pod", &format!("flannel-{node}"))?;
    Some(pod["spec"]["containers"][0]["image"].clone())
}

/// Returns a cluster whose `DaemonSet` replaces the host's Flannel pod once it is deleted.
fn host_with_flannel(keeps_crashing: bool) -> Host {
    let mut host = Host::new();
    for node in [NODE, "s02"] {
        let pod = flannel_pod(node, OLD_FLANNEL, "2025-01-01T00:00:00Z");
        host.system.cluster.add(pod);
    }
    host.fake(move |_, system, _| {
        let pod = system.cluster.get("Pod", &format!("flannel-{NODE}"));
        if pod.is_none_or(|pod| keeps_crashing && pod.to_string().contains(NEW_FLANNEL[0])) {
            let now = system.clock.now().to_string();
            system.cluster.add(flannel_pod(NODE, NEW_FLANNEL, &now));
        }
        None
    });
    host
}

fn upgrade_flannel() -> Step {
    Step::new("upgrade-flannel").with("FLANNEL_IMAGES", &NEW_FLANNEL.join(" "))
}

#[test]
fn flannel_is_replaced_only_on_its_node_after_any_fault() {
    FaultSearch::new(host_with_flannel(false), [upgrade_flannel()])
        .always(|host| assert_eq!(flannel_image(host, "s02").unwrap(), OLD_FLANNEL[0]))
        .when_done(|host| assert_eq!(flannel_image(host, NODE).unwrap(), NEW_FLANNEL[0]))
        .run();
}

#[test]
fn flannel_that_keeps_restarting_is_not_done() {
    let outcome = host_with_flannel(true).execute(&upgrade_flannel());
    outcome.assert_stopped("is not running");
}

#[test]
fn prepare_reports_that_it_cannot_pull_flannel() {
    let mut host = worker();
    let step = worker_step("prepare-upgrade").with("FLANNEL_IMAGES", NEW_FLANNEL[0]);
    assert_eq!(host.shell(&step, "pull_flannel").text, "");

    host.reply("containerd config dump", Reply::status(false));
    let output = host.shell(&step, "pull_flannel");
    assert!(output.text.contains("the kubelet will pull Flannel"));
}

fn proxy_pod(node: &str, generation: &str, ready: &str) -> Value {
    let labels = json!({"k8s-app": "kube-proxy", "pod-template-generation": generation});
    json!({
        "kind": "Pod",
        "metadata": {"namespace": "kube-system", "name": format!("kube-proxy-{node}"), "labels": labels},
        "spec": {"nodeName": node},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    })
}

#[test]
fn kube_proxy_rolls_out_past_a_dead_node() {
    let mut host = control_plane();
    let annotations = json!({"deprecated.daemonset.template.generation": "2"});
    host.system.cluster.objects.extend([
        json!({
            "kind": "DaemonSet",
            "metadata": {"namespace": "kube-system", "name": "kube-proxy", "annotations": annotations},
        }),
        proxy_pod("s08", "1", "True"),
        proxy_pod("s09", "1", "False"),
    ]);
    host.fake(|_, system, _| {
        if system.cluster.get("Pod", "kube-proxy-s08").is_none() {
            system.cluster.add(proxy_pod("s08", "2", "True"));
        }
        None
    });
    host.reply("kubectl --raw=/version", Reply::lines([r#""v1.37.3""#]));
    let step = control_plane_step("verify-rollout").with("SKIPPED", "s09");
    host.execute(&step).assert_done();
    let pod = |name| host.system.cluster.get("Pod", name).cloned();
    assert_eq!(pod("kube-proxy-s08"), Some(proxy_pod("s08", "2", "True")));
    assert_eq!(pod("kube-proxy-s09"), Some(proxy_pod("s09", "1", "False")));
}
