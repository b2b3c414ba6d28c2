//! `stop-kubelet.sh`, `reset.sh`, `clean.sh` and `verify-clean.sh`: turning a node into a spare server.

use std::fs;

use super::rollout::fail_once;
use crate::{
    fakes::{self, ADDRESS, FLEET, Iptables, Runtime, mounts},
    harness::{FaultSearch, Host, Reply, Root, Step},
};

/// A mount point with a space, which `/proc/mounts` escapes.
const VOLUME: &str = "/var/lib/kubelet/pods/u/volumes/shop db";
const DATA: &str = "/var/lib/kubelet/pods/u/volumes/shop db/orders";
const KUBELET: &str = "/proc/100";
const KUBELET_CONF: &str = "/etc/kubernetes/kubelet.conf";
const ETCD_DATA: &str = "/var/lib/etcd/member/wal";
/// Image content, without which an unresponsive containerd counts as empty.
const BLOB: &str = "/var/lib/containerd/io.containerd.content.v1.content/blobs/1";
const SITE_HOSTS: &str = "192.0.2.5 nas\n";
/// A file of the site that `prepare` replaced.
const SITE_FILE: &str = "/etc/containerd/certs.d/docker.io/hosts.toml";

/// Returns a step as the planner creates it for a server that leaves its pool.
pub(super) fn step(name: &'static str) -> Step {
    Step::new(name).with("ROLE", "worker")
}

fn claim_for(root: &Root, pool: &str) {
    let claim = format!("fleet={FLEET}\nepoch=3\npool={pool}\nrole=control-plane\n");
    root.write("/var/lib/pooldeck/claim", &claim);
}

fn mount_volume(root: &Root) {
    mounts::mount(root, VOLUME);
    root.write(DATA, "");
}

/// Returns a server that is claimed, but has nothing else of a pool.
fn spare() -> Host {
    let mut host = Host::new();
    host.system.systemd.active.remove("kubelet");
    host.system.systemd.enabled.remove("kubelet");
    host.system.iptables = site_rules();
    let root = host.root();
    claim_for(root, "web");
    root.remove("/etc/kubernetes");
    root.remove("/var/lib/pooldeck/kept");
    root.write("/etc/hosts", SITE_HOSTS);
    root.write("/proc/1/comm", "systemd\n");
    host
}

/// Returns a control plane after `reset`.
pub(super) fn reset_node() -> Host {
    let host = spare();
    let root = host.root();
    root.write("/var/lib/pooldeck/made", "kubernetes\netcd\n");
    root.write(ETCD_DATA, "");
    host
}

/// Returns a control plane with a mounted volume. Its kubelet uses the local API server.
fn running_node() -> Host {
    let mut host = reset_node();
    let systemd = &mut host.system.systemd;
    systemd.active.insert("kubelet".to_owned(), String::new());
    systemd.enabled.insert("kubelet".to_owned());
    start_container(&mut host, "etcd");
    let root = host.root();
    root.write(&format!("{KUBELET}/comm"), "kubelet\n");
    root.write(KUBELET_CONF, &format!("server: https://{ADDRESS}:6443\n"));
    let admin = "server: https://web.pooldeck.internal:6443\n";
    root.write("/etc/kubernetes/admin.conf", admin);
    root.write("/etc/kubernetes/manifests/etcd.yaml", "");
    mount_volume(root);
    host.fake(|call, _, root| {
        if call.matches("systemctl disable --now kubelet") {
            root.remove(KUBELET);
        }
        None
    });
    host
}

fn start_container(host: &mut Host, name: &str) {
    let mut runtime = host.system.runtime.clone();
    runtime.start(name, host.root());
    host.system.runtime = runtime;
    host.root().write(BLOB, "");
}

fn site_rules() -> Iptables {
    let mut iptables = Iptables::default();
    let filter = [
        ":INPUT",
        ":SITE-KUBE-API",
        "-A INPUT -j SITE-KUBE-API",
        r#"-A INPUT -m comment --comment "before -j KUBE-SERVICES in 2024" -j DROP"#,
    ];
    iptables.add("filter", &filter);
    iptables.add("raw", &[":PREROUTING"]);
    iptables
}

fn add_kube_proxy_rules(host: &mut Host) {
    let rules = [
        ":KUBE-SERVICES",
        "-A INPUT -j KUBE-SERVICES",
        "-A KUBE-SERVICES -j REJECT",
    ];
    host.system.iptables.add("filter", &rules);
}

