//! `probe.sh`: the workloads, software and mounts that it finds. `hardware_probe` covers the devices.

use pooldeck_status::details::server_facts;

use crate::harness::{Host, Reply};

const CLAIM: &str = "/var/lib/pooldeck/claim";

fn add_process(host: &Host, pid: u32, name: &str, arguments: &str, cgroup: &str) {
    for (file, text) in [
        ("comm", format!("{name}\n")),
        ("cmdline", arguments.replace(' ', "\0")),
        ("cgroup", format!("0::{cgroup}\n")),
    ] {
        host.root().write(&format!("/proc/{pid}/{file}"), &text);
    }
}

#[test]
fn pods_count_as_containers_only_on_an_unclaimed_server() {
    let mut host = Host::new();
    add_process(
        &host,
        10,
        "containerd-shim",
        "shim -namespace k8s.io -id a",
        "/",
    );
    add_process(
        &host,
        11,
        "containerd-shim",
        "shim -namespace moby -id b",
        "/",
    );
    add_process(&host, 12, "conmon", "conmon", "/");
    add_process(&host, 13, "qemu-system-x86", "qemu", "/");
    add_process(&host, 14, "kubelet", "kubelet", "/");
    add_process(&host, 15, "kubelet-watcher", "kubelet-watcher", "/");

    let member = host.probe("processes");
    assert_eq!(member.containers, 2);
    assert_eq!(member.listeners, ["virtual machine qemu-system-x86"]);
    assert_eq!(member.kubernetes, ["kubelet-running"]);

    host.root().remove(CLAIM);
    assert_eq!(host.probe("processes").containers, 3);
}

#[test]
fn listener_in_a_pod_is_foreign_only_on_an_unclaimed_server() {
    let mut host = Host::new();
    add_process(&host, 20, "nginx", "nginx", "/kubepods.slice/pod1");
    add_process(&host, 2, "slapd", "slapd", "/system.slice/slapd.service");
    host.root().install_command("/usr/bin/ss");
    let sockets = [
        r#"tcp LISTEN 0 511 *:80 *:* users:(("nginx",pid=20,fd=6))"#,
        r#"tcp LISTEN 0 128 *:389 *:* users:(("slapd",pid=2,fd=7))"#,
    ];
    host.reply("ss", Reply::lines(sockets));
    assert_eq!(host.probe("listeners").listeners, ["tcp 389 slapd"]);

    host.root().remove(CLAIM);
    let listeners = host.probe("listeners").listeners;
    assert_eq!(listeners, ["tcp 389 slapd", "tcp 80 nginx"]);
}

