#!/usr/bin/env python3
"""A site changes its servers: settings that a boot undoes, another CNI's files and the host name are named, and repairs last."""

import json
import unittest

from harness.health import HealthScenario
from harness.lab import eventually

NODE, FLAGS = "s03", "/var/lib/kubelet/kubeadm-flags.env"
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
DROP_IN = "/etc/systemd/system/kubelet.service.d/20-pooldeck.conf"
NEXT_BOOT = f"{NODE}/next-boot"
# Makes the node like one that an earlier release, or plain kubeadm, has joined.
UNPIN = f"sed -i 's/--hostname-override=[^ \"]* *//' {FLAGS} /var/lib/pooldeck/installed{FLAGS}"
# As cloud-init does on OpenStack.
RENAME_AT_BOOT = """cat >/etc/systemd/system/rename.service <<END
[Unit]
Before=containerd.service kubelet.service
[Service]
Type=oneshot
ExecStart=/bin/hostname $(cat /etc/hostname).novalocal
[Install]
WantedBy=multi-user.target
END
systemctl -q enable rename.service"""
# Fails like a plugin whose service account was deleted.
BROKEN_CALICO = """cat >/opt/cni/bin/calico <<'END'
#!/bin/sh
cat >/dev/null
[ "$CNI_COMMAND" != VERSION ] || { echo '{"cniVersion":"1.0.0","supportedVersions":["0.3.1","1.0.0"]}'; exit 0; }
echo '{"code":999,"msg":"connection is unauthorized"}'; exit 1
END
chmod +x /opt/cni/bin/calico
echo '{"name":"k8s-pod-network","cniVersion":"0.3.1","plugins":[{"type":"calico"}]}' >/etc/cni/net.d/10-calico.conflist"""
# This plugin works, so pods start, but no other node can reach them.
BRIDGE = {"name": "old-net", "cniVersion": "1.0.0", "type": "bridge", "bridge": "old0", "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}}
# Each has the change, what the alert says, and the operator's correction. Without one, `server repair` corrects it.
SETTINGS = [
    ("echo 'blacklist br_netfilter' >/etc/modprobe.d/cis.conf", "/etc/modprobe.d/cis.conf", "rm /etc/modprobe.d/cis.conf"),
    (
        f"echo '/swap none swap sw 0 0' >>/etc/fstab; sed -i /swapoff/s/^/#/ {DROP_IN}",
        "/etc/fstab turns on swap",
        f"sed -i /^.swap/d /etc/fstab; sed -i /swapoff/s/^#// {DROP_IN}",
    ),
    ("systemctl -q mask kubelet", "kubelet is masked", "systemctl -q unmask kubelet"),
    ("cp /etc/containerd/config.toml /root; echo '[[' >>/etc/containerd/config.toml", "config.toml is invalid", "cp /root/config.toml /etc/containerd"),
    ("echo KUBELET_EXTRA_ARGS=--network-plugin=cni >/etc/default/kubelet", "--network-plugin", "echo KUBELET_EXTRA_ARGS= >/etc/default/kubelet"),
    ("systemctl -q disable containerd", "containerd is disabled", ""),
    ("sed -i /ip_forward/d /etc/sysctl.d/90-pooldeck.conf", "no file turns on net.ipv4.ip_forward", ""),
    ("sed -i /br_netfilter/d /etc/modules-load.d/pooldeck.conf", "no file loads the kernel module br_netfilter", ""),
]


class HostChanges(HealthScenario):
    servers, named_servers = 2, (NODE,)

    def reboot_preview(self) -> str:
        """A preview probes its servers, so this does not wait for the captain to notice a change."""
        return " ".join(self.lab.pooldeck("pool", "reboot", "web", "--server", NODE, "--plan-only").split())

    def pod_address(self, name: str) -> str:
        return self.k("get", "pod", name, "-o", "jsonpath={.status.podIP}")

    def test_01_create(self):
        self.create("--control-plane-server", "s01", "--server", NODE)

    def test_02_sysctl_conf_turns_forwarding_off(self):
        self.lab.sh(NODE, "echo 'net.ipv4.ip_forward = 0' >>/etc/sysctl.conf; sysctl -q -p")
        self.assertIn("/etc/sysctl.conf", self.await_alert(f"{NODE}/pod-network")["message"])
        self.assertIn("remove net.ipv4.ip_forward from /etc/sysctl.conf", " ".join(self.go("server", "repair", NODE).split()))

        eventually("only the warning remains", lambda: (self.state(), list(self.alerts())) == ("ready", [NEXT_BOOT]), 60)
        self.assertIn("/etc/sysctl.conf turns off net.ipv4.ip_forward at the next boot", self.reboot_preview())

        self.lab.sh(NODE, "sed -i '/^net.ipv4.ip_forward/d' /etc/sysctl.conf")
        self.await_healthy()
        self.assertNotIn("sysctl.conf", self.reboot_preview())

    def test_03_other_settings_of_the_next_boot(self):
        for change, cause, correction in SETTINGS:
            self.lab.sh(NODE, change)
            eventually(f"the preview says `{cause}`", lambda: cause in self.reboot_preview(), 30, interval=2)
            self.assertIn(cause, self.alerts()[NEXT_BOOT]["message"])
            if correction:
                self.assertNotIn("remedies", self.alerts()[NEXT_BOOT])
                self.lab.sh(NODE, correction)

        self.assertIn("restore its boot settings", self.go("server", "repair", NODE))
        self.await_healthy()

    def test_04_bridge_filtering_is_turned_off(self):
        self.replay(NODE, "sysctl -qw net.bridge.bridge-nf-call-iptables=0", "bridge-nf-call-iptables")

    def test_05_leftover_cni_fails(self):
        self.lab.sh(NODE, BROKEN_CALICO)
        self.start_pod("stuck", NODE, "sleep", "3600")
        self.replay(NODE, "true", "/etc/cni/net.d/10-calico.conflist")
        self.await_pod("stuck")
        self.k("delete", "pod", "stuck")

    def test_06_leftover_cni_works(self):
        self.lab.sh(NODE, f"echo '{json.dumps(BRIDGE)}' >/etc/cni/net.d/05-old.conf")
        self.await_cause(NODE, "/etc/cni/net.d/05-old.conf")
        self.start_pod("stray", NODE, "sh", "-c", "trap exit TERM; sleep 3600 & wait")
        self.await_pod("stray")
        self.assertTrue(self.pod_address("stray").startswith("10.88."))

        self.go("server", "repair", NODE)
        eventually("the pod is on the pool's network", lambda: not self.pod_address("stray").startswith("10.88."), 60)
        self.await_healthy()
        self.k("delete", "pod", "stray")

    def test_07_cni_plugin_needs_no_repair(self):
        self.lab.sh(NODE, "mv /opt/cni/bin/bridge /root")
        self.start_pod("new", NODE, "sleep", "3600")
        self.assertNotIn("remedies", self.await_cause(NODE, "/opt/cni/bin/bridge is missing"))
        self.lab.sh(NODE, "mv /root/bridge /opt/cni/bin")
        self.await_pod("new")
        self.k("delete", "pod", "new")
        self.await_healthy()

    def test_08_kubelet_restarts_under_another_host_name(self):
        """github.com/canonical/microk8s/issues/3753"""
        self.lab.sh(NODE, f"{UNPIN}; hostname renamed")
        self.await_cause(NEXT_BOOT, "host name has changed to renamed")
        self.lab.sh(NODE, "systemctl restart kubelet")
        alert = self.await_cause(f"{NODE}/not-ready", "host name has changed to renamed")
        self.assertIn("under its node name", alert["hint"])
        self.go("server", "repair", NODE)
        self.await_healthy()
        self.lab.sh(NODE, f"hostname {NODE}")

    def test_09_boot_changes_the_host_name(self):
        """The control plane has the flag from kubeadm, and the worker gets it from the reboot."""
        self.assertIn("--hostname-override=s01", self.lab.sh("s01", f"cat {FLAGS}"))
        self.lab.sh(NODE, UNPIN)
        for server in ("s01", NODE):
            self.lab.sh(server, RENAME_AT_BOOT)

        self.go("pool", "reboot", "web")

        self.assertEqual([self.lab.sh(server, "hostname") for server in ("s01", NODE)], ["s01.novalocal", f"{NODE}.novalocal"])
        self.assertEqual(self.lab.nodes("s01"), {"s01": True, NODE: True})
        self.await_healthy(120)

    def test_10_kubeadm_finds_the_renamed_control_plane(self):
        """The command fails unless it can read the server's Node."""
        self.assertIn("kube-apiserver.yaml", self.lab.sh("s01", "kubeadm upgrade node phase control-plane --dry-run"))

    def test_11_server_is_rebooted_after_another_cni(self):
        """Stands in for Cilium, whose images the lab cannot build."""
        self.lab.sh(NODE, "mkdir /run/cilium; ip link add cilium_host type veth peer name cilium_net")
        booted = self.lab.sh(NODE, BOOT_ID)
        self.go("pool", "resize", "web", "--add", "s02")

        self.assertIn(f"Reboots {NODE} after the cleanup", " ".join(self.go("pool", "resize", "web", "--remove", NODE).split()))

        self.assertNotEqual(self.lab.sh(NODE, BOOT_ID), booted)
        self.assertNotIn("cilium", self.lab.sh(NODE, "ip -o link"))
        self.assertEqual((self.lab.leftovers(NODE), self.lab.pending_cleanup(NODE)), ([], None))

    def test_12_nftables_rules_of_kube_proxy_are_removed(self):
        self.lab.sh("s02", "nft add table ip kube-proxy; nft add table ip6 kube-proxy")
        booted = self.lab.sh("s02", BOOT_ID)

        self.go("pool", "destroy", "web")

        self.assertNotIn("kube-proxy", self.lab.sh("s02", "nft list tables"))
        self.assertEqual(self.lab.sh("s02", BOOT_ID), booted)


if __name__ == "__main__":
    unittest.main(verbosity=2)