fn add_direct_route(host: &mut Host) {
    let subnet = "FLANNEL_NETWORK=10.244.0.0/16\n";
    host.root().write("/run/flannel/subnet.env", subnet);
    let route = "10.244.1.0/24 via 192.0.2.12 dev eth0";
    host.system.network.routes.push(route.to_owned());
}

/// Writes the list of `apt-mark hold` packages that `prepare.sh` saves and a cleanup restores. It names
/// only `containerd.io`.
fn save_holds(host: &Host) {
    (host.root()).write("/var/lib/pooldeck/kept/holds", "containerd.io\n");
}

/// Makes the calls that match `words` fail during one attempt, and then executes the step again.
fn execute_after_outage(host: &mut Host, step: &Step, words: &'static str) {
    host.root().write("/run/outage", "");
    host.fake(move |call, _, root| {
        (call.matches(words) && root.exists("/run/outage")).then(|| fakes::failure(call))
    });
    host.attempt(step);
    host.root().remove("/run/outage");
    host.execute(step).assert_done();
}

fn assert_data_survives(host: &Host) {
    assert!(mounts::survives(host.root(), DATA), "the volume was wiped");
}

#[test]
fn reset_keeps_volumes_and_etcd_data_after_any_fault() {
    FaultSearch::new(running_node(), [step("stop-kubelet"), step("reset")])
        .always(|host| {
            assert_data_survives(host);
            assert!(host.root().exists(ETCD_DATA));
        })
        .when_done(|host| {
            assert!(!host.system.systemd.is_active("kubelet"));
            assert!(!host.system.systemd.enabled.contains("kubelet"));
            assert!(!host.root().exists(KUBELET_CONF));
            assert_eq!(host.system.runtime, Runtime::default());
        })
        .run();
}

#[test]
fn kubelet_is_disabled_after_a_failed_query() {
    let mut host = spare();
    host.system.systemd.enabled.insert("kubelet".to_owned());
    fail_once(&mut host, "is-enabled");
    host.execute(&step("stop-kubelet")).assert_done();
    assert!(!host.system.systemd.enabled.contains("kubelet"));
}

#[test]
fn masked_or_missing_kubelet_counts_as_disabled() {
    let before_systemd_253 =
        "Failed to get unit file state for kubelet.service: No such file or directory";
    for reply in [
        Reply::exit(1, "masked\n"),
        Reply::exit(4, "not-found\n"),
        Reply::error(before_systemd_253),
    ] {
        let mut host = spare();
        host.reply("is-enabled", reply);
        host.attempt(&step("stop-kubelet")).assert_done();
    }
}

#[test]
fn busy_volume_stops_the_cleanup() {
    for name in ["reset", "clean"] {
        let mut host = reset_node();
        host.root().write("/etc/kubernetes/manifests/etcd.yaml", "");
        mount_volume(host.root());
        host.reply("umount", Reply::error("umount: target is busy."));
        host.attempt(&step(name))
            .assert_stopped("mounted below a directory");
        assert_data_survives(&host);
    }
}

#[test]
fn nothing_is_deleted_while_the_kubelet_can_mount_volumes() {
    for name in ["reset", "clean"] {
        let mut host = running_node();
        host.reply(
            "disable --now kubelet",
            Reply::error("Connection timed out"),
        );
        host.attempt(&step(name))
            .assert_stopped("failed to stop kubelet");
        assert!(mounts::is_mounted(host.root(), VOLUME));
    }
}

fn assert_untouched(host: &Host) {
    assert!(host.system.systemd.is_active("kubelet"));
    assert!(host.system.runtime.tasks.contains_key("etcd"));
    assert!(mounts::is_mounted(host.root(), VOLUME));
    assert!(host.root().exists(KUBELET_CONF) && host.root().exists(ETCD_DATA));
}

#[test]
fn node_of_another_cluster_is_untouched_after_any_fault() {
    for name in ["stop-kubelet", "reset", "clean"] {
        let host = running_node();
        host.root().remove("/etc/kubernetes/admin.conf");
        (host.root()).write(KUBELET_CONF, "server: https://192.0.2.1:6443\n");
        FaultSearch::new(host, [step(name)])
            .always(assert_untouched)
            .run_refused();
    }
}

#[test]
fn node_of_another_pool_is_untouched() {
    for name in ["stop-kubelet", "reset", "clean"] {
        let mut host = running_node();
        claim_for(host.root(), "db");
        host.attempt(&step(name))
            .assert_stopped("claimed for pool `db`");
        assert_untouched(&host);
    }
}

