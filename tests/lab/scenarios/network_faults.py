#!/usr/bin/env python3
"""Faults that break pod traffic, Services or SSH while every pod is Ready: each is reported, and its hint repairs it."""

import re
import unittest

from harness.health import HealthScenario
from harness.lab import eventually

PEER, NODE = "s03", "s04"


class NetworkFaults(HealthScenario):
    servers = 4

    def run_kubeadm_hint(self, alert: dict):
        self.lab.sh("s01", re.search("`(kubeadm [^`]*)`", alert["hint"])[1])
        self.await_healthy(120)

    def test_1_create(self):
        self.create("--control-plane-server", "s01", "--server", PEER, "--server", NODE)

    def test_2_vxlan_is_blocked(self):
        for server in (NODE, "s01"):
            self.lab.sh(server, "iptables -I INPUT -p udp --dport 8472 -j DROP")
            self.assertIn("8472", self.await_alert(f"{server}/pod-network")["hint"])
            self.assertEqual([it for it in self.alerts() if "pod-network" in it], [f"{server}/pod-network"])
            self.lab.sh(server, "iptables -D INPUT -p udp --dport 8472 -j DROP")
            self.await_healthy()

    def test_3_forwarding_is_disabled(self):
        self.lab.sh(NODE, "sysctl -w net.ipv4.ip_forward=0")
        self.assertIn("ip_forward", self.await_alert(f"{NODE}/pod-network")["message"])
        self.go("server", "repair", NODE)
        self.await_healthy()

    def test_4_dns_service_is_deleted(self):
        self.k("-n", "kube-system", "delete", "service", "kube-dns")
        self.run_kubeadm_hint(self.await_alert("web/coredns"))

    def test_5_kube_proxy_is_deleted(self):
        self.k("-n", "kube-system", "delete", "daemonset", "kube-proxy")
        self.run_kubeadm_hint(self.await_alert("web/kube-proxy-missing"))

    def test_6_flannel_is_deleted(self):
        self.k("-n", "kube-flannel", "delete", "daemonset", "--all")
        self.await_alert("web/cni-missing")
        self.go("pool", "repair", "web")
        self.await_healthy(120)

    def test_7_containerd_is_stopped(self):
        self.lab.sh(NODE, "systemctl stop containerd")
        self.await_alert(f"{NODE}/not-ready")
        eventually("the cause is named", lambda: "containerd" in self.alerts()[f"{NODE}/not-ready"]["message"], 30)
        self.go("server", "repair", NODE)
        self.await_healthy()

    def test_8_refused_ssh_does_not_suggest_a_restore(self):
        rule = "INPUT -p tcp --dport 22 -j REJECT --reject-with tcp-reset"
        self.lab.sh("s01", f"iptables -I {rule}")
        self.await_alert("web/api-unreachable")
        eventually("the hint names SSH", lambda: "restore SSH access" in self.alerts()["web/api-unreachable"]["hint"], 30)
        self.lab.sh("s01", f"iptables -D {rule}")
        self.await_healthy(120)


if __name__ == "__main__":
    unittest.main(verbosity=2)
