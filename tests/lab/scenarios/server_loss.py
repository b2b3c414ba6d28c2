#!/usr/bin/env python3
"""Servers lose power during a run and stay off. The run must skip them or ask the operator."""

import unittest

from harness.injection import CREATE, DESTROY, GROW, SHRINK, FaultScenario
from harness.lab import eventually


class ServerLoss(FaultScenario):
    def lose_server(self, args, phase: str, target: str, server="") -> str:
        """Powers off `server` (default: `target`) when `target` reaches `phase`. Returns the final `run show` output."""
        run, server = self.start_run(*args), server or target
        matches = lambda step: run.phases[step] == phase and run.steps[step]["target"] == target

        def is_due(_, running, __):
            return any(matches(step) for step in running)

        def power_off(run, now) -> list:
            self.lab.ctl("off", server)
            self.count("lost_servers")
            print(f"  {server} powered off in {phase}; running: {run.describe(run.running_steps())}", flush=True)
            return [(phase, target)]

        self.inject(run, [(phase, target)], is_due, power_off)
        eventually("the run ends or awaits the operator", lambda: run.ended() or run.awaiting_operator(), 400)
        output = self.lab.pooldeck("run", "show", run.number)
        print(
            f"  {run.outcome() or 'waits'}: "
            + " / ".join(line.strip() for line in output.splitlines() if server in line and ":" in line)[:600],
            flush=True,
        )
        return output

    def restore_server(self, server: str, *members: str):
        """Powers the server on and checks that it is cleaned automatically."""
        self.lab.ctl("on", server)
        state = lambda: next(
            item["availability"] for item in self.lab.json("server", "list")["servers"] if item["name"] == server
        )
        eventually(f"{server} is spare", lambda: state() == "spare", 240)
        self.assert_pool_members(*members)

    def setUp(self):
        super().setUp()
        # Lab servers boot in seconds, so shorten the default timeout of 15 minutes.
        self.restart_captain(POOLDECK_UNREACHABLE_TIMEOUT="20")

    def test_01_create_skips_worker_lost_during_join(self):
        output = self.lose_server(CREATE, "join", "s03")
        self.assertIn("s03 was skipped", output)
        self.restore_server("s03", "s01", "s02")

    def test_02_grow_ends_when_only_new_server_is_lost(self):
        output = self.lose_server(GROW, "prepare", "s03")
        self.assertIn("s03 was skipped", output)
        self.restore_server("s03", "s01", "s02")

    def test_03_shrink_defers_cleanup_of_lost_server(self):
        self.lab.pooldeck(*GROW, "--yes", "--wait")
        output = self.lose_server(SHRINK, "reset", "s03")
        self.assertIn("s03 was skipped", output)
        self.assertEqual(self.lab.pending_cleanup("s03"), "web")
        self.restore_server("s03", "s01", "s02")

    def test_04_grow_rolls_back_when_control_plane_is_lost(self):
        output = self.lose_server(GROW, "join", "s03", "s01")
        self.assertIn("s01", output)
        self.lab.ctl("on", "s01")
        self.restore_server("s03", "s01", "s02")

    def test_05_destroy_defers_cleanup_of_lost_control_plane(self):
        output = self.lose_server(DESTROY, "reset", "s01")
        self.assertIn("s01 was skipped", output)
        self.restore_server("s01")

    def test_06_create_rolls_back_when_control_plane_is_lost(self):
        output = self.lose_server(CREATE, "join", "s01")
        self.assertIn("s01", output)
        self.restore_server("s01")


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
