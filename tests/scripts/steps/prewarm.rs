//! `prewarm.sh`: installing packages and images on a spare, and restoring its configuration.

use super::{prepare::files, rollout::worker_step};
use crate::harness::{FaultSearch, Host, Reply, Step};

const IMAGE: &str = "registry.k8s.io/kube-proxy:v1.36.8";
/// With the default snapshotter, which the fake does not add, `ctr` pulls the images.
const SITE_CONFIG: &str =
    "version = 3\n[plugins.'io.containerd.cri.v1.images']\n  snapshotter = 'overlayfs'\n";

fn prewarm() -> Step {
    worker_step("prewarm")
        .with("VERSION", "v1.36.8")
        .with("IMAGES", "registry.k8s.io")
        .with("PROXY", "http://proxy.example:3128")
}

/// Returns a spare with its own containerd configuration. It lacks the kubelet and [`IMAGE`].
fn spare() -> Host {
    let mut host = Host::prepared();
    let packages = &mut host.system.packages;
    packages.installed.remove("kubelet");
    packages.held.retain(|name| name == "containerd.io");
    (packages.installed).insert("kubernetes-cni".to_owned(), "1.8.0-1.1".to_owned());
    (host.system.runtime.images).insert("registry.k8s.io/pause:3.10".to_owned());
    let root = host.root();
    root.remove("/var/lib/pooldeck/kept");
    root.write("/etc/containerd/config.toml", SITE_CONFIG);
    for command in ["iptables", "pkill", "update-ca-certificates"] {
        root.install_command(&format!("/usr/bin/{command}"));
    }
    // The package enables its service.
    host.fake(|call, system, _| {
        if call.matches("apt-get install kubelet=") && !call.has("--simulate") {
            system.systemd.enabled.insert("kubelet".to_owned());
        }
        None
    });
    host
}

/// Returns an assertion that a host has the configuration of [`spare`].
fn restoration_check() -> impl Fn(&Host) {
    let original = files(spare().root(), "/etc");
    move |host| {
        assert_eq!(files(host.root(), "/etc"), original);
        let held = &host.system.packages.held;
        assert_eq!(*held, ["containerd.io".to_owned()].into());
        assert!(host.system.systemd.is_active("containerd"));
        assert!(!host.root().exists("/var/lib/pooldeck/kept"));
    }
}

#[test]
fn leaves_a_warm_spare_after_any_fault() {
    let assert_restored = restoration_check();
    FaultSearch::new(spare(), [prewarm()])
        .slow()
        .when_done(|host| {
            assert_restored(host);
            assert_eq!(host.system.packages.installed["kubelet"], "1.36.8-1.1");
            assert!(host.system.runtime.images.contains(IMAGE));
            assert!(!host.system.systemd.enabled.contains("kubelet"));
        })
        .run();
}

#[test]
fn undo_restores_the_configuration_after_a_failed_pull() {
    let mut host = spare();
    host.reply("ctr images pull", Reply::error("ctr: 403 Forbidden"));
    host.attempt(&prewarm()).assert_stopped("403 Forbidden");
    host.execute(&prewarm().undo()).assert_done();
    restoration_check()(&host);
}
