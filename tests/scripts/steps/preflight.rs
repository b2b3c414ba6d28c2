//! `preflight.sh`: warnings about a server's hardware.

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
