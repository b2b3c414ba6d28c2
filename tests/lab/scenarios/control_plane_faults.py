#!/usr/bin/env python3
"""Faults of etcd, the virtual IP and the control-plane pods: each is reported, blocks what it must, and is repaired."""

import json
import os
import unittest

from harness.health import HealthScenario
from harness.lab import eventually

NET = os.environ.get("LAB_NET", "10.77.0")
VIP, STALE = f"{NET}.241", f"{NET}.230"
PLANES, WORKER = ("s01", "s02", "s05"), "s03"
CREDENTIALS = "/etc/kubernetes/pki/etcd/healthcheck-client"


class ControlPlaneFaults(HealthScenario):
    servers = 5

    def etcd(self, path: str, request: dict) -> dict:
        command = ("kubectl", "--kubeconfig=/dev/null", "--server=https://127.0.0.1:2379")
        command += ("--certificate-authority=/etc/kubernetes/pki/etcd/ca.crt",)
        command += (f"--client-certificate={CREDENTIALS}.crt", f"--client-key={CREDENTIALS}.key")
        return json.loads(self.lab.ctl("exec", self.admin, *command, "create", "--raw", path, "-f", "-", stdin=json.dumps(request)))

    def members(self) -> int:
        return len(self.etcd("/v3/cluster/member/list", {})["members"])

    def add_stale_voter(self) -> str:
        added = self.etcd("/v3/cluster/member/add", {"peerURLs": [f"https://{STALE}:2380"]})
        return f"{int(added['member']['ID']):x}"

    def boot_id(self, server: str) -> str:
        return self.lab.sh(server, "cat /proc/sys/kernel/random/boot_id")

    def last_run(self) -> int:
        return max(run["id"] for run in self.lab.json("run", "list")["runs"])

    def test_1_create(self):
        self.create(*(word for name in PLANES for word in ("--control-plane-server", name)), "--server", WORKER, "--vip", VIP)
        self.assertIn("etcd keeps quorum", self.lab.pooldeck("pool", "reboot", "web", "--server", "s05", "--plan-only"))

    def test_2_stale_voter_blocks_reboots_until_it_is_removed(self):
        before, member = self.boot_id("s05"), self.add_stale_voter()
        # The preview inspects etcd itself, without waiting for the alert.
        for command in ("reboot", "drill"):
            refusal = self.go("pool", command, "web", "--server", "s05", code=None)
            self.assertIn("would lose quorum", refusal)
            self.assertIn(member, refusal)
        self.assertIn(f"{member} at {STALE}", self.await_alert("web/etcd-extra-member")["message"])
        self.assertIn("--confirm web", self.lab.pooldeck("pool", "repair", "web", "--yes", code=None))
        self.assertEqual(self.members(), 4)
        self.go("pool", "repair", "web")
        self.assertEqual((self.members(), self.boot_id("s05")), (3, before))
        self.await_healthy()

    def test_3_stale_voter_that_appears_after_the_preview_stops_the_step(self):
        before = self.boot_id("s05")
        # A finalizer holds the drain until the member exists.
        self.start_pod("held", "s05", "sleep", "3600")
        self.k("patch", "pod", "held", "-p", '{"metadata":{"finalizers":["example.org/hold"]}}')
        self.lab.pooldeck("pool", "reboot", "web", "--server", "s05", "--yes", "--confirm", "web", "--no-wait")
        self.add_stale_voter()
        self.k("patch", "pod", "held", "--type=merge", "-p", '{"metadata":{"finalizers":null}}')
        run = self.last_run()
        eventually("the step refuses", lambda: "would lose quorum" in self.lab.pooldeck("run", "show", run, code=None), 180, interval=2)
        self.assertEqual(self.boot_id("s05"), before)
        self.lab.pooldeck("run", "cancel", run, "--yes", "--wait", code=None)
        eventually("the pool can be repaired", lambda: self.lab.pooldeck("pool", "repair", "web", "--plan-only"))
        self.go("pool", "repair", "web")
        self.await_healthy()

    def test_4_nospace_alarm_blocks_changes_until_it_is_cleared(self):
        before, member = self.boot_id(WORKER), self.etcd("/v3/maintenance/status", {})["header"]["member_id"]
        self.etcd("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": member, "alarm": "NOSPACE"})
        self.k("create", "configmap", "canary", code=1)
        self.assertIn("NOSPACE", self.await_alert("web/etcd-alarm")["message"])
        self.lab.pooldeck("alert", "list", "--check", code=2)
        self.assertIn("NOSPACE", self.go("pool", "reboot", "web", "--server", WORKER, code=None))
        self.assertIn("NOSPACE", self.lab.pooldeck("pool", "resize", "web", "--add", "s04", "--plan-only", code=None))
        self.go("pool", "repair", "web")
        self.k("create", "configmap", "canary")
        self.assertEqual(self.boot_id(WORKER), before)
        self.await_healthy(120)

    # https://github.com/openshift-kni/install-scripts/issues/160
    def test_5_virtual_ip_that_no_server_holds(self):
        self.lab.sh("s05", "systemctl stop kube-api-keepalived")
        self.assertIn("s05", self.await_alert("web/vip-failover")["message"])
        self.go("pool", "repair", "web")
        self.await_healthy()
        for name in PLANES:
            self.lab.sh(name, "systemctl stop kube-api-keepalived")
        self.assertIn(VIP, self.await_alert("web/api-endpoint")["message"])
        self.go("pool", "repair", "web")
        self.k("get", "--raw=/readyz")
        self.await_healthy(120)

    # https://github.com/kube-vip/kube-vip/issues/665
    def test_6_virtual_ip_that_two_servers_hold(self):
        backup = next(name for name in PLANES if not self.lab.sh(name, f"ip -o addr show to {VIP}"))
        self.lab.sh(backup, "iptables -I INPUT -p 112 -j DROP; iptables -I OUTPUT -p 112 -j DROP")
        self.assertIn("VRRP", self.await_alert("web/vip-conflict")["hint"])
        self.lab.sh(backup, "iptables -D INPUT -p 112 -j DROP; iptables -D OUTPUT -p 112 -j DROP")
        self.await_healthy()

    def test_7_etcd_member_that_is_down_on_a_ready_node(self):
        self.lab.sh("s05", "mv /etc/kubernetes/manifests/etcd.yaml /root/; pkill -x etcd")
        self.await_alert("s05/etcd-member")
        self.assertIn("would lose quorum", self.go("pool", "reboot", "web", "--server", "s02", code=None))
        self.lab.sh("s05", "mv /root/etcd.yaml /etc/kubernetes/manifests/")
        self.await_healthy(180)

    def test_8_partitioned_etcd_member_gets_no_requests(self):
        rules = "for chain in INPUT OUTPUT; do iptables {} $chain -p tcp --dport 2380 -j DROP; done"
        self.lab.sh("s05", rules.format("-I"))
        self.assertIn("2380", self.await_alert("s05/etcd-member")["hint"])
        eventually("its node is NotReady", lambda: not self.lab.nodes("s01")["s05"], 180, interval=3)
        self.assertIn("2380", self.alerts()["s05/etcd-member"]["hint"])
        for _ in range(6):
            self.k("get", "--raw=/readyz")
        self.lab.sh("s05", rules.format("-D"))
        self.await_healthy(240)

    def test_9_missing_manifest_is_named(self):
        self.lab.sh("s02", "mv /etc/kubernetes/manifests/kube-scheduler.yaml /root/")
        self.await_alert("s02/control-plane-pod")
        self.await_cause("s02", "kube-scheduler.yaml is missing")
        self.go("server", "repair", "s02")
        eventually("the fault clears", lambda: "s02/control-plane-pod" not in self.alerts())


if __name__ == "__main__":
    unittest.main(verbosity=2)
