#!/usr/bin/env python3
"""Three CloudNativePG instances lose no acknowledged write in a rolling reboot or a removal, and both previews are true."""

import subprocess
import threading
import time
import unittest
from contextlib import contextmanager
from itertools import pairwise

from harness.database import NAMESPACE, WORKERS, DatabaseScenario
from harness.drains import condition, removal
from harness.lab import eventually


class Writer(threading.Thread):
    """Inserts five rows a second from outside the cluster, and reconnects after each error."""

    # A sequence could assign the key of a lost row again, which would hide the loss.
    SCRIPT = "INSERT INTO orders VALUES (gen_random_uuid()) RETURNING id \\watch 0.2\n"

    def __init__(self, psql: list, environment: dict[str, str]):
        super().__init__(daemon=True)
        self.psql, self.environment = psql, environment
        self.stopped = threading.Event()
        # When each key was acknowledged.
        self.acknowledged: dict[str, float] = {}

    def run(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        while not self.stopped.wait(1):
            # Leaving this block closes the output, which ends psql.
            with subprocess.Popen(self.psql, env=self.environment, text=True, **pipes) as psql:
                psql.stdin.write(self.SCRIPT)
                psql.stdin.close()
                for line in psql.stdout:
                    if self.stopped.is_set():
                        break
                    if key := line.strip():
                        self.acknowledged[key] = time.monotonic()

    def await_writes(self):
        goal = len(self.acknowledged) + 5
        eventually("writes are acknowledged", lambda: len(self.acknowledged) >= goal)

    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in pairwise(self.acknowledged.values()))


class CloudNativePG(DatabaseScenario):
    def timeline(self) -> int:
        """Returns the number that PostgreSQL increments at each promotion."""
        return int(self.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")[0][:8], 16)

    def prediction(self, *request) -> dict:
        self.preview(*request)
        return self.predictions(*request)[NAMESPACE]

    @contextmanager
    def under_writes(self, change: str):
        """Writes before, during and after the block, and checks that the database has every acknowledged row."""
        writer = Writer(self.psql(), self.lab.environment())
        writer.start()
        try:
            writer.await_writes()
            yield
            writer.await_writes()
        finally:
            writer.stopped.set()
            writer.join(10)

        self.assertEqual(writer.acknowledged.keys() - self.sql("SELECT id FROM orders"), set())
        self.count(f"writes_during_the_{change}", len(writer.acknowledged))
        self.count(f"longest_pause_of_the_{change}_in_seconds", round(writer.longest_pause()))

    def test_1_create(self):
        self.serve_database_images()
        self.create("--control-plane-server", "s01", "--server", *WORKERS)

    def test_2_three_instances_replicate_synchronously(self):
        self.deploy_database()
        self.assertEqual(self.sql("SHOW synchronous_standby_names")[:2], ["ANY", "1"])

    def test_3_rolling_reboot(self):
        request = ("pool", "reboot", "web")
        row = self.prediction(*request)
        placement, timeline, boot_ids = self.placement(), self.timeline(), self.boot_ids()

        with self.under_writes("reboot"):
            self.start(*request)
            self.assert_succeeds()
            # The run must not end before the last instance is back.
            self.assertEqual(self.placement(), placement)
        self.assertEqual(self.rebooted(boot_ids), set(boot_ids))
        self.assertGreater(self.timeline(), timeline)

        # The operator released the primary's PDB with a switchover, and each instance waited for its server.
        self.assertEqual((row["verdict"], row["pods"]), ("unknown", 3), row)
        self.assertIn("waits", row["results"])

    def test_4_removal_of_the_primarys_server(self):
        primary, remaining = self.primary(), self.placement()
        server = remaining.pop(primary)
        row = self.prediction(*removal(server))

        with self.under_writes("removal"):
            self.start(*removal(server))
            self.assert_succeeds()
            self.assertEqual(self.placement(), remaining)
        self.assertNotIn(server, self.lab.nodes(self.admin))
        self.assertIn(self.primary(), remaining)
        pending = lambda: [pod["metadata"]["name"] for pod in self.instances() if condition(pod, "PodScheduled") == "False"]
        eventually("the former primary is unschedulable", lambda: pending() == [primary], 60, 2)

        self.assertEqual((row["verdict"], row["result"], row["pods"]), ("fails", "unschedulable", 1), row)
        self.assertNotIn("blocked", row["results"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
