#!/usr/bin/env python3
"""Adopts a cluster that was built with plain kubeadm, then resizes, recovers, reboots and destroys it."""

import unittest

from harness.lab import IMAGES, LAB_SOURCE, Scenario, eventually, run
from harness.writer import Writer

VIP = IMAGES.replace(".1:5000", ".241")
ADOPT = ("pool", "adopt", "legacy", "--from", "s41")
# The IDs of running containers, the kubelet's PID, and every file that kubeadm or the CNI wrote.
FINGERPRINT = """
ctr -n k8s.io tasks ls | grep RUNNING | sort; systemctl show -P MainPID kubelet containerd
find /etc/kubernetes /etc/cni /etc/containerd /etc/hosts /var/lib/kubelet/config.yaml -type f | sort | xargs sha256sum"""


class Adopt(Scenario):
    servers, named_servers = 0, ("s41", "s42", "s43", "s44", "s45")

    def apply(self, *request):
        eventually("the request can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300, interval=3)
        return self.lab.pooldeck(*request, "--yes", "--confirm", "legacy", "--wait", timeout=1500)

    def fingerprints(self) -> list[str]:
        return [self.lab.sh(name, FINGERPRINT) for name in ("s41", "s42")]

    def assert_nodes(self, *names, on="s41"):
        self.assertEqual(self.lab.members("legacy"), set(names))
        self.assertEqual(self.lab.nodes(on), dict.fromkeys(names, True))

    def test_1_failed_adoption_changes_nothing(self):
        run(LAB_SOURCE.parent.parent / "benches/create-with-kubeadm", "create", "s41", "s42", env=self.lab.env)
        eventually("the test pods are gone", lambda: "smoke" not in self.lab.kubectl("s41", "get", "pods", "-A"))
        self.assertIn("not a kubeadm control plane", self.lab.pooldeck("pool", "adopt", "legacy", "--from", "s42", code=1))
        before = self.fingerprints()
        # The control plane is claimed last, so the worker's claim has to be undone.
        self.lab.sh("s41", "mv /usr/bin/kubeadm /root/")
        self.assertIn("kubeadm is not installed", self.lab.pooldeck(*ADOPT, "--yes", "--wait", code=1))
        self.lab.sh("s41", "mv /root/kubeadm /usr/bin/")
        self.assertIn(" undo ", self.lab.sh("s42", "cat /var/lib/pooldeck/applied"))
        self.assertEqual((self.lab.claims(), self.lab.json("pool", "list")["pools"]), ({}, []))
        self.assertEqual([self.lab.pending_cleanup(name) for name in ("s41", "s42")], [None, None])
        self.assertEqual(self.fingerprints(), before)

    def test_2_adoption_restarts_nothing(self):
        before = self.fingerprints()
        self.assertIn("kube-flannel", self.apply(*ADOPT))
        self.assertEqual(self.fingerprints(), before)
        self.assert_nodes("s41", "s42")
        pool = self.lab.json("pool", "show", "legacy")
        self.assertEqual((pool["protected"], pool["automation"]["auto_heal"], pool["cni"]), (True, "off", "none"))

    def test_3_grows_and_cleans_an_original_worker(self):
        with Writer(self.lab, "legacy") as writer:
            self.apply("pool", "resize", "legacy", "--add", "s43")
            self.apply("pool", "resize", "legacy", "--remove", "s42")
        self.assert_nodes("s41", "s43")
        self.assertEqual(self.lab.leftovers("s42"), [])
        self.assertEqual(writer.lost(), [])
        self.count("writes", len(writer.acknowledged))

    def test_4_gets_a_virtual_ip_and_three_control_planes(self):
        self.apply("pool", "set-endpoint", "legacy", "--vip", VIP)
        with Writer(self.lab, "legacy") as writer:
            self.apply("pool", "resize", "legacy", "--control-planes", 3, "--add", "s44", "--add", "s45")
        self.assert_nodes("s41", "s43", "s44", "s45")
        self.assertEqual(writer.lost(), [])
        self.count("writes", len(writer.acknowledged))

    def test_5_is_recovered_without_a_backup(self):
        def describe():
            pool = self.lab.json("pool", "show", "legacy")
            return [pool[key] for key in ("endpoint", "adopted", "cni", "pod_cidr")], pool["automation"]["auto_heal"]

        before = describe()
        self.stop_captain()
        self.lab.new_store()
        preview = self.lab.pooldeck("recover", "--from-servers", "--no-backup", "--yes")
        self.assertIn(f"{VIP}:8443 (virtual IP)", preview)
        self.assertEqual(describe(), before)

    def test_6_original_control_plane_is_rebooted(self):
        self.apply("pool", "reboot", "legacy", "--server", "s41")
        self.assert_nodes("s41", "s43", "s44", "s45")

    def test_7_is_destroyed(self):
        self.apply("pool", "destroy", "legacy")
        self.assertEqual([found for name in self.named_servers for found in self.lab.leftovers(name)], [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
