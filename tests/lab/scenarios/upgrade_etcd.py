#!/usr/bin/env python3
"""Three control planes upgrade etcd to its next minor version through a power loss, and the old backup is restored."""

import json
import os
import unittest

from harness.health import raised_alerts
from harness.lab import eventually
from harness.upgrades import PreviousRelease
from harness.writer import Writer

VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.221"
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
INTERMITTENT = {"web/unstable-control-plane", "web/restarts", "web/upstream-dns"}


class UpgradeEtcd(PreviousRelease):
    planes, worker = ("s21", "s22", "s23"), "s24"
    named_servers = (*planes, worker)

    def etcd_versions(self) -> set[str]:
        """Returns the minor versions of the members' binaries and of their cluster."""
        metrics = "".join(self.lab.sh(name, "wget -qO- http://127.0.0.1:2381/metrics") for name in self.planes)
        lines = [line for line in metrics.splitlines() if line.startswith(("etcd_server_version", "etcd_cluster_version"))]
        return {line.split('"')[1][:3] for line in lines if line.endswith(" 1")}

    def set_cluster_configuration(self, text: str):
        patch = json.dumps({"data": {"ClusterConfiguration": text}})
        self.lab.kubectl(self.plane, "-n", "kube-system", "patch", "configmap", "kubeadm-config", "-p", patch)

    def test_1_create(self):
        self.configure()
        with raised_alerts(self.lab) as alerts:
            self.pool("create", "--control-planes", 3, "--vip", VIP, "--server", self.worker)
        self.assertEqual(alerts & INTERMITTENT, set())
        self.assertEqual(self.etcd_versions(), {"3.6"})
        self.kubectl("create secret generic before --from-literal=word=swordfish")

    def test_2_preview_names_the_versions(self):
        preview = " ".join(self.lab.pooldeck("pool", "upgrade", "web", "--version", self.new, "--plan-only").split())
        self.assertIn("changes from 3.6.17 to 3.7", preview)
        self.assertIn("not to the old versions", preview)

    def test_3_edited_manifest_and_removed_flag_stop_the_upgrade(self):
        self.lab.sh("s23", f"sed -i 's/--snapshot-count=10000/--snapshot-count=5000/' {MANIFEST}")
        eventually("etcd has restarted", lambda: "count=5000" in self.lab.sh("s23", "pgrep -ax etcd"), interval=2)
        self.assertIn("etcd: --snapshot-count", self.pool("upgrade", "--version", self.new, code=3))
        self.lab.sh("s23", f"sed -i 's/--snapshot-count=5000/--snapshot-count=10000/' {MANIFEST}")
        eventually("etcd has restarted", lambda: "count=10000" in self.lab.sh("s23", "pgrep -ax etcd"), interval=2)

        original = self.kubectl("-n kube-system get configmap kubeadm-config -o jsonpath={.data.ClusterConfiguration}")
        flags = "[{name: experimental-warning-apply-duration, value: 200ms}, {name: log-level, value: info}]"
        self.set_cluster_configuration(original.replace("  local:\n", f"  local:\n    extraArgs: {flags}\n"))
        output = self.lab.pooldeck("run", "resume", self.last_run()["id"], "--yes", "--wait", code=3)
        self.assertIn("--experimental-warning-apply-duration", output)
        self.assertNotIn("--log-level", output)

        self.set_cluster_configuration(original)
        self.assertEqual(self.etcd_versions(), {"3.6"})

    def test_4_upgrade_survives_a_power_loss(self):
        run_id = self.last_run()["id"]
        with Writer(self.lab, "web") as writer, raised_alerts(self.lab) as alerts:
            self.lab.pooldeck("run", "resume", run_id, "--yes")

            # The new etcd has just opened the old data, and kubeadm has yet to replace the other components.
            new_etcd = "wget -qO- -T 2 -t 1 http://127.0.0.1:2381/metrics | grep 'server_version=\"3.7'"
            eventually("etcd 3.7 runs on s22", lambda: self.lab.sh("s22", new_etcd), 900, interval=1)
            self.lab.ctl("off", "s22")
            written = len(writer.acknowledged)
            eventually("the other two accept writes", lambda: len(writer.acknowledged) > written + 100)
            self.lab.ctl("on", "s22")

            # Someone may be working on a server that has rebooted, so the run asks before it continues.
            self.assertIn("was rebooted", self.lab.pooldeck("run", "show", run_id, "--wait", code=3))
            self.lab.pooldeck("run", "resume", run_id, "--yes", "--wait", timeout=1800)

        self.assertEqual(self.last_run()["outcome"], "succeeded")
        self.assert_upgraded()
        self.assertEqual((self.etcd_versions(), writer.lost()), ({"3.7"}, []))
        self.assertEqual(alerts & INTERMITTENT, set())
        self.count("acknowledged_writes", len(writer.acknowledged))
        self.count("longest_write_gap_ms", round(writer.longest_gap() * 1000))

    def test_5_backup_of_the_old_etcd_is_restored(self):
        self.kubectl("delete secret before")
        self.kubectl("create secret generic after")

        self.assertIn("upgrade is not undone", self.pool("restore", "--from", f"server:{self.plane}"))

        self.assertEqual(self.values("secrets", ".items[*].metadata.name"), {"before"})
        self.assertEqual(self.etcd_versions(), {"3.7"})
        # The backup has both flags of test 3, and etcd 3.7 accepts only one.
        self.assertIn("--log-level=info", self.lab.sh("s21", "pgrep -ax etcd"))
        self.assert_upgraded()
        self.pool("test")


if __name__ == "__main__":
    unittest.main(verbosity=2)
