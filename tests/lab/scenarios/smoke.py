#!/usr/bin/env python3
"""The fixed CI scenario: create, grow while the captain is killed, shrink and destroy."""

import unittest

from harness.injection import DESTROY, GROW, SHRINK, FaultScenario


class Smoke(FaultScenario):
    def test_1_create(self):
        self.lab.pooldeck("pool", "create", "web", "--control-plane-server", "s01", "--server", "s02", "--yes", "--wait")
        self.assertEqual(self.lab.control_planes(), {"web": "s01"})
        self.assert_pool_members("s01", "s02")

    def test_2_grow_survives_a_killed_captain(self):
        self.restart_captain()
        self.kill_at(self.start_run(*GROW), [("prepare", "running")], lambda: self.spawn("captain"))
        self.assertEqual(self.counters["kills"], 1)
        self.assert_pool_members("s01", "s02", "s03")

    def test_3_shrink(self):
        self.lab.pooldeck(*SHRINK, "--yes", "--wait")
        self.assert_pool_members("s01", "s02")

    def test_4_destroy(self):
        self.lab.pooldeck(*DESTROY, "--yes", "--wait")
        self.assert_pool_members()


if __name__ == "__main__":
    unittest.main(verbosity=2)