#[test]
fn reset_kills_only_the_shims_of_pods() {
    let mut host = running_node();
    host.root().install_command("/usr/bin/kill");
    host.reply("kill -KILL", Reply::ok());
    for (pid, namespace) in [(301, "k8s.io"), (302, "moby")] {
        (host.root()).write(&format!("/proc/{pid}/comm"), "containerd-shim\n");
        // `Root::write` would prefix the path, which the script's pattern does not expect.
        let args = format!("-namespace\0{namespace}\0-address\0/run/containerd/containerd.sock");
        fs::write(host.root().real_path(&format!("/proc/{pid}/cmdline")), args).unwrap();
    }
    host.execute(&step("reset")).assert_done();
    assert!(host.called("kill -KILL 301") && !host.called("kill -KILL 302"));
}

#[test]
fn clean_restores_the_site_after_any_fault() {
    let mut host = reset_node();
    let site_network = host.system.network.clone();
    add_kube_proxy_rules(&mut host);
    add_direct_route(&mut host);
    save_holds(&host);
    host.system.runtime.images.insert("private:1".to_owned());
    let root = host.root();
    mount_volume(root);
    root.write(BLOB, "");
    root.create_dir("/sys/class/net/cni0");
    let block =
        "# pooldeck-begin endpoint\n192.0.2.11 web.pooldeck.internal\n# pooldeck-end endpoint";
    root.write("/etc/hosts", &format!("{block}\n{SITE_HOSTS}"));
    root.write("/var/lib/pooldeck/kept/files", &format!("{SITE_FILE}\n"));
    root.write(SITE_FILE, "# written by pooldeck\n");
    root.write(&format!("{SITE_FILE}.pooldeck-kept"), "site\n");

    FaultSearch::new(host, [step("clean")])
        .always(assert_data_survives)
        .when_done(|host| {
            let (system, root) = (&host.system, host.root());
            assert_eq!(system.iptables, site_rules());
            assert_eq!(system.network, site_network);
            assert_eq!(system.runtime, Runtime::default());
            assert_eq!(system.packages.held, ["containerd.io".to_owned()].into());
            assert_eq!(root.list("/sys/class/net"), ["eth0"]);
            assert_eq!(root.read("/etc/hosts").unwrap(), SITE_HOSTS);
            assert_eq!(root.read(SITE_FILE).unwrap(), "site\n");
            assert!(!root.exists(ETCD_DATA));
        })
        .run();
}

#[test]
fn clean_keeps_etcd_data_that_pooldeck_did_not_create() {
    let mut host = reset_node();
    host.root().write("/var/lib/pooldeck/made", "kubernetes\n");
    host.attempt(&step("clean"))
        .assert_stopped("/var/lib/etcd contains data");
    assert!(host.root().exists(ETCD_DATA));
}

#[test]
fn clean_removes_direct_routes_after_a_failed_listing() {
    let mut host = reset_node();
    let site_network = host.system.network.clone();
    add_direct_route(&mut host);
    execute_after_outage(&mut host, &step("clean"), "ip route show");
    assert_eq!(host.system.network, site_network);
}

#[test]
fn clean_releases_holds_after_a_failed_query() {
    let mut host = reset_node();
    save_holds(&host);
    execute_after_outage(&mut host, &step("clean"), "dpkg-query");
    assert!(!host.system.packages.held.contains("kubelet"));
}

#[test]
fn verification_fails_if_the_rules_cannot_be_read() {
    let mut host = spare();
    host.reply("iptables-save", Reply::error("out of memory"));
    host.attempt(&step("verify-clean"))
        .assert_stopped("out of memory");
}

#[test]
fn clean_ignores_an_iptables_variant_that_can_never_work() {
    let mut host = reset_node();
    for (program, error) in [
        (
            "iptables-nft-save",
            "Could not fetch rule set generation id: Invalid argument",
        ),
        (
            "ip6tables-save",
            "Cannot initialize: Address family not supported by protocol",
        ),
        ("ip6tables-nft-save", "Parsing nftables rule failed"),
    ] {
        host.root().install_command(&format!("/usr/bin/{program}"));
        host.reply(program, Reply::error(error));
    }
    host.execute(&step("clean")).assert_done();
}

#[test]
fn verification_finds_each_leftover_after_any_fault() {
    spare().execute(&step("verify-clean")).assert_done();
    let add_container = |host: &mut Host| start_container(host, "shop");
    for add_leftover in [add_kube_proxy_rules, add_container] {
        let mut host = spare();
        add_leftover(&mut host);
        FaultSearch::new(host, [step("verify-clean")]).run_refused();
    }
}
