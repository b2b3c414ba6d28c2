#!/usr/bin/env python3
"""A worker with its own kernel: cgroup v2, swap, kernel modules, reboots and cleanup."""

import unittest

from harness.vm import VM, VmScenario


class VmWorker(VmScenario):
    def swap(self) -> str:
        return self.lab.sh(VM, "tail -n +2 /proc/swaps")

    def has_br_netfilter(self) -> bool:
        return "br_netfilter" in self.lab.sh(VM, "cat /proc/modules")

    def test_1_join(self):
        self.assertEqual(self.lab.sh(VM, "stat -f -c %T /sys/fs/cgroup"), "cgroup2fs")
        self.assertIn("partition", self.swap())
        self.assertFalse(self.has_br_netfilter())
        type(self).fstab = self.lab.sh(VM, "cat /etc/fstab")
        self.create()

    def test_2_memory_limit_is_enforced(self):
        self.start_pod("greedy", VM, "exec dd if=/dev/zero of=/dev/null bs=200M count=1", resources={"limits": {"memory": "64Mi"}})
        self.assertEqual(self.await_exit("greedy"), "OOMKilled")
        self.k("delete", "pod", "greedy")

    def test_3_reboot(self):
        boot_id = self.lab.sh(VM, "cat /proc/sys/kernel/random/boot_id")
        self.go("pool", "reboot", "web", "--server", VM)
        self.assertNotEqual(self.lab.sh(VM, "cat /proc/sys/kernel/random/boot_id"), boot_id)
        self.assertTrue(self.lab.nodes("s01")[VM])
        self.assertEqual(self.swap(), "")
        # The kubelet's `swapoff` would hide a swap unit that starts at boot.
        self.assertNotIn("Adding", self.lab.sh(VM, "dmesg | grep 'k swap' || :"))
        self.assertTrue(self.has_br_netfilter())
        self.assertEqual(self.lab.sh(VM, "cat /proc/sys/fs/inotify/max_user_instances"), "8192")
        self.assert_traffic()

    def test_4_removed_server_is_restored(self):
        self.go("pool", "destroy", "web")
        self.assertIn("partition", self.swap())
        self.lab.ctl("reboot", VM)
        self.assertIn("partition", self.swap())
        self.assertEqual(self.lab.sh(VM, "cat /etc/fstab"), self.fstab)
        self.assertFalse(self.has_br_netfilter())
        self.assertEqual(self.lab.leftovers(VM), [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
