#!/usr/bin/env python3
"""Compares a server's CPU utilization with mpstat. Needs an otherwise quiet machine.

Lab servers share the host's /proc/stat, so the load and mpstat run on the host.
"""

import json
import os
import subprocess
import time
import unittest

from harness.lab import Scenario, run

STEP_SECONDS = 30


class Usage(Scenario):
    servers = 1

    def report(self):
        return self.lab.json("top", "--server", "s01")

    def test_1_first_command_reports_every_resource(self):
        report = self.report()
        for resource in ("cpu_millicores", "memory_bytes", "disk_bytes"):
            self.assertIsNotNone(report[resource]["percent"], resource)

    def test_2_cpu_agrees_with_mpstat(self):
        for _ in range(os.cpu_count() // 2):
            load = subprocess.Popen(["sh", "-c", "while :; do :; done"])
            self.addCleanup(load.wait)
            self.addCleanup(load.kill)
        # Measure exactly one point of the history, after the load has settled.
        start = (int(time.time() + 4) // STEP_SECONDS + 1) * STEP_SECONDS
        # The captain exits a minute after its last client, which could otherwise be during the measurement.
        time.sleep(start - 3 - time.time())
        self.report()
        time.sleep(max(0, start - time.time()))
        output, _ = run("mpstat", "-o", "JSON", STEP_SECONDS, 1, env={"LC_ALL": "C"})
        cpu = json.loads(output)["sysstat"]["hosts"][0]["statistics"][0]["cpu-load"][0]
        expected = 100 - cpu["idle"] - cpu["iowait"]
        self.assertTrue(20 < expected < 90, f"{expected:.1f}% is not a partial load")

        usage = self.report()["cpu_millicores"]
        print(f"mpstat {expected:.1f}%, current {usage['percent']}%", flush=True)
        # A point is complete in the store one step after it ends.
        time.sleep(start + 2 * STEP_SECONDS + 4 - time.time())
        recorded = self.report()["cpu_millicores"]["history_percent"][-3]
        print(f"mpstat {expected:.1f}%, history {recorded}%", flush=True)
        self.assertAlmostEqual(recorded, expected, delta=5)


if __name__ == "__main__":
    unittest.main(verbosity=2)
