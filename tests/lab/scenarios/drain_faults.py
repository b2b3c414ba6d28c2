#!/usr/bin/env python3
"""A drain continues after an upgrade from 0.2.0 and a suspended captain; an oversized pod and a stuck finalizer are handled."""

import os
import signal
import sqlite3
import subprocess
import time
import unittest
from contextlib import closing, suppress

from harness.drains import DrainScenario, is_ready
from harness.lab import BINARY, eventually, run
from harness.manifests import bare_pod, deployment, pdb, with_namespace
from harness.observe import Run, api_sessions, processes
from harness.releases import previous_binary

# The last commit of 0.2.0, whose drain is a script.
COMMIT = "69e9f7b3"
DRAINED, OTHER = "s03", "s04"
MAINTAIN = ("server", "maintain", DRAINED, "--until", "1h", "--reason", "firmware")
# The drain evicts one of these pods, and the others only when its replacement is Ready, 15 seconds later.
REPLICAS = 3
SLOW_START = {"readinessProbe": {"exec": {"command": ["sh", "-c", "true"]}, "initialDelaySeconds": 15, "periodSeconds": 1}}


class DrainFaults(DrainScenario):
    servers, named_servers = 1, (DRAINED, OTHER)

    def remaining(self, namespace: str) -> set[str]:
        """Returns the names of the pods on the drained node that have not been evicted."""
        pods = self.get("pods", "-n", namespace, f"--field-selector=spec.nodeName={DRAINED}")
        return {pod["metadata"]["name"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def start_drain(self, namespace: str) -> Run:
        """Starts the drain of a slow workload, and returns once it has evicted a pod."""
        self.deploy(namespace, DRAINED, deployment(REPLICAS, container=SLOW_START), pods=REPLICAS)
        self.preview(*MAINTAIN)
        self.start(*MAINTAIN)
        started = Run(self.lab.state / "pooldeck.db", self.last_run()["id"], [])
        eventually("a pod is evicted", lambda: len(self.remaining(namespace)) < REPLICAS, 180)
        return started

    def assert_drain_finishes(self, drain: Run, namespace: str):
        """Checks that the run succeeds, and that the workload stays available."""

        def outcome():
            self.assertTrue(self.ready_nodes(namespace), "the workload has a Ready pod")
            return drain.outcome()

        self.assertEqual(eventually("the run ends", outcome, 300, 1), "succeeded")
        self.assertEqual(self.ready_nodes(namespace), [OTHER] * REPLICAS)
        self.assertEqual(self.cordoned(), [DRAINED])

        self.k("delete", "deployment", "-n", namespace, "app")
        self.lab.pooldeck("server", "return", DRAINED, "--yes", "--wait")
        self.assertEqual(self.cordoned(), [])

    def suspend_in_session(self, pid: int) -> set:
        """Suspends the captain while it has an API session and no lock on the store. Returns the sessions, if it did."""
        os.kill(pid, signal.SIGSTOP)
        with suppress(sqlite3.OperationalError), closing(sqlite3.connect(self.lab.state / "pooldeck.db", timeout=0)) as store:
            store.execute("BEGIN IMMEDIATE")
            store.rollback()
            if sessions := api_sessions():
                return sessions
        os.kill(pid, signal.SIGCONT)
        return set()

    def start_successor(self, stale: int):
        """Starts a captain unless one is running. It exits if the lease of the `stale` one has not expired."""
        if not self.captain_pid(stale):
            with (self.lab.state / "captain.log").open("a") as log:
                command = [str(arg) for arg in self.lab.command("captain")]
                child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.lab.environment())
            self.addClassCleanup(child.wait)
            self.addClassCleanup(child.kill)

    def test_1_previous_release_is_killed_during_a_drain(self):
        self.lab.binary = previous_binary(COMMIT)
        self.assertEqual(run(self.lab.binary, "--version")[0].split(), ["pooldeck", "0.2.0"])
        self.create("--control-plane-server", "s01", "--server", DRAINED, OTHER)

        type(self).drain = self.start_drain("upgraded")
        os.kill(self.captain_pid(), signal.SIGKILL)
        # The script outlives its captain, and could finish the drain.
        self.lab.sh("s01", "systemctl kill -s KILL 'pooldeck-*-apply*' || true")

        self.assertTrue(self.remaining("upgraded"), "the drain is half finished")
        self.assertTrue(self.get("configmaps", "-n", "kube-system", "-l", f"pooldeck/drain={self.drain.number}"))

    def test_2_this_version_finishes_the_drain(self):
        self.lab.binary = BINARY
        eventually("the old captain's lease has expired", lambda: self.lab.pooldeck("store", "upgrade", "--yes"), 60, interval=2)
        known = len(self.drain.events())
        eventually("a captain continues the run", lambda: self.start_successor(0) or len(self.drain.events()) > known, 120, 3)
        self.assert_drain_finishes(self.drain, "upgraded")
        self.assertNotIn("-apply", self.lab.sh("s01", "systemctl list-units --all --no-legend 'pooldeck-*'"))

    def test_3_suspended_captain_evicts_nothing_after_it_is_replaced(self):
        drain = self.start_drain("suspended")
        stale = self.captain_pid()
        sessions = eventually("the captain is suspended during the drain", lambda: self.suspend_in_session(stale), 30, 0.1)
        self.addCleanup(lambda: stale in processes() and os.kill(stale, signal.SIGKILL))

        # The budget keeps pods on the node until the successor has paused the run.
        self.apply(*with_namespace("suspended", pdb(maxUnavailable=0)))
        is_fenced = lambda: self.start_successor(stale) or not sessions & api_sessions()
        eventually("the successor closes the old sessions", is_fenced, 120, 3)
        self.lab.pooldeck("run", "pause", drain.number)
        eventually("the run is paused", lambda: self.last_run()["state"] in ("paused", "blocked") and not api_sessions(), 180, 2)

        # Only the fence is left to stop the next eviction.
        self.k("delete", "pdb", "-n", "suspended", "app")
        eventually("the replacement is Ready", lambda: sum(map(is_ready, self.get("pods", "-n", "suspended"))) == REPLICAS)
        before = self.remaining("suspended")
        self.assertTrue(before, "the drain is half finished")

        os.kill(stale, signal.SIGCONT)
        eventually("the stale captain exits", lambda: not processes().get(stale, [""])[0], 60)
        self.assertEqual(self.remaining("suspended"), before)

        self.lab.pooldeck("run", "resume", drain.number, "--yes", "--confirm", "web")
        self.assert_drain_finishes(drain, "suspended")

    def test_4_pod_with_a_thousand_labels_leaves_the_pool_manageable(self):
        pod = bare_pod(nodeSelector={"none": "none"})
        pod["metadata"]["labels"] = {f"label-{number:04}-{'a' * 40}": "b" * 50 for number in range(1000)}
        self.apply(*with_namespace("wide", pod))

        # A watch that the pod ends would be reported within this time.
        for _ in range(10):
            time.sleep(3)
            self.assertNotIn("no API", self.state())
        self.preview("pool", "reboot", "web", "--server", OTHER)
        self.lab.pooldeck(*MAINTAIN, "--yes", "--confirm", "web", "--wait")
        self.lab.pooldeck("server", "return", DRAINED, "--yes", "--wait")
        self.k("delete", "pod", "-n", "wide", "app")

    def test_5_preview_names_a_deleted_pod_and_its_finalizer(self):
        pod = bare_pod()
        pod["metadata"]["finalizers"] = ["example.org/keep"]
        self.deploy("stuck", DRAINED, pod)
        self.k("delete", "pod", "-n", "stuck", "app", "--wait=false")

        preview = lambda: " ".join(self.lab.pooldeck(*MAINTAIN, "--plan-only").split())
        eventually("the preview names the finalizer", lambda: "example.org/keep" in preview(), 90, 3)
        self.assertIn("stuck/app", self.preview(*MAINTAIN))

        # The drain blocks on what the preview has named.
        self.start(*MAINTAIN)
        show = lambda: self.lab.pooldeck("run", "show", self.last_run()["id"], code=None)
        eventually("the drain names the finalizer", lambda: "held by finalizer example.org/keep" in " ".join(show().split()), 120, 3)
        self.k("patch", "pod", "-n", "stuck", "app", "--type=merge", "-p", '{"metadata":{"finalizers":null}}')
        self.assertEqual(eventually("the run ends", lambda: self.last_run()["outcome"], 300, 3), "succeeded")


if __name__ == "__main__":
    unittest.main(verbosity=2)
