//! `preflight.sh`: warnings about a server's hardware, and when the sources are verified.

use crate::harness::{Host, Step};

#[test]
fn vmxnet3_is_reported_only_for_flannel() {
    for (driver, cni, is_reported) in [
        ("vmxnet3", "flannel", true),
        ("vmxnet3", "calico", false),
        ("e1000e", "flannel", false),
    ] {
        let mut host = Host::new();
        let target = format!("../../../bus/pci/drivers/{driver}");
        (host.root()).link("/sys/class/net/ens192/device/driver", target);
        let output = host.shell(&Step::new("preflight").with("CNI", cni), "check_offload");
        let has_warning = output.text.contains("warning\tvmxnet3\t");
        assert_eq!(has_warning, is_reported, "{driver}, {cni}: {output:?}");
    }
}

#[test]
fn step_checks_only_the_connections_to_sources_that_are_already_verified() {
    let step = Step::new("preflight")
        .with("MIRRORS", "http://mirror.example")
        .with("PACKAGES", "http://mirror.example");
    let commands = r#"needs_sources() { true; }; run_checks() { say "$1"; }; check"#;

    let unverified = Host::new().shell(&step, commands).text;
    assert_eq!(unverified, "the sources are not verified yet\n");
    let verified = Host::new().shell(&step.with("SOURCES_VERIFIED", "1"), commands);
    assert_eq!(verified.text, "check_connections\n");
}
