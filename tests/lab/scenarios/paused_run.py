#!/usr/bin/env python3
"""A worker dies while a run is paused. Backups, a replacement and auto-heal pass that run, which then continues."""

import unittest

from harness.health import HealthScenario
from harness.lab import eventually

FIRST, SECOND, SPARE = "s04", "s02", "s03"


class PausedRun(HealthScenario):
    servers = 4

    def runs(self) -> dict[int, dict]:
        return {run["id"]: run for run in self.lab.json("run", "list")["runs"]}

    def boot_id(self, server: str) -> str:
        return self.lab.sh(server, "cat /proc/sys/kernel/random/boot_id")

    def test_1_create(self):
        self.create("--control-plane-server", "s01", "--server", FIRST, "--server", SECOND)
        self.lab.admin_kubeconfig("web")

    def test_2_deadlines_are_observed(self):
        def known() -> set[str]:
            return {deadline["kind"] for deadline in self.lab.json("deadlines")["deadlines"] if deadline["at"]}

        eventually("all are known", lambda: known() >= {"certificate", "ca", "kubelet-certificate", "kubeconfig", "end-of-life"}, 90, 3)

    def test_3_urgent_work_passes_the_paused_run(self):
        self.k("create", "configmap", "hold", "--from-literal=open=no")
        self.lab.pooldeck("pool", "set", "web", "--gate", "cm/hold -n default --for jsonpath={.data.open}=yes", "--yes")
        self.lab.pooldeck("pool", "reboot", "web", "--server", FIRST, "--server", SECOND, "--yes", "--confirm", "web", "--no-wait")
        type(self).paused = max(self.runs())
        self.lab.pooldeck("run", "pause", self.paused)
        self.lab.ctl("off", FIRST)
        eventually("the worker is down", lambda: f"{FIRST}/down" in self.alerts(), 120, 2)
        self.assertEqual(self.state(), "degraded, paused")
        self.assertIn(FIRST, self.lab.pooldeck("doctor", code=1))
        self.lab.pooldeck("status", "--check", code=2)
        self.go("pool", "backup", "web")
        self.assertIn(f"Run {self.paused} is paused", self.lab.pooldeck("server", "replace", FIRST, "--plan-only"))
        self.assertIn("paused or waiting", self.go("pool", "restart", "web", code=None))

    def test_4_auto_heal_adds_a_replacement(self):
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", "1m", "--yes")
        is_healed = lambda: SPARE in self.k("get", "nodes") and self.runs()[max(self.runs())]["outcome"] == "succeeded"
        eventually("the spare has joined", is_healed, 360, 5)
        self.assertIsNone(self.runs()[self.paused]["outcome"])

    def test_5_resumed_run_skips_the_dead_worker(self):
        before = self.boot_id(SECOND)
        self.k("patch", "configmap", "hold", "-p", '{"data":{"open":"yes"}}')
        self.assertIn(f"skips {FIRST}", self.go("run", "resume", self.paused, code=None))
        self.assertNotEqual(self.boot_id(SECOND), before)
        self.assertIn(FIRST, self.await_alert("web/skipped-members")["message"])

    def test_6_dead_worker_blocks_no_other_rollout(self):
        self.assertIn(f"Skips {FIRST}", self.go("pool", "restart", "web"))
        self.go("server", "replace", FIRST)
        eventually("the alert ends", lambda: "web/skipped-members" not in self.alerts(), 60, 2)


if __name__ == "__main__":
    unittest.main(verbosity=2)
