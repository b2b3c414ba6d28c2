//! `probe.sh`: GPUs, memory, software RAID and storage replicas. `disk_probe` covers the disks.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use pooldeck_external::ssh::probe;
use pooldeck_model::Facts;

use crate::harness::{Host, Reply, Step};

fn parse(lines: &str) -> Facts {
    let text = format!("pooldeck-probe-1\n{lines}\npooldeck-probe-end\n");
    probe::parse(&text, Timestamp::UNIX_EPOCH).unwrap().0
}

#[test]
fn raid_ecc_and_read_only_faults_are_graded() {
    for (line, expected) in [
        ("raid=md0 0 check", None),
        ("raid=md0 1 recover", Some(false)),
        ("raid=md0 1 idle", Some(true)),
        ("ecc=0 12", None),
        ("ecc=0 5000", Some(false)),
        ("ecc=1 0", Some(true)),
        ("read_only=/var", Some(true)),
    ] {
        let devices = parse(line).devices;
        let found = (!devices.faults.is_empty()).then(|| devices.serious_fault().is_some());
        assert_eq!(found, expected, "{line}");
    }
}

#[test]
fn nvidia_card_that_shows_the_console_is_not_a_gpu() {
    let count = |class: &str, boot_vga: &str| {
        let mut host = Host::new();
        for (file, value) in [
            ("class", class),
            ("vendor", "0x10de"),
            ("boot_vga", boot_vga),
        ] {
            let path = format!("/sys/bus/pci/devices/0000:01:00.0/{file}");
            host.root().write(&path, &format!("{value}\n"));
        }
        let output = host.shell(&Step::new("probe"), "gpus").text;
        output
            .lines()
            .filter(|line| line.starts_with("gpu="))
            .count()
    };
    assert_eq!(count("0x030000", "1"), 0);
    assert_eq!(count("0x030000", "0"), 1);
    assert_eq!(count("0x030200", "1"), 1);
}

#[test]
fn certificate_in_a_kubeconfig_is_read() {
    let certificate = STANDARD.encode(include_str!("../../../src/external/src/testdata/leaf.crt"));
    let mut host = Host::new();
    let kubeconfig = format!("users:\n- user:\n    client-certificate-data: {certificate}\n");
    host.root().write("/etc/kubernetes/admin.conf", &kubeconfig);
    let output = host.shell(
        &Step::new("probe"),
        "expiries certificate /etc/kubernetes/admin.conf",
    );
    let certificate = &parse(&output.text).certificates[0];
    assert_eq!(certificate.file, "admin.conf");
    assert_eq!(certificate.expires.to_string(), "2027-04-09T08:24:46Z");
}

/// Describes the replicas that the probe finds on a host with these files and `lsblk` lines.
fn replicas(files: &[&str], devices: &[&str]) -> String {
    let mut host = Host::new();
    host.root().install_command("/usr/bin/lsblk");
    host.reply("lsblk", Reply::lines(devices));
    for empty in ["longhorn/replicas/lost+found", "rook/mon-c/data"] {
        host.root().create_dir(&format!("/var/lib/{empty}"));
    }
    for file in files {
        host.root().write(&format!("/var/lib/{file}"), "");
    }

    let output = host.shell(&Step::new("probe"), "storage_replicas").text;
    parse(&output).devices.replicas.to_string()
}

#[test]
fn storage_client_has_no_replicas() {
    let files = [
        "rook/rook-ceph/log/ceph-osd.0.log",
        "rook/rook-ceph/crash/posted/meta",
        "rook/exporter/ceph-mon.a.asok",
        "longhorn/engine-binaries/v1/longhorn",
    ];
    let devices = [
        "sda sda LVM2_member",
        "dm-0 ceph--01--vg-root ext4",
        "rbd0 rbd0 ceph_bluestore",
    ];
    assert_eq!(replicas(&files, &devices), "");
}

#[test]
fn replicas_are_found_in_directories_and_on_disks() {
    for (file, expected) in [
        (
            "rook/rook-ceph/1f_2e/block",
            "Ceph OSD data (/var/lib/rook)",
        ),
        (
            "rook/mon-a/data/store.db/CURRENT",
            "Ceph monitor data (/var/lib/rook)",
        ),
        (
            "longhorn/replicas/pvc-1-2f/volume.meta",
            "Longhorn replicas (/var/lib/longhorn/replicas)",
        ),
    ] {
        assert_eq!(replicas(&[file], &[]), expected);
    }

    let devices = [
        "sdb sdb ceph_bluestore",
        "dm-1 ceph--1f--2e-osd--block--3d crypto_LUKS",
    ];
    assert_eq!(
        replicas(&[], &devices),
        "Ceph OSD data (/dev/sdb, /dev/dm-1)"
    );
}
