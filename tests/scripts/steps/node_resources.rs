//! `probe.sh`: a node's file systems, kernel limits and bonds, and the warnings that they give.

use crate::harness::{Host, Reply};

const CONNTRACK_COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";
const DF_HEADING: &str = "1K-blocks Avail Inodes IFree Mounted on";

/// Returns a node on which every value is exactly at its threshold.
fn node() -> Host {
    let mut host = Host::new();
    for (file, text) in [
        ("/proc/loadavg", "0.10 0.20 0.30 2/9000 4711"),
        ("/proc/sys/kernel/pid_max", "4194304"),
        ("/proc/sys/kernel/threads-max", "10000"),
        ("/proc/sys/fs/file-nr", "700\t0\t1000"),
        ("/proc/sys/fs/file-max", "1000"),
        (CONNTRACK_COUNT, "750"),
        ("/proc/sys/net/netfilter/nf_conntrack_max", "1000"),
        ("/sys/class/net/bond0/bonding/slaves", "eno1 eno2"),
        ("/sys/class/net/eno1/bonding_slave/mii_status", "up"),
        ("/sys/class/net/eno2/bonding_slave/mii_status", "up"),
    ] {
        host.root().write(file, &format!("{text}\n"));
    }

    host.root().install_command("/usr/bin/df");
    host.reply("df", Reply::lines([DF_HEADING, " 1000   50  1000   50 /"]));
    host
}

fn warnings(host: &mut Host) -> Vec<String> {
    let warnings = host.probe("node_resources").warnings.into_iter();
    warnings
        .map(|warning| format!("{}: {}", warning.kind, warning.message))
        .collect()
}

#[test]
fn kernel_limits_and_bonds_warn_beyond_their_thresholds() {
    assert_eq!(warnings(&mut node()), [""; 0]);

    for (file, text, expected) in [
        (
            CONNTRACK_COUNT,
            "751",
            "conntrack: the conntrack table is 75% full",
        ),
        (
            "/proc/sys/fs/file-nr",
            "990\t0\t1000",
            "file-handles: 99% of the kernel's file handles are in use",
        ),
        (
            "/proc/sys/kernel/pid_max",
            "9500",
            "pids: 94% of the kernel's PIDs are in use",
        ),
        (
            "/sys/class/net/eno2/bonding_slave/mii_status",
            "down",
            "bond: the link eno2 of bond0 is down",
        ),
    ] {
        let mut host = node();
        host.root().write(file, &format!("{text}\n"));
        assert_eq!(warnings(&mut host), [expected]);

        host.root().remove("/var/lib/pooldeck/claim");
        assert_eq!(warnings(&mut host), [""; 0]);
    }
}

#[test]
fn each_full_file_system_is_named_once() {
    let mut host = node();
    let lines = [
        DF_HEADING,
        "1000 900 1000 10 /",
        "1000 900 1000  9 /",
        "1000  20    0  0 /var/lib/etcd",
    ];
    host.reply("df", Reply::lines(lines));

    assert_eq!(
        warnings(&mut host),
        [
            "inodes: the file system / has used 99% of its inodes",
            "disk-space: the file system /var/lib/etcd has used 98% of its space",
        ]
    );
}

#[test]
fn unknown_and_unlimited_values_give_no_warning() {
    let mut host = node();
    host.reply("df", Reply::lines([DF_HEADING, "- - - - /"]));
    host.root().remove("/proc/sys/kernel/pid_max");
    host.root()
        .write("/proc/sys/net/netfilter/nf_conntrack_max", "0\n");
    host.root()
        .write("/proc/sys/fs/file-max", "9223372036854775807\n");

    assert_eq!(warnings(&mut host), [""; 0]);
}
