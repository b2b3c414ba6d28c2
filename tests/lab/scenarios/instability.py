#!/usr/bin/env python3
"""Faults that a Ready pool can have: a stalling etcd, restarts, an outdated DNS upstream and a host firewall."""

import json
import re
import shlex
import time
import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES, eventually

WORKER, OLD_DNS, NEW_DNS = "s02", "s03", "s04"
SITE_NAME = "db.corp.example"

# Gives every A query the address 192.0.2.10, and every other query an empty answer.
RESOLVER = """
import socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(1500)
    question = query[12 : query.index(0, 12) + 5]
    answer = bytes.fromhex("c00c00010001000000050004c000020a") if question[-3] == 1 else b""
    header = query[:2] + bytes([0x85, 0x80, 0, 1, 0, bool(answer), 0, 0, 0, 0])
    server.sendto(header + question + answer, client)
"""
# Stands in for a slow disk.
STALLS = "while :; do pkill -STOP -x etcd; sleep 15; pkill -CONT -x etcd; sleep 25; done"
FIREWALL = """
iptables -N site
iptables -A site -i lo -j ACCEPT
iptables -A site -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -A site -p tcp --dport 22 -j ACCEPT
iptables -A INPUT -j site
iptables -P INPUT DROP
"""


class Instability(HealthScenario):
    servers = 4

    def assert_lasts(self, alert_id: str, seconds: int):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.assertIn(alert_id, self.alerts())
            time.sleep(2)

    def use_resolver(self, server: str):
        for member in ("s01", WORKER):
            self.lab.sh(member, f"echo nameserver {self.address(server)} >/etc/resolv.conf")

    def follow_kubectl(self, hint: str):
        self.k(*shlex.split(re.search("`kubectl ([^`]*)`", hint)[1]))

    def pod_resolves(self) -> bool:
        return "192.0.2.10" in self.k("exec", "client", "--", "timeout", "5", "nslookup", "-type=a", f"{SITE_NAME}.", code=None)

    def test_1_create_beside_a_summary_route(self):
        self.lab.sh(WORKER, "ip route add 10.0.0.0/8 $(ip -4 route show default | cut -d ' ' -f 2-5)")
        self.create("--control-plane-server", "s01", "--server", WORKER, "--pod-cidr", "10.244.0.0/16")
        self.assertIn("fdatasync takes", self.lab.pooldeck("run", "logs", 1))

        self.lab.sh(NEW_DNS, "ip route add 10.244.7.0/24 $(ip -4 route show default | cut -d ' ' -f 2-5)")
        self.assertIn("its route 10.244.7.0/24 overlaps the pod CIDR", self.lab.pooldeck("server", "check", NEW_DNS))

    def test_2_unreachable_upstream_of_an_air_gapped_pool_raises_no_alert(self):
        self.start_pod("client", WORKER, "sh", "-c", f"while :; do nslookup {SITE_NAME}.; sleep 2; done")
        self.await_pod("client")
        self.assertFalse(self.pod_resolves())

        deadline = time.monotonic() + 80
        while time.monotonic() < deadline:
            self.assertEqual(self.alerts(), {})
            time.sleep(5)

    def test_3_site_dns_moves(self):
        for server in (OLD_DNS, NEW_DNS):
            self.lab.ctl("exec", server, "systemd-run", "--unit=site-dns", "python3", "-c", RESOLVER, self.address(server))
        self.use_resolver(OLD_DNS)
        self.k("-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-dns")
        eventually("a pod resolves the site's name", self.pod_resolves, 90)

        self.use_resolver(NEW_DNS)
        self.lab.sh(OLD_DNS, "systemctl stop site-dns")
        alert = self.await_cause("web/upstream-dns", f"{self.address(OLD_DNS)}, which is outdated")

        self.follow_kubectl(alert["hint"])
        self.await_healthy(90)
        self.assertTrue(self.pod_resolves())
        self.k("delete", "pod", "client")

    def test_4_firewall_allows_only_ssh(self):
        self.lab.sh(WORKER, FIREWALL)
        alert = self.await_cause(f"{WORKER}/pod-network", "TCP port 10250; the firewall")
        self.assertIn("allow UDP port 8472 and TCP port 10250", alert["hint"])
        self.assertNotIn("set-sources", alert["hint"])

        self.go("pool", "set-sources", "web")
        self.assert_lasts(alert["id"], 15)

        self.lab.sh(WORKER, "iptables -A site -p udp --dport 8472 -j ACCEPT")
        self.assertIn("allow TCP port 10250 from", self.await_cause(f"{WORKER}/kubelet-port", "its firewall")["hint"])

        self.lab.sh(WORKER, "iptables -P INPUT ACCEPT")
        self.await_healthy()

    def test_5_etcd_stalls_and_a_system_pod_crashes(self):
        command = "sleep 12; echo 'Error: no licence'; exit 1"
        overrides = json.dumps({"spec": {"nodeName": WORKER}})
        self.k("-n", "kube-system", "run", "agent", f"--image={IMAGES}/busybox:1", f"--overrides={overrides}", "--", "sh", "-c", command)
        self.lab.ctl("exec", "s01", "systemd-run", "--unit=stalls", "sh", "-c", STALLS)

        alert = self.await_cause("web/unstable-control-plane", "etcd has stalled")
        self.assert_lasts(alert["id"], 45)
        self.assertNotEqual(self.state(), "ready")
        self.await_cause(alert["id"], "last on s01, where its last error was `")
        self.await_cause("web/restarts", "last on s02, where its last error was `Error: no licence`")

        self.lab.sh("s01", "systemctl stop stalls; pkill -CONT -x etcd")
        eventually("the pod is deleted", lambda: self.k("-n", "kube-system", "delete", "pod", "agent", "--now"))
        started = time.monotonic()
        self.await_healthy(420)
        self.count("seconds_until_clear", round(time.monotonic() - started))


if __name__ == "__main__":
    unittest.main(verbosity=2)
