#!/usr/bin/env python3
"""A control plane on cgroup v2 is created, backed up, restored and destroyed."""

import unittest

from harness.backups import BackupScenario

VM = "v03"


class VmRecovery(BackupScenario):
    servers, named_servers = 0, (VM,)

    def test_1_create(self):
        self.assertEqual(self.lab.sh(VM, "stat -f -c %T /sys/fs/cgroup"), "cgroup2fs")
        self.lab.configure({"allow_cgroup_v1": False})
        self.create("--control-plane-server", VM, "--schedule-on-control-planes")
        self.deploy()

    def test_2_backup_and_restore(self):
        directory = self.lab.work / "backups"
        directory.mkdir()
        self.lab.pooldeck("pool", "backup", "web", "--to", directory, "--recipient", self.recipient, "--yes", "--wait")
        self.kubectl("delete", "secret", "password")
        self.restore("--from", directory, "--identity", self.key)
        self.assert_restored([VM], [])

    def test_3_destroy(self):
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--wait")
        self.assertEqual(self.lab.leftovers(VM), [])
        self.assertIn("partition", self.lab.sh(VM, "cat /proc/swaps"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
