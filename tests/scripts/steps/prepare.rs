//! `prepare.sh`: changing a server's settings for kubeadm, and restoring them.

use std::collections::BTreeMap;

use crate::harness::{Call, FaultSearch, Host, Reply, Root, Step};

const UFW_RULES: &str = "/etc/ufw/user.rules";
const SWAPS: &str = "/proc/swaps";
const NO_SWAP: &str = "Filename Type\n";
const SWAP: &str = "Filename Type\n/dev/vda2 partition\n";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// The site has opened the kubelet's port itself, so that rule must outlive the rollback.
const SITE_FILES: [(&str, &str); 8] = [
    ("/etc/hosts", "192.0.2.5 nas\n"),
    ("/etc/fstab", "/dev/vda2 none swap sw 0 0\n"),
    (
        "/etc/containerd/config.toml",
        "version = 3\noom_score = -9\n",
    ),
    ("/etc/ufw/ufw.conf", "ENABLED=yes\n"),
    (
        UFW_RULES,
        "ufw allow from 192.0.2.0/24 to any port 10250 proto tcp\n",
    ),
    ("/proc/filesystems", "nodev overlay\n"),
    (SWAPS, SWAP),
    (FORWARDING, "0\n"),
];

fn prepare() -> Step {
    [
        ("ROLE", "worker"),
        ("VERSION", "v1.36.8"),
        ("ENDPOINT", "web.pooldeck.internal"),
        ("ENDPOINT_IP", "192.0.2.21"),
        ("POD_CIDR", "10.244.0.0/16"),
        ("NODE_NETWORKS", "192.0.2.0/24"),
        ("IMAGES", "registry.k8s.io"),
        ("PACKAGES", "http://mirror.example/kubernetes"),
    ]
    .into_iter()
    .fold(Step::new("prepare"), |step, (name, value)| {
        step.with(name, value)
    })
}

/// Returns a spare that has the packages and images, and holds only containerd.
fn spare() -> Host {
    let mut host = Host::new();
    let system = &mut host.system;
    system.systemd.active.remove("kubelet");
    system.packages.held.retain(|name| name == "containerd.io");
    (system.packages.installed).insert("kubernetes-cni".to_owned(), "1.8.0-1.1".to_owned());
    for image in ["kube-proxy:v1.36.8", "pause:3.10"] {
        (system.runtime.images).insert(format!("registry.k8s.io/{image}"));
    }
    let root = host.root();
    root.remove("/etc/kubernetes");
    root.remove("/var/lib/pooldeck/kept");
    for (path, text) in SITE_FILES {
        root.write(path, text);
    }
    for command in
        "getent iptables modprobe pkill swapoff swapon ufw update-ca-certificates".split(' ')
    {
        root.install_command(&format!("/usr/bin/{command}"));
    }
    host.reply("uname -n", Reply::lines(["s01"]));
    host.reply("getent hosts", Reply::exit(2, ""));
    host.fake(|call, _, root| {
        match call.program.as_str() {
            "ufw" => return Some(ufw(call, root)),
            "swapoff" => root.write(SWAPS, NO_SWAP),
            "swapon" => root.write(SWAPS, SWAP),
            "modprobe" if call.has("-r") => root.remove("/proc/sys/net/bridge"),
            "modprobe" => {
                for tool in ["iptables", "ip6tables"] {
                    root.write(
                        &format!("/proc/sys/net/bridge/bridge-nf-call-{tool}"),
                        "1\n",
                    );
                }
            }
            _ => return None,
        }
        Some(Reply::ok())
    });
    host
}

fn ufw(call: &Call, root: &Root) -> Reply {
    let rules = root.read(UFW_RULES).unwrap();
    if call.has("show") {
        return Reply::out(rules);
    }
    let rule = call.to_string().replace(" delete", "");
    let rule = rule.trim_end_matches(" comment pooldeck").to_owned() + "\n";
    let added = if call.has("delete") { "" } else { &rule };
    root.write(UFW_RULES, &(rules.replace(&rule, "") + added));
    Reply::ok()
}

/// Returns the text of each file below `path`, except the login message, which belongs to the claim.
pub fn files(root: &Root, path: &str) -> BTreeMap<String, String> {
    let names = root.list(path).into_iter().filter(|name| name != "motd.d");
    let below = names.flat_map(|name| files(root, &format!("{path}/{name}")));
    below
        .chain(root.read(path).map(|text| (path.to_owned(), text)))
        .collect()
}

fn assert_prepared(host: &Host) {
    let root = host.root();
    assert_eq!(root.read(SWAPS).unwrap(), NO_SWAP);
    assert_eq!(root.read(FORWARDING).unwrap(), "1\n");
    assert!(root.read(UFW_RULES).unwrap().contains("port 8472"));
    assert!(host.system.packages.held.contains("kubelet"));
    assert!(!host.system.systemd.enabled.contains("kubelet"));
}

