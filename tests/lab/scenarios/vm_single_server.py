#!/usr/bin/env python3
"""A single-server pool with its own kernel: a control plane on cgroup v2, inotify limits, a reboot, a shutdown and a start."""

import unittest

from harness.lab import eventually
from harness.vm import VmScenario

VM = "v03"


class VmSingleServer(VmScenario):
    servers, named_servers, plane = 0, (VM,), VM

    def inotify_limits(self) -> list[int]:
        return [int(limit) for limit in self.lab.sh(VM, "cd /proc/sys/fs/inotify; cat max_user_instances max_user_watches").split()]

    def assert_runs_a_pod(self, name: str):
        self.start_pod(name, VM, "until nslookup kubernetes.default.svc.cluster.local; do sleep 2; done")
        self.assertEqual(self.await_exit(name), "Completed")

    def test_1_create(self):
        self.assertEqual(self.lab.sh(VM, "stat -f -c %T /sys/fs/cgroup"), "cgroup2fs")
        instances, watches = self.inotify_limits()
        self.assertEqual(instances, 128)
        self.assertLess(watches, 1048576)
        self.lab.configure({"allow_cgroup_v1": False})
        self.go("pool", "create", "web", "--control-plane-server", VM, "--schedule-on-control-planes")
        self.assertEqual(self.inotify_limits(), [8192, 1048576])
        self.assert_runs_a_pod("before")

    def test_2_reboot(self):
        boot_id = self.lab.sh(VM, "cat /proc/sys/kernel/random/boot_id")
        self.go("pool", "reboot", "web")
        self.assertNotEqual(self.lab.sh(VM, "cat /proc/sys/kernel/random/boot_id"), boot_id)
        self.assertTrue(self.lab.nodes(VM)[VM])
        self.assertEqual(self.inotify_limits(), [8192, 1048576])
        self.assert_runs_a_pod("after")
        eventually("the pool is ready", lambda: self.lab.json("pool", "show", "web")["state"] == "ready", 300, interval=5)

    def test_3_shutdown_and_start(self):
        self.lab.pooldeck("pool", "shutdown", "web", "--confirm", "web", "--wait")
        eventually("the server is off", lambda: self.is_off(VM))

        # It has no BMC.
        self.lab.ctl("on", VM)
        self.lab.pooldeck("pool", "start", "web", "--yes", "--wait")
        self.assert_runs_a_pod("started")


if __name__ == "__main__":
    unittest.main(verbosity=2)
