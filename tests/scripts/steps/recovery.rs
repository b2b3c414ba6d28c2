//! The read-only scripts of `pooldeck recover`, and the check that a server is in the pool's cluster.

use std::fs::{self, File};

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::SignedDuration;
use pooldeck_model::{FlannelRelease, RunId, ScriptVerb};
use pooldeck_recovery::{ClusterDescription, HostHistory};
use serde_json::json;

use crate::{
    fakes::FLEET,
    harness::{Host, Reply, Step},
};

const STATE: &str = "/var/lib/pooldeck";

const CLUSTER_CONFIGURATION: &str = r#"apiServer:
  certSANs:
  - web.pooldeck.internal
controlPlaneEndpoint: web.pooldeck.internal:6443
kubernetesVersion: "v1.37.3"
networking:
  podSubnet: 10.100.0.0/16
  serviceSubnet: 10.200.0.0/16
"#;

fn write_state(host: &Host, name: &str, text: &str) {
    host.root().write(&format!("{STATE}/{name}"), text);
}

fn state_files(host: &Host) -> Vec<(Option<String>, String)> {
    let with_text = |name| (host.root().read(&format!("{STATE}/{name}")), name);
    host.root().list(STATE).into_iter().map(with_text).collect()
}

fn history(host: &mut Host) -> HostHistory {
    host.reply("systemctl list-units", Reply::ok());
    let output = host.run(&Step::new("host-history"), ScriptVerb::Check);
    assert_eq!(output.code, 0, "{}", output.text);
    HostHistory::parse(&output.text)
}

#[test]
fn host_history_is_reported_without_changes() {
    let mut host = Host::new();
    write_state(&host, "epoch", &format!("{FLEET} 9\n"));
    write_state(&host, "copy.of", &format!("{FLEET} 412\n"));
    let applied = ["3 1 apply", "12 fence apply", "12 7 apply", "4 2 undo"];
    let applied = applied.map(|step| format!("{step} {FLEET}\n"));
    write_state(&host, "applied", &applied.concat());
    let applied = File::open(host.root().real_path(STATE).join("applied")).unwrap();
    let modified = host.system.clock.now() - SignedDuration::from_secs(40);
    applied.set_modified(modified.into()).unwrap();

    let before = state_files(&host);
    let history = history(&mut host);
    assert_eq!(history.epoch, Some((FLEET.to_owned(), 9)));
    assert_eq!(history.backup, Some((FLEET.to_owned(), 412)));
    assert_eq!((history.last_run, history.idle_secs), (12, Some(40)));
    let steps = history.applied.iter().map(|step| (step.run, step.step.0));
    let steps: Vec<(RunId, u32)> = steps.collect();
    assert_eq!(steps, [(RunId(3), 1), (RunId(12), 7), (RunId(4), 2)]);
    assert_eq!(state_files(&host), before);
}

#[test]
fn unused_server_has_no_history() {
    let mut host = Host::new();
    host.root().remove(STATE);
    assert_eq!(history(&mut host), HostHistory::default());
}

#[test]
fn backup_download_is_paged_and_fenced() {
    let mut host = Host::new();
    let copy: Vec<u8> = (0..251).cycle().take(100_000).collect();
    fs::write(host.root().real_path(STATE).join("copy.json"), &copy).unwrap();
    write_state(&host, "copy.of", &format!("{FLEET} 412\n"));
    let mut page = |fleet: &str, epoch: &str, from: usize| {
        let step = Step::new("fetch-state")
            .with("FLEET", fleet)
            .with("EPOCH", epoch)
            .with("FROM", &from.to_string())
            .with("COUNT", "60000");
        host.run(&step, ScriptVerb::Fetch)
    };
    let mut all = Vec::new();
    for _ in 0..2 {
        let output = page(FLEET, "9", all.len());
        assert_eq!(output.code, 0);
        let (header, text) = output.text.split_once('\n').unwrap();
        assert_eq!(header, format!("{FLEET} 412 100000"));
        all.extend(STANDARD.decode(text).unwrap());
    }
    assert_eq!(all, copy);
    assert_eq!(page("07d1aabbccddeeff", "9", 0).code, 78);
    assert_eq!(page(FLEET, "2", 0).code, 79);
}

#[test]
fn describe_pool_reports_cluster_or_fails() {
    let mut host = Host::new();
    host.root().write("/etc/kubernetes/admin.conf", "");
    host.system.cluster.objects.extend([
        json!({"kind": "Namespace", "metadata": {"name": "kube-system", "uid": "7f3a"}}),
        json!({
            "kind": "ConfigMap",
            "metadata": {"namespace": "kube-system", "name": "kubeadm-config"},
            "data": {"ClusterConfiguration": CLUSTER_CONFIGURATION},
        }),
        json!({"kind": "DaemonSet", "metadata": {
            "namespace": "kube-flannel",
            "name": "kube-flannel-ds",
            "labels": {"app.kubernetes.io/managed-by": "pooldeck"},
            "annotations": {"pooldeck/images": "mirror/flannel:v0.28.4 mirror/plugin:1"},
        }}),
    ]);
    let node = "node s01 aa joined 10.0.0.11 control-plane 4 4028296Ki";
    host.reply("kubectl get nodes", Reply::lines([node]));
    let step = Step::new("describe-pool");
    let output = host.run(&step, ScriptVerb::Fetch);
    assert_eq!(output.code, 0, "{}", output.text);
    let cluster = ClusterDescription::parse(&output.text, &"web".parse().unwrap()).unwrap();
    assert_eq!(
        (cluster.settings.version.as_str(), cluster.nodes.len()),
        ("v1.37.3", 1)
    );
    assert_eq!(cluster.settings.flannel, FlannelRelease::V0_28_4);

    host.reply("kubectl", Reply::error("connection refused"));
    assert_ne!(host.run(&step, ScriptVerb::Fetch).code, 0);
}

#[test]
fn detects_control_plane_rejoined_to_foreign_cluster() {
    let mut host = Host::new();
    write_state(&host, "made", "etcd\n");
    host.root().install_command("/usr/bin/ip");
    let address = "2: eth0    inet 10.0.0.11/24 brd 10.0.0.255";
    host.reply("ip -o addr show", Reply::lines([address]));
    let mut check_endpoint = |endpoint: &str| {
        let kubeconfig = format!("    server: https://{endpoint}:6443\n");
        (host.root()).write("/etc/kubernetes/kubelet.conf", &kubeconfig);
        let step = Step::new("describe-pool");
        host.shell(&step, "require_our_cluster").code
    };
    assert_eq!(check_endpoint("web.pooldeck.internal"), 0);
    assert_eq!(check_endpoint("10.0.0.11"), 0, "an interrupted reset");
    assert_eq!(check_endpoint("10.0.0.1"), 1);
    assert_eq!(check_endpoint("10.0.0.99"), 1);
}
