#!/usr/bin/env python3
"""Backs up a pool, destroys its etcd data and restores it with the commands in the archive."""

import hashlib
import json
import tarfile
import unittest

from harness.lab import Scenario, eventually

# Lists files that may exist only while a backup is being taken.
LIST_TEMP_FILES = "ls -d /run/pooldeck/backup.* /var/lib/pooldeck/backup.* 2>/dev/null || true"


class Backup(Scenario):
    servers = 3

    def pool(self) -> dict:
        return self.lab.json("pool", "list")["pools"][0]

    def files(self) -> list:
        return sorted(self.directory.iterdir())

    @property
    def directory(self):
        return self.lab.dir / "backups"

    def test_01_new_pool_has_no_backup(self):
        self.directory.mkdir(mode=0o755)
        self.lab.pooldeck("pool", "create", "web", "--server", "s02", "--yes", "--wait")
        type(self).plane = self.lab.control_planes()["web"]
        never = {"at": None, "size_bytes": None, "sha256": None}
        eventually("the pool reports no backup", lambda: self.pool()["backup"] == never, 60)
        self.lab.kubectl(self.plane, "create", "configmap", "kept", "--from-literal=word=before")

    def test_02_failed_backup_leaves_no_files(self):
        self.assertIn(
            "--read-only", self.lab.pooldeck("--read-only", "pool", "backup", "web", "--to", self.directory, code=1)
        )
        etcdctl = "/proc/$(pgrep -xo etcd)/root/usr/local/bin/etcdctl"
        self.lab.sh(self.plane, f"mv {etcdctl} {etcdctl}.away")
        self.assertIn(
            "etcd snapshot failed", self.lab.pooldeck("pool", "backup", "web", "--to", self.directory, code=1)
        )
        self.lab.sh(self.plane, f"mv {etcdctl}.away {etcdctl}")
        self.assertEqual(self.files(), [])
        self.assertEqual(self.lab.sh(self.plane, LIST_TEMP_FILES), "")

    def test_03_backup_is_private_and_recorded(self):
        self.lab.pooldeck("pool", "backup", "web", "--to", self.directory)
        (file,) = self.files()
        self.assertEqual(file.stat().st_mode & 0o777, 0o600)
        self.assertEqual(self.lab.sh(self.plane, LIST_TEMP_FILES), "")
        reported = eventually(
            "the backup is reported", lambda: self.pool()["backup"]["at"] and self.pool()["backup"], 60
        )
        self.assertEqual(
            (reported["size_bytes"], reported["sha256"]),
            (file.stat().st_size, hashlib.sha256(file.read_bytes()).hexdigest()),
        )
        with tarfile.open(file) as tar:
            names = set(tar.getnames())
        self.assertLessEqual(
            {
                "web/README",
                "web/etcd.db",
                "web/kubeadm.yaml",
                "web/manifests/etcd.yaml",
                "web/pki/ca.key",
                "web/pki/etcd/ca.key",
            },
            names,
        )
        self.assertIn("already exists", self.lab.pooldeck("pool", "backup", "web", "--to", file, code=2))

    def test_04_add_node_and_lose_etcd_data(self):
        self.lab.pooldeck("pool", "resize", "web", "--add", "s03", "--yes", "--wait")
        self.lab.kubectl(self.plane, "delete", "configmap", "kept")
        self.lab.sh(self.plane, "rm -rf /var/lib/etcd/member/*; pkill -x etcd")
        eventually(
            "the API server is down",
            lambda: "kept" not in self.lab.kubectl(self.plane, "get", "configmaps", "--request-timeout=2s", code=1),
            60,
        )

    def test_05_restore_from_archive(self):
        (file,) = self.files()
        self.lab.unpack_backup(file, self.plane)
        output = self.lab.sh(self.plane, "cd /root/web && sh -e README 2>&1")
        self.assertIn("Ready", output)
        configmap = json.loads(self.lab.kubectl(self.plane, "get", "configmap", "kept", "-o", "json"))
        self.assertEqual(configmap["data"], {"word": "before"})
        # The archive's README prescribes this for nodes that joined after the backup.
        self.lab.sh("s03", "systemctl restart kubelet")
        eventually(
            "every node is Ready",
            lambda: self.lab.nodes(self.plane) == {self.plane: True, "s02": True, "s03": True},
            180,
        )
        self.lab.kubectl(self.plane, "create", "deployment", "alive", "--image=none")
        eventually("controllers work", lambda: "alive-" in self.lab.kubectl(self.plane, "get", "pods"), 60)
        self.lab.sh(self.plane, "rm -r /root/web /var/lib/etcd/before-* /etc/kubernetes/stopped")

    def test_06_destroy_removes_backup_marker(self):
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--yes", "--wait")
        self.assertEqual(self.lab.sh(self.plane, "ls /var/lib/pooldeck/backed-up 2>/dev/null || true"), "")
        for server in self.lab.servers():
            self.assertEqual(self.lab.leftovers(server), [])


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
