#!/usr/bin/env python3
"""pooldeck 0.1.0 is killed during a rolling reboot and a create. This version upgrades its store and finishes both runs."""

import json
import os
import signal
import sqlite3
import unittest
from contextlib import closing

from harness import manifests
from harness.lab import BINARY, eventually, run
from harness.observe import Run
from harness.reboots import RebootScenario
from harness.releases import previous_binary

# The last commit of 0.1.0, and its store format.
COMMIT, FORMAT = "5381dbf7", 19
WEB, BATCH = ("s01", "s03", "s04"), ("s02", "s05")


class StoreUpgrade(RebootScenario):
    servers = 5

    def store_format(self) -> int:
        with closing(sqlite3.connect(f"file:{self.lab.state}/pooldeck.db?mode=ro", uri=True)) as store:
            return store.execute("PRAGMA user_version").fetchone()[0]

    def start(self, *args) -> Run:
        """Starts a run, and returns a view of it that reads the store directly."""
        self.lab.pooldeck(*args, "--yes", "--confirm", args[2], "--no-wait")
        return Run(self.lab.state / "pooldeck.db", self.last_run()["id"], [])

    def test_1_previous_release_creates_a_pool(self):
        self.lab.binary = previous_binary(COMMIT)
        self.assertEqual(run(self.lab.binary, "--version")[0].split(), ["pooldeck", "0.1.0"])
        self.create("--control-plane-server", WEB[0], "--server", WEB[1], "--server", WEB[2])

        workload = manifests.with_namespace("shop", manifests.deployment(2), manifests.pdb(minAvailable=1))
        self.lab.kubectl("s01", "apply", "--server-side", "-f", "-", stdin="\n".join(map(json.dumps, workload)))
        self.lab.kubectl("s01", "-n", "shop", "rollout", "status", "deployment/app", "--timeout=120s")

    def test_2_previous_release_is_killed_during_two_runs(self):
        type(self).boots = self.boot_ids()
        self.await_plan()
        reboot = self.start("pool", "reboot", "web", "--server", WEB[1], "--server", WEB[2])
        create = self.start("pool", "create", "batch", "--control-plane-server", BATCH[0], "--server", BATCH[1])
        type(self).open_runs = (reboot, create)

        # The new version must undo the old one's cordon, and compare the workloads with the old one's gate.
        eventually("a worker is cordoned", self.cordoned, 300, interval=0.1)
        os.kill(self.captain_pid(), signal.SIGKILL)

        for open_run in self.open_runs:
            print(f"[run {open_run.number}: {open_run.describe(open_run.running_steps())}]", end=" ", flush=True)
            self.assertFalse(open_run.ended())
        self.assertEqual(self.store_format(), FORMAT)

    def test_3_this_version_finishes_both_runs(self):
        self.lab.binary = BINARY
        eventually("the old captain's lease has expired", lambda: self.lab.pooldeck("store", "upgrade", "--yes"), 60, interval=2)
        self.assertGreater(self.store_format(), FORMAT)

        for open_run in self.open_runs:
            self.lab.pooldeck("run", "show", open_run.number, "--wait")
            self.assertEqual(open_run.outcome(), "succeeded")

        self.assertEqual(self.rebooted(self.boots), set(WEB[1:]))
        self.assertEqual(self.cordoned(), [])
        self.assertEqual(self.lab.kubectl("s01", "-n", "shop", "get", "deployment/app", "-o", "jsonpath={.status.availableReplicas}"), "2")
        for members in (WEB, BATCH):
            self.assertEqual(self.lab.nodes(members[0]), dict.fromkeys(members, True))
        eventually("no alert is left", lambda: self.lab.pooldeck("alert", "list"), 180, interval=3)

    def test_4_this_version_changes_and_cleans_what_the_previous_one_built(self):
        self.lab.pooldeck("pool", "destroy", "batch", "--yes", "--confirm", "batch", "--wait")
        self.lab.pooldeck("pool", "resize", "web", "--add", BATCH[1], "--remove", WEB[2], "--yes", "--confirm", "web", "--wait")
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys((*WEB[:2], BATCH[1]), True))

        self.lab.kubectl("s01", "-n", "shop", "delete", "pdb", "app")
        self.lab.pooldeck("pool", "destroy", "web", "--yes", "--confirm", "web", "--wait")
        self.assertEqual([found for server in (*WEB, *BATCH) for found in self.lab.leftovers(server)], [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
