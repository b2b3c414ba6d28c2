//! `probe.sh`: which disks it lists and queries. The unit tests of `ssh::smart` cover the verdicts.

use pooldeck_model::host::{devices::Devices, disks::Attachment};
use serde_json::json;

use crate::harness::{Host, Reply};

const HEALTHY: &str = r#"{"smart_status":{"passed":true}}"#;
const FAILED: &str = r#"{"smart_status":{"passed":false}}"#;
const OPEN_FAILED: &str = r#"{"smartctl":{"exit_status":2}}"#;

/// Adds a SCSI disk. `path` is below its adapter's parent, and ends with `ADAPTER:CHANNEL:TARGET:LUN`.
fn add_disk(host: &Host, name: &str, driver: &str, path: &str) {
    let root = host.root();
    let device = format!("/sys/devices/pci0/{path}");
    root.write(&format!("{device}/wwid"), &format!("t10.ATA   {name}\n"));
    root.write(&format!("/sys/block/{name}/size"), "2097152\n");
    root.link(
        &format!("/sys/block/{name}/device"),
        root.real_path(&device),
    );

    let (adapter, _) = path.rsplit('/').next().unwrap().split_once(':').unwrap();
    let file = format!("/sys/class/scsi_host/host{adapter}/proc_name");
    root.write(&file, &format!("{driver}\n"));
}

/// Installs a smartctl that lists `scan`, and answers a query that ends with `TYPE DEVICE`.
fn install_smartctl(host: &mut Host, scan: &[&str], reports: &[(&str, &str)]) {
    host.root().install_command("/usr/bin/smartctl");
    host.reply("smartctl", Reply::exit(2, OPEN_FAILED));
    host.reply("smartctl --scan", Reply::lines(scan));
    for (query, report) in reports {
        let (query, reply) = (format!("-d {query}"), Reply::out(*report));
        host.fake(move |call, _, _| call.to_string().ends_with(&query).then(|| reply.clone()));
    }
}

fn devices(host: &mut Host) -> Devices {
    host.probe("disks; hardware_health").devices
}

fn messages(devices: &Devices) -> Vec<&str> {
    devices.faults.iter().map(|fault| &*fault.message).collect()
}

#[test]
fn hot_swap_bay_holds_a_disk_but_virtual_media_do_not() {
    let mut host = Host::new();
    add_disk(&host, "sda", "ahci", "ata1/0:0:0:0");
    add_disk(&host, "sdb", "usb-storage", "usb1/1-1/1:0:0:0");
    add_disk(&host, "sr0", "ahci", "ata2/2:0:0:0");
    for name in ["sda", "sdb", "sr0"] {
        let file = format!("/sys/block/{name}/removable");
        host.root().write(&file, "1\n");
    }

    let found = devices(&mut host);
    assert_eq!(found.disks.len(), 1);
    assert_eq!(found.disks[0].wwid.as_deref(), Some("t10.ATA_sda"));
    assert_eq!(
        found.describe_unmonitored_disks().unwrap(),
        "unknown for sda (needs root, and smartmontools 7 or newer)"
    );
}

#[test]
fn disks_without_health_data_are_named_beside_a_healthy_one() {
    let mut host = Host::new();
    host.root().write("/sys/block/nvme0n1/size", "2097152\n");
    host.root().create_dir("/sys/block/nvme0n1/device");
    for (adapter, name) in ["sda", "sdb", "sdc", "sdd"].iter().enumerate() {
        add_disk(&host, name, "ahci", &format!("{adapter}:0:0:0"));
    }
    let scan = [
        "/dev/sda -d scsi",
        "/dev/sdb -d scsi",
        "/dev/sdc -d scsi",
        "/dev/nvme0 -d nvme",
    ];
    let reports = [
        ("auto /dev/sdb", ""),
        ("auto /dev/sdc", r#"{"smartctl":{"exit_status":3}}"#),
        ("nvme /dev/nvme0", HEALTHY),
    ];
    install_smartctl(&mut host, &scan, &reports);

    let found = devices(&mut host);
    assert_eq!(
        found.describe_unmonitored_disks().unwrap(),
        "unknown for sda, sdb (smartctl cannot read it); sdd (no SMART data); sdc (in standby)"
    );
    assert_eq!(
        messages(&found),
        [
            "disk /dev/sda cannot be read, so its health is unknown",
            "disk /dev/sdb does not answer SMART queries in time",
        ]
    );
}

#[test]
fn network_volume_is_not_queried() {
    let mut host = Host::new();
    add_disk(&host, "sda", "iscsi_tcp", "session1/3:0:0:1");
    host.root()
        .write("/sys/class/nvme/nvme1/transport", "tcp\n");
    install_smartctl(&mut host, &["/dev/sda -d scsi", "/dev/nvme1 -d nvme"], &[]);

    let found = devices(&mut host);
    assert_eq!(found.disks[0].attachment, Attachment::Network);
    assert_eq!(found.unmonitored_disks, []);
    assert!(!host.called("smartctl -d"));
}

#[test]
fn members_of_raid_volumes_are_queried_instead_of_the_volumes() {
    let mut host = Host::new();
    add_disk(&host, "sda", "megaraid_sas", "0:2:0:0");
    for (name, address) in [("sdb", "1:1:0:0"), ("sdc", "1:1:0:1")] {
        add_disk(&host, name, "smartpqi", address);
        let file = format!("/sys/block/{name}/device/raid_level");
        host.root().write(&file, "RAID-5\n");
    }
    let scan = [
        "/dev/sda -d scsi",
        "/dev/sdb -d scsi",
        "/dev/sdc -d scsi",
        "/dev/bus/0 -d megaraid,8",
    ];
    let reports = [
        ("megaraid,8 /dev/bus/0", FAILED),
        ("cciss,0 /dev/sdb", HEALTHY),
        ("cciss,5 /dev/sdb", FAILED),
        ("cciss,31 /dev/sdb", ""),
    ];
    install_smartctl(&mut host, &scan, &reports);

    let found = devices(&mut host);
    assert_eq!(
        messages(&found),
        [
            "disk /dev/bus/0:megaraid,8 fails its SMART health check",
            "disk /dev/sdb:cciss,5 fails its SMART health check",
            "disk /dev/sdb:cciss,31 does not answer SMART queries in time",
        ]
    );
    assert_eq!(
        found.describe_unmonitored_disks().unwrap(),
        "unknown for sdb:cciss,31 (smartctl cannot read it); sda, sdb, sdc (hardware RAID, so check the BMC)"
    );
    assert!(!host.called("smartctl /dev/sdc"));
}

#[test]
fn long_reports_arrive_intact_until_the_output_limit() {
    let report = json!({"padding": "x ".repeat(30_000), "smart_status": {"passed": true}});
    let mut host = Host::new();
    host.root().install_command("/usr/bin/smartctl");
    host.reply("smartctl", Reply::out(report.to_string()));
    let mut probe = |disks: u32| {
        let scan = (0..disks).map(|disk| format!("/dev/nvme{disk} -d nvme"));
        host.reply("smartctl --scan", Reply::lines(scan));
        host.probe("smart_disks; emit hostname s01")
    };

    assert_eq!(probe(6).devices.unmonitored_disks, []);

    let cut_off = probe(15);
    assert_ne!(cut_off.devices.unmonitored_disks, []);
    assert_eq!(cut_off.devices.faults, []);
    assert_eq!(cut_off.hostname, "s01");
}
