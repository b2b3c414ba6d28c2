//! Fake implementations of `kubectl`, `systemctl` and the other commands that step scripts call, with
//! the simulated cluster and server state that they read and change.
//!
//! Each fake implements only what the scripts use. It returns `None` for anything else, which fails
//! the test.

mod apt;
mod clock;
mod containerd;
mod control_plane;
mod ctr;
mod dnf;
mod etcd;
mod iptables;
mod jsonpath;
pub mod kubeadm;
mod kubectl;
pub mod mounts;
mod network;
mod systemd;
mod tcp;

use std::collections::BTreeSet;

use serde_json::json;

pub use self::{
    apt::Packages,
    clock::Clock,
    control_plane::{CONTROL_PLANES, STATIC_PODS},
    ctr::Runtime,
    etcd::Etcd,
    iptables::Iptables,
    kubectl::Cluster,
    network::Network,
    systemd::Systemd,
};
use crate::harness::{Call, Reply, Root};

pub const FLEET: &str = "91c2aabbccddeeff";
/// The host's server and node name.
pub const NODE: &str = "s01";
pub const ADDRESS: &str = "192.0.2.11";
pub const MACHINE_ID: &str = "0123456789abcdef0123456789abcdef";
const BOOT_ID: &str = "b007";

/// The commands in `/usr/bin` of a new host.
const COMMANDS: &str = "apt-cache apt-get bash containerd cp ctr date dpkg dpkg-query getent install ip iptables-restore \
    iptables-save journalctl kubeadm kubectl mv runc sleep sync systemctl tar umount uname";

/// Everything about a host and its cluster that is not in a file.
#[derive(Debug, Clone, PartialEq)]
pub struct System {
    pub clock: Clock,
    pub cluster: Cluster,
    pub etcd: Etcd,
    /// The `ADDRESS:PORT` pairs that accept connections, besides those of running etcd members.
    pub listening: BTreeSet<String>,
    pub systemd: Systemd,
    pub packages: Packages,
    pub runtime: Runtime,
    pub network: Network,
    pub iptables: Iptables,
}

impl System {
    /// Sets up a Debian 12 server that is claimed for the pool `web`, and runs a Ready node.
    pub fn install(root: &Root) -> Self {
        for command in COMMANDS.split_whitespace() {
            root.install_command(&format!("/usr/bin/{command}"));
        }
        for directory in [
            "/tmp",
            "/run",
            "/var/lib/pooldeck/kept",
            "/var/lib/dpkg/updates",
        ] {
            root.create_dir(directory);
        }
        let claim = format!("fleet={FLEET}\nepoch=3\npool=web\nrun=1\nserver={NODE}\n");
        root.write("/var/lib/pooldeck/claim", &claim);
        root.write("/etc/machine-id", &format!("{MACHINE_ID}\n"));
        root.write("/proc/sys/kernel/random/boot_id", &format!("{BOOT_ID}\n"));
        root.write(mounts::TABLE, "/dev/vda1 / ext4 rw 0 0\n");
        let os_release = "ID=debian\nVERSION_ID=12\nVERSION_CODENAME=bookworm\n";
        root.write("/etc/os-release", os_release);
        let kubeconfig = "    server: https://web.pooldeck.internal:6443\n";
        root.write("/etc/kubernetes/kubelet.conf", kubeconfig);

        let mut system = Self {
            clock: Clock::start(root),
            cluster: Cluster::default(),
            etcd: Etcd::default(),
            listening: BTreeSet::new(),
            systemd: Systemd::default(),
            packages: Packages::of_node(),
            runtime: Runtime::default(),
            network: Network::install(root),
            iptables: Iptables::default(),
        };
        system.cluster.add(json!({
            "kind": "Node",
            "metadata": {"name": NODE},
            "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "nodeInfo": {"machineID": MACHINE_ID, "bootID": BOOT_ID},
            },
        }));
        for unit in ["containerd", "kubelet"] {
            system.systemd.enabled.insert(unit.to_owned());
            systemd::start(unit, &mut system);
        }
        system
    }
}

/// Returns the reply of the standard fakes, or `None` if they do not implement the call.
pub fn reply(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    match call.program.as_str() {
        "apt-cache" | "apt-get" | "dpkg" | "dpkg-query" => apt::reply(call, system, root),
        "containerd" | "ctr" | "runc" => containerd::reply(call, system, root),
        "date" | "sleep" => system.clock.reply(call, root),
        "dnf" => dnf::dnf(call, system, root),
        "rpm" => dnf::rpm(call, &system.packages),
        "getent" => tcp::look_up(call, root),
        "ip" => system.network.reply(call, root),
        "iptables-restore" | "iptables-save" => system.iptables.reply(call),
        "journalctl" | "systemctl" => systemd::reply(call, system),
        "kubeadm" => kubeadm::reply(call, system, root),
        "bash" => tcp::probe(call, system),
        "kubectl" if Etcd::is_request(call) => system.etcd.reply(call),
        "kubectl" => kubectl::reply(call, system, root),
        // These are fakes only so that they can fail, as on a full disk.
        "cp" | "install" | "mv" | "tar" => Some(Reply::RunReal),
        "sync" => Some(Reply::ok()),
        "umount" => mounts::reply(call, root),
        "uname" if call.has("-m") => Some(Reply::lines(["x86_64"])),
        "uname" if call.has("-r") => Some(Reply::lines(["6.1.0-40-amd64"])),
        _ => None,
    }
}

/// Whether a fault search fails this call. A failed TCP probe is the same as a closed port.
pub fn can_fail(call: &Call) -> bool {
    !["bash", "date", "sleep", "uname"].contains(&call.program.as_str())
}

/// Returns the reply of a call that fails unexpectedly.
pub fn failure(call: &Call) -> Reply {
    Reply::Exit {
        // dpkg-query(1) and pkill(1) exit 1 only if they find no match.
        code: match call.program.as_str() {
            "dpkg-query" => 2,
            "pkill" => 3,
            _ => 1,
        },
        stdout: String::new(),
        stderr: format!("{}: injected failure\n", call.program),
    }
}