/// Returns an assertion that a host has the configuration of [`spare`]. It leaves out active swap,
/// because the rollback only reports a failed `swapon`.
fn restoration_check() -> impl Fn(&Host) {
    let original = files(spare().root(), "/etc");
    move |host| {
        assert_eq!(files(host.root(), "/etc"), original);
        assert_eq!(host.root().read(FORWARDING).unwrap(), "0\n");
        assert_eq!(
            host.system.packages.held,
            ["containerd.io".to_owned()].into()
        );
    }
}

#[test]
fn undo_restores_the_site() {
    let mut host = spare();
    host.execute(&prepare()).assert_done();
    assert_prepared(&host);
    host.execute(&prepare().undo()).assert_done();
    restoration_check()(&host);
    assert_eq!(host.root().read(SWAPS).unwrap(), SWAP);
}

#[test]
fn undo_restores_the_site_after_any_fault_and_repeat() {
    FaultSearch::new(spare(), [prepare(), prepare().undo()])
        .when_done(restoration_check())
        .slow()
        .run();
}

#[test]
fn undo_restores_the_site_after_an_unfinished_prepare() {
    let assert_restored = restoration_check();
    FaultSearch::new(spare(), [prepare()])
        .before_repeat(|host| {
            host.execute(&prepare().undo()).assert_done();
            assert_restored(host);
        })
        .when_done(assert_prepared)
        .slow()
        .run();
}

#[test]
fn undo_restarts_containerd_unless_it_is_known_to_be_stopped() {
    let mut host = Host::new();
    host.system.systemd.active.remove("containerd");
    let proxy = "/etc/systemd/system/containerd.service.d/pooldeck-proxy.conf";
    host.root().write(proxy, "# written by pooldeck\n");
    let restore = "set -e; containerd_begin_restore; containerd_finish_restore";
    assert_eq!(host.shell(&prepare(), restore).code, 0);
    assert!(!host.called("systemctl restart containerd"));

    host.reply("is-active", Reply::error("Failed to connect to bus"));
    host.shell(&prepare(), restore);
    assert!(host.called("systemctl restart containerd"));
}

#[test]
fn repeated_containerd_installation_keeps_the_latest_site_configuration() {
    let config = "/etc/containerd/config.toml";
    let step = prepare().with("REPLACE_CONTAINERD", "1");
    let select =
        "set -e; select_containerd_package() { selected_version=2.3.7; }; select_containerd";
    let install = format!("{select}; runtime_specs=; install_runtime");
    for (between_attempts, expected) in [
        ("edited\n", "edited\n"),
        ("disabled_plugins = [\"cri\"]\n", "original\n"),
        ("# written by pooldeck\n", "original\n"),
    ] {
        let mut host = Host::new();
        host.root().write(config, "original\n");
        assert_eq!(host.shell(&step, select).code, 0);
        host.root().write(config, between_attempts);
        assert_eq!(host.shell(&step, &install).code, 0);
        assert_eq!(host.root().read(config).unwrap(), expected);
    }
}

#[test]
fn inotify_limits_are_raised_and_never_lowered() {
    let mut host = spare();
    let path = |name| format!("/proc/sys/fs/inotify/max_user_{name}");
    let reset = |root: &Root| {
        root.write(&path("instances"), "128\n");
        root.write(&path("watches"), "4000000\n");
    };
    let limits = |root: &Root| ["instances", "watches"].map(|name| root.read(&path(name)).unwrap());
    reset(host.root());
    host.execute(&prepare()).assert_done();
    assert_eq!(limits(host.root()), ["8192\n", "4000000\n"]);

    // After a reboot, the kubelet's unit raises them again.
    reset(host.root());
    let unit = "/etc/systemd/system/kubelet.service.d/20-pooldeck.conf";
    let start = format!("eval \"$(sed -n '/inotify/s/^ExecStartPre=-[^ ]*/sh/p' {unit})\"");
    assert_eq!(host.shell(&prepare(), &start).code, 0);
    assert_eq!(limits(host.root()), ["8192\n", "4000000\n"]);
}

#[test]
fn needrestart_is_told_to_leave_steps_alone_until_the_undo() {
    const FILE: &str = "/etc/needrestart/conf.d/pooldeck.conf";
    let mut host = spare();
    host.root().create_dir("/etc/needrestart/conf.d");
    host.execute(&prepare()).assert_done();
    let settings = host.root().read(FILE).unwrap();
    assert!(settings.contains("$nrconf{override_rc}{qr(^pooldeck-)} = 0;"));
    host.execute(&prepare().undo()).assert_done();
    assert!(!host.root().exists(FILE));
}
