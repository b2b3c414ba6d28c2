#!/usr/bin/env python3
"""Edited and stray manifests, a port conflict, a corrupt etcd database and lost pod traffic are traced and repaired without a spare."""

import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES

NET = IMAGES.rpartition(".")[0]
PLANES, FIRST, SECOND = ("s01", "s02", "s05"), "s03", "s04"
MANIFESTS = "/etc/kubernetes/manifests"
MANIFEST = f"{MANIFESTS}/kube-apiserver.yaml"
CORRUPT = """systemctl stop kubelet; pkill -KILL -x etcd; sleep 2
dd if=/dev/urandom of=/var/lib/etcd/member/snap/db bs=4096 count=64 conv=notrunc; systemctl start kubelet"""


class Causes(HealthScenario):
    servers = 5

    def test_1_create(self):
        planes = (word for name in PLANES for word in ("--control-plane-server", name))
        self.create(*planes, "--server", FIRST, "--server", SECOND, "--vip", f"{NET}.241")

    def test_2_api_server_crashes_after_an_edit(self):
        self.lab.sh("s05", f"cp {MANIFEST} /root/original; sed 's|--audit-policy-file=.*|--audit-policy-file=/root/audit.yaml|' /root/original >{MANIFEST}")
        message = self.await_cause("s05", "/root/audit.yaml")["message"]
        self.assertIn("kube-apiserver exits with status 1", message)
        self.assertIn(f"{MANIFEST} differs", message)
        self.assertIn("+ --audit-policy-file=/root/audit.yaml", self.lab.pooldeck("pool", "show", "web"))
        self.go("server", "repair", "s05")
        self.lab.sh("s05", f"cmp /root/original {MANIFEST} && grep -rq /root/audit.yaml /var/lib/pooldeck/replaced")
        self.await_healthy(120)

    def test_3_corrupt_etcd_member_is_rebuilt(self):
        self.lab.sh("s05", CORRUPT)
        # A kubelet whose API server hangs takes two minutes to start a static pod.
        self.assertIn("etcd exits", self.await_cause("s05", "failed to open database", 200)["message"])
        # HAProxy has closed the connections to that API server, so the workers' kubelets kept their leases.
        events = self.k("get", "events", "--field-selector", "reason=NodeNotReady,involvedObject.kind=Node", "-o", "jsonpath={..involvedObject.name}")
        self.assertFalse({FIRST, SECOND} & set(events.split()), events)
        self.k("create", "configmap", "written-later")
        self.assertIn("cannot", self.lab.pooldeck("pool", "reboot", "web", "--server", "s02", "--plan-only", code=None))
        self.assertIn("--confirm web", self.lab.pooldeck("server", "repair", "s05", "--yes", code=None))
        self.go("server", "repair", "s05")
        self.lab.kubectl("s05", f"--server=https://{self.address('s05')}:6443", "get", "configmap", "written-later")
        self.lab.sh("s05", "test -s /var/lib/etcd/before-rebuild-*/member/snap/db")
        self.await_healthy(120)

    def test_4_routes_are_lost_after_a_network_restart(self):
        self.lab.sh(FIRST, "ip link set flannel.1 down; ip link set flannel.1 up")
        self.await_cause(FIRST, "routes to the pods of the other nodes are missing")
        self.go("server", "repair", FIRST)
        self.assertEqual(self.lab.sh(FIRST, "ip route | grep -c flannel"), "4")
        self.await_healthy()

    def test_5_traffic_is_lost_between_two_workers(self):
        rule = f"INPUT -s {self.address(SECOND)} -p udp --dport 8472 -j DROP"
        self.lab.sh(FIRST, f"iptables -I {rule}")
        self.await_cause("", f"the firewall of {FIRST} has the rule", 150)
        self.lab.sh(FIRST, f"iptables -D {rule}")
        self.await_healthy()

    def test_6_copy_of_a_manifest_replaces_the_original(self):
        """github.com/kubernetes/kubeadm/issues/2823"""
        manifest = f"{MANIFESTS}/kube-controller-manager.yaml"
        fault = f"sed 's/--leader-elect=true/--port=0/' {manifest} >/root/old; mv /root/old {manifest}.bak"
        self.replay("s05", fault, "kube-controller-manager.yaml.bak was not installed")

    def test_7_port_of_the_scheduler_is_in_use(self):
        """github.com/kubernetes/kubernetes/issues/101727"""
        fault = """printf 'defaults\n timeout client 1s\nfrontend other\n bind 127.0.0.1:10259\n' >/root/other.cfg
            systemctl stop kubelet; pkill -KILL -x kube-scheduler; sleep 1
            systemd-run --unit other haproxy -f /root/other.cfg; sleep 1; systemctl start kubelet"""
        self.replay("s05", fault, "haproxy listens on its port 10259", "systemctl stop other")


if __name__ == "__main__":
    unittest.main(verbosity=2)
