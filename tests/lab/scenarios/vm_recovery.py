#!/usr/bin/env python3
"""A pool on cgroup v2, with a worker on a VLAN over a bond: create, shutdown, start, backup, restore and destroy."""

import unittest

from harness.backups import BackupScenario
from harness.lab import eventually

PLANE, WORKER = "v03", "v04"


class VmRecovery(BackupScenario):
    servers, named_servers = 0, (PLANE, WORKER)

    def powered_off(self) -> set[str]:
        return {line.split()[0] for line in self.lab.ctl("list").splitlines() if line.split()[-1] == "off"}

    def test_1_create(self):
        for server in (PLANE, WORKER):
            self.assertEqual(self.lab.sh(server, "stat -f -c %T /sys/fs/cgroup"), "cgroup2fs")
        self.assertEqual(self.lab.sh(WORKER, "cat /sys/class/net/bond0/bonding/slaves").count("vec"), 2)

        self.lab.configure({"allow_cgroup_v1": False})
        self.create("--control-plane-server", PLANE, "--server", WORKER)
        self.assertIn("dev bond0.77", self.lab.sh(WORKER, "ip -d link show flannel.1"))
        self.deploy()

    def test_2_shutdown_and_start(self):
        self.lab.pooldeck("pool", "shutdown", "web", "--confirm", "web", "--wait")
        eventually("both servers are off", lambda: self.powered_off() == {PLANE, WORKER})

        # They have no BMC.
        for server in (PLANE, WORKER):
            self.lab.ctl("on", server)
        self.lab.pooldeck("pool", "start", "web", "--yes", "--wait")
        self.assert_workloads_run()

    def test_3_backup_and_restore(self):
        directory = self.lab.work / "backups"
        directory.mkdir()
        self.lab.pooldeck("pool", "backup", "web", "--to", directory, "--recipient", self.recipient, "--yes", "--wait")
        self.kubectl("delete", "secret", "password")
        self.restore("--from", directory, "--identity", self.key)
        self.assert_restored([PLANE], [WORKER])

    def test_4_destroy(self):
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--wait")
        self.assertEqual(self.lab.leftovers(PLANE) + self.lab.leftovers(WORKER), [])
        self.assertIn("partition", self.lab.sh(WORKER, "cat /proc/swaps"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
