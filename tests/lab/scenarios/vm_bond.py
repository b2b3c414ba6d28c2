#!/usr/bin/env python3
"""A worker on cgroup v2, whose address is on a VLAN over a bond, joins a pool, serves traffic and is cleaned."""

import unittest

from harness.vm import VmScenario

VM = "v04"


class VmBond(VmScenario):
    named_servers, worker = (VM,), VM

    def test_1_join(self):
        self.assertEqual(self.lab.sh(VM, "stat -f -c %T /sys/fs/cgroup"), "cgroup2fs")
        self.assertEqual(len(self.lab.sh(VM, "cat /sys/class/net/bond0/bonding/slaves").split()), 2)
        self.create()
        self.assertIn("dev bond0.77", self.lab.sh(VM, "ip -d link show flannel.1"))
        self.assert_traffic()

    def test_2_destroy(self):
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--wait")
        self.assertEqual(self.lab.leftovers(VM), [])
        self.assertIn("UP", self.lab.sh(VM, "ip -br link show bond0.77"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
