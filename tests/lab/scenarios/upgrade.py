#!/usr/bin/env python3
"""Three control planes upgrade from the previous Kubernetes minor version and are reconfigured, while a client writes."""

import os
import signal
import statistics
import time
import unittest

from harness.lab import eventually
from harness.upgrades import PreviousRelease, added_seconds, api_flags, serving_replicas
from harness.writer import Writer

VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.221"


class Upgrade(PreviousRelease):
    planes, workers = ("s21", "s22", "s23"), ("s24", "s25")
    named_servers = planes + workers

    def await_kubeadm(self, server: str):
        """Waits until `kubeadm upgrade` has started on a server. Fails early if the run pauses."""
        markers = self.lab.dir / f"servers/{server}/var-lib/pooldeck/made"

        def has_started() -> bool:
            run = self.last_run()
            self.assertNotEqual(run["state"], "paused", run)
            return "kubeadm-upgrade" in markers.read_text()

        eventually(f"kubeadm runs on {server}", has_started, 1200, interval=2)

    def test_1_create(self):
        self.configure(
            cluster_configuration=api_flags("event-ttl=2h"),
            kubelet_configuration={"maxPods": 77},
            kube_proxy_configuration={"iptables": {"syncPeriod": "41s"}},
        )
        self.pool("create", "--control-planes", 3, "--vip", VIP, "--server", *self.workers)
        self.assertEqual(self.values("nodes", "..kubeletVersion"), {self.old})
        self.deploy()

    def test_2_upgrade_survives_a_killed_captain(self):
        started = time.monotonic()
        with Writer(self.lab, "web") as writer, serving_replicas() as counts:
            self.pool("upgrade", "--version", self.new, wait="--no-wait")
            self.await_kubeadm("s22")
            os.kill(eventually("a captain is running", self.captain_pid), signal.SIGKILL)
            self.lab.pooldeck("run", "show", self.last_run()["id"], "--wait", timeout=3600)
        self.assertEqual(self.last_run()["outcome"], "succeeded")
        type(self).upgrade_run = self.last_run()["id"]
        self.assert_upgraded()
        self.assertEqual(min(counts), 2)
        self.assertEqual(writer.lost(), [])
        self.count("upgrade_seconds", round(time.monotonic() - started))
        self.count("acknowledged_writes", len(writer.acknowledged))
        self.count("longest_write_gap_ms", round(writer.longest_gap() * 1000))

    def test_3_settings_survive(self):
        self.assertEqual(self.values("nodes", "..capacity.pods"), {"77"})
        self.assertIn("--event-ttl=2h", self.api_server("s23"))
        self.assertIn("syncPeriod: 41s", self.kubectl("-n kube-system get configmap kube-proxy -o yaml"))
        self.assertIn("requiredDuringScheduling", self.kubectl("-n kube-system get deployment coredns -o yaml"))
        self.assertIn("kubelet", self.lab.sh("s24", "apt-mark showhold"))
        self.assertIn("already runs", self.lab.pooldeck("pool", "upgrade", "web", "--version", self.new, "--plan-only"))

    def test_4_reconfigure_applies_and_reverts_overrides(self):
        self.configure(
            cluster_configuration=api_flags("max-requests-inflight=500", certSANs=["api.example"]),
            kubelet_configuration={"podPidsLimit": 999},
        )
        proxies = self.values("pods -n kube-system -l k8s-app=kube-proxy", "..metadata.uid")
        with Writer(self.lab, "web") as writer, serving_replicas() as counts:
            self.pool("reconfigure")
        self.assertEqual((min(counts), writer.lost()), (2, []))
        for name in self.planes:
            self.assertIn("--max-requests-inflight=500", self.api_server(name))
            self.assertNotIn("--event-ttl", self.api_server(name))
            self.lab.kubectl(name, "--server=https://127.0.0.1:6443", "--tls-server-name=api.example", "get", "--raw=/readyz")
        self.assertEqual(self.values("nodes", "..capacity.pods"), {"110"})
        self.assertEqual(self.kubelet_config("s24")["podPidsLimit"], 999)
        self.assertNotIn("41s", self.kubectl("-n kube-system get configmap kube-proxy -o yaml"))
        self.assertFalse(proxies & self.values("pods -n kube-system -l k8s-app=kube-proxy", "..metadata.uid"))
        self.count("longest_reconfigure_write_gap_ms", round(writer.longest_gap() * 1000))

    def test_5_time_added_to_each_node_is_reported(self):
        run, log = self.lab.json("run", "show", self.upgrade_run), self.lab.json("run", "logs", self.upgrade_run)["lines"]
        # The captain was killed during the upgrade of s22, so that node's time includes the takeover.
        for role, nodes in (("worker", self.workers), ("control_plane", ("s21", "s23"))):
            self.count(f"added_seconds_per_{role}", round(statistics.median(added_seconds(run, log, it) for it in nodes), 1))


if __name__ == "__main__":
    unittest.main(verbosity=2)