/// Returns the workloads of an unclaimed server with these sockets, each `PROTOCOL ADDRESS PROCESS UNIT`.
fn workloads(sockets: &[&str]) -> Vec<String> {
    let mut host = Host::new();
    host.root().remove(CLAIM);
    host.root().install_command("/usr/bin/ss");

    let mut lines = Vec::new();
    for (pid, socket) in (100..).zip(sockets) {
        let words: Vec<_> = socket.split(' ').collect();
        let [protocol, address, name, unit] = words.try_into().unwrap();
        let cgroup = format!("/system.slice/{unit}.service");
        add_process(&host, pid, name, name, &cgroup);
        let users = format!(r#"users:(("{name}",pid={pid},fd=3))"#);
        lines.push(format!("{protocol} LISTEN 0 5 {address} *:* {users}"));
    }
    host.reply("ss", Reply::lines(lines));
    host.probe("listeners").listeners
}

#[test]
fn agents_are_recognized_by_their_process_or_unit() {
    let agents = [
        "tcp 127.0.0.1:6666 nv-fabricmanage other",
        "tcp 127.0.0.1:5555 nv-hostengine other",
        "tcp *:9102 bacula-fd other",
        "tcp *:9633 smartctl_export other",
        "tcp *:9835 nvidia_gpu_expo other",
        "tcp *:9290 prometheus-ipmi other",
        "tcp *:9133 fritzbox_export other",
        "tcp *:9111 syno_exporter-0 other",
        "tcp *:9116 snmp_exporter other",
        "tcp *:6556 xinetd other",
        "tcp *:9114 elasticsearch_e elasticsearch_exporter",
        "tcp 127.0.0.1:5001 agent datadog-agent",
        "tcp *:4949 perl munin-node",
    ];
    assert_eq!(workloads(&agents), [""; 0]);
}

#[test]
fn services_that_resemble_agents_are_workloads() {
    for (socket, expected) in [
        ("tcp 127.0.0.1:5432 postgres postgresql@15-main", "postgres"),
        ("tcp *:9090 prometheus prometheus", "prometheus"),
        ("tcp *:9093 prometheus-aler other", "prometheus-aler"),
        ("tcp *:9103 bacula-sd bacula-sd", "bacula-sd"),
        ("tcp *:6162 veeamtransport other", "veeamtransport"),
        ("tcp *:8080 order_export other", "order_export"),
        ("tcp *:8080 python3 invoice-exporter", "python3"),
        ("tcp *:8080 invoice-exporte other", "invoice-exporte"),
        ("tcp *:8080 invoices_export other", "invoices_export"),
        ("tcp *:8000 python3 ssh", "python3"),
        ("tcp *:21 xinetd xinetd", "xinetd"),
    ] {
        let found = workloads(&[socket]);
        assert!(found.concat().ends_with(expected), "{socket}: {found:?}");
    }
}

#[test]
fn exporter_with_the_conventional_name_is_not_a_workload() {
    assert!(workloads(&["tcp *:9625 bareos_exporter other"]).is_empty());
}

#[test]
fn udp_client_is_not_a_workload() {
    let sockets = [
        "udp 0.0.0.0:50305 host cron",
        "udp 0.0.0.0:1812 radiusd radiusd",
        "tcp 0.0.0.0:50051 shop shop",
    ];
    assert_eq!(workloads(&sockets), ["tcp 50051 shop", "udp 1812 radiusd"]);
}

#[test]
fn guest_agents_are_neither_virtual_machines_nor_containers() {
    let mut host = Host::new();
    add_process(&host, 10, "qemu-ga", "qemu-ga", "/");
    add_process(&host, 11, "incus-agent", "incus-agent", "/");
    let guest = host.probe("processes");
    assert_eq!((guest.listeners.len(), guest.containers), (0, 0));

    add_process(&host, 12, "qemu-kvm", "qemu-kvm", "/");
    host.root().create_dir("/sys/fs/cgroup/lxc.payload.mail");
    let hypervisor = host.probe("processes");
    assert_eq!(hypervisor.listeners, ["virtual machine qemu-kvm"]);
    assert_eq!(hypervisor.containers, 1);
}

#[test]
fn virtual_machine_is_shown_as_a_workload_and_not_as_a_listener() {
    let mut host = Host::new();
    add_process(&host, 12, "qemu-kvm", "qemu-kvm", "/");
    let facts = host.probe("processes; emit listener 'tcp 389 slapd'");

    let fields = server_facts(None, &facts);
    for (label, text) in [
        ("Listeners", "tcp 389 slapd"),
        ("Workloads", "virtual machine qemu-kvm"),
    ] {
        assert!(fields.contains(&(label, text.to_owned())), "{fields:?}");
    }
}

#[test]
fn point_to_point_address_has_a_prefix_length() {
    let mut host = Host::new();
    let addresses = [
        "2: eth0    inet 192.0.2.7 peer 192.0.2.1/32 scope global eth0",
        "2: eth0    inet6 2001:db8::7 peer 2001:db8::1/128 scope global",
        "3: eth1    inet 10.0.0.7/24 brd 10.0.0.255 scope global eth1",
    ];
    host.reply("ip addr", Reply::lines(addresses));

    let found = host.probe("addresses").addresses;
    assert_eq!(found, ["192.0.2.7/32", "2001:db8::7/128", "10.0.0.7/24"]);
}

#[test]
fn unknown_disk_space_is_a_failed_check_only_on_an_unclaimed_server() {
    let mut host = Host::new();
    host.root().install_command("/usr/bin/df");
    host.reply("df", Reply::error("Input/output error"));
    assert_eq!(host.probe("disk_space").failed_check, None);

    host.root().remove(CLAIM);
    let failed_check = host.probe("disk_space").failed_check;
    assert_eq!(failed_check.as_deref(), Some("free disk space (df)"));
}

#[test]
fn versions_come_from_the_installed_packages() {
    let mut host = Host::new();
    host.root().install_command("/usr/bin/kubelet");
    let packages = [
        "containerd rc  1.6.20~ds1-1",
        "containerd.io hi  2.3.7-12~debian.12~bookworm",
        "kubelet hi  1.37.3-1.1",
    ];
    host.reply("dpkg-query", Reply::lines(packages));

    let found = host.probe("software");
    assert_eq!(found.containerd.as_deref(), Some("2.3.7"));
    assert_eq!(found.containerd_revision, Some(12));
    assert_eq!(found.kubelet.as_deref(), Some("v1.37.3"));
}

#[test]
fn cores_and_sockets_are_counted() {
    let mut host = Host::new();
    let cpus = "/sys/devices/system/cpu";
    host.root()
        .write(&format!("{cpus}/online"), "0-3,8,10-11\n");
    for (cpu, socket) in [(0, "0\n"), (1, "10\n"), (2, "0\n"), (3, "1\n")] {
        let path = format!("{cpus}/cpu{cpu}/topology/physical_package_id");
        host.root().write(&path, socket);
    }

    let found = host.probe("cores; sockets");
    assert_eq!((found.capacity.cores, found.sockets), (7, 3));
}

#[test]
fn failed_file_system_is_found_although_it_seems_writable() {
    let mut host = Host::new();
    host.root().install_command("/usr/bin/findmnt");
    host.reply("findmnt", Reply::lines(["rw,relatime,emergency_ro /"]));
    assert_eq!(host.probe("read_only_mounts").devices.faults, []);
    assert!(!host.called("findmnt"));

    let mounts = "/dev/vda1 / ext4 rw,relatime,emergency_ro 0 0\n";
    host.root().write("/proc/mounts", mounts);
    let devices = host.probe("read_only_mounts").devices;
    assert!(devices.serious_fault().is_some());
}

#[test]
fn network_mounts_exclude_read_only_ones_and_the_volumes_of_pods() {
    let mut host = Host::new();
    host.root().write(
        "/proc/mounts",
        "/dev/vda1 / ext4 rw 0 0\n\
         nas:/projects /mnt/projects nfs4 rw,relatime 0 0\n\
         nas:/tools /opt/tools nfs ro,relatime 0 0\n\
         nas:/pvc-1 /var/lib/kubelet/pods/1/volumes/v nfs4 rw 0 0\n",
    );

    let mounts = host.probe("network_mounts").devices.network_mounts;
    let found: Vec<_> = mounts
        .iter()
        .map(|mount| [mount.source.as_str(), mount.target.as_str()])
        .collect();
    assert_eq!(found, [["nas:/projects", "/mnt/projects"]]);
}
