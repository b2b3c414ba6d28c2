#!/usr/bin/env python3
"""Drains that would do harm: a hostPath database, a Job without retries, and stand-ins for Longhorn's replicas and gate."""

import unittest

from harness.drains import DATA, DrainScenario, removal
from harness.lab import eventually
from harness.manifests import CLAIMED, bare_pod, claim, controller, deployment, host_path, job, manifest, pdb, requests

# Each has one core. They differ in memory.
LARGE, SMALL = "s03", "s04"
SHRINK = ("pool", "resize", "web", "--cores=-1")
DIRECTORY, REPLICA = "/mnt/database", "/var/lib/longhorn/replicas/pvc-1-0a1b2c3d"
GATE = "volumes.longhorn.io -n default --for jsonpath={.status.robustness}=healthy"


class Drains(DrainScenario):
    servers, named_servers = 1, (LARGE, SMALL)

    def selected(self) -> list[str]:
        """Returns the servers that a shrink by size would remove."""
        return [change["server"] for change in self.lab.json(*SHRINK, "--plan-only")["outgoing"]]

    def set_robustness(self, robustness: str):
        self.apply(manifest("longhorn.io/v1", "Volume", "pvc-1", status={"robustness": robustness}))

    def await_replicas(self, server: str, expected: bool):
        # A preview has the server probed.
        has_replicas = lambda: "Longhorn replicas" in str(self.lab.json(*removal(server), "--plan-only")["lost"])
        eventually(f"the preview knows the replicas of {server}", lambda: has_replicas() == expected, 60, 2)

    def test_1_create(self):
        self.create("--control-plane-server", "s01", "--server", LARGE, SMALL)

    def test_2_shrink_avoids_a_server_with_replicas(self):
        (holder,) = eventually("a shrink selects a worker", self.selected, 30, 2)
        self.lab.sh(holder, f"mkdir -p {REPLICA} && echo {DATA} >{REPLICA}/volume-head-000.img")
        self.await_replicas(holder, True)
        self.assertIn("evacuate it first", self.preview(*removal(holder)))
        self.assert_needs_confirmation(*removal(holder))
        self.assertEqual(set(self.selected()), {LARGE, SMALL} - {holder})

        self.lab.sh(holder, f"rm -r {REPLICA}")
        self.await_replicas(holder, False)

    def test_3_gate_that_closes_during_the_drain_keeps_the_server(self):
        self.define("longhorn.io", "Volume")
        self.set_robustness("healthy")
        self.deploy("storage", SMALL, deployment(), pdb(maxUnavailable=0))
        self.lab.pooldeck("pool", "set", "web", "--gate", GATE, "--gate-timeout", "30s", "--yes")
        self.await_prediction(removal(SMALL), "storage", "blocked")
        kubelet = self.lab.sh(SMALL, "pgrep -x kubelet")

        # Like Longhorn, the test releases its PDB after the cordon, and the volume loses a replica.
        self.start(*removal(SMALL))
        eventually("the node is cordoned", self.cordoned, interval=1)
        self.set_robustness("degraded")
        self.k("delete", "pdb", "app", "-n", "storage")

        self.assertIn("degraded", self.await_stop(SMALL))
        self.assertEqual(self.ready_nodes("storage"), [LARGE])
        self.lab.pooldeck("run", "cancel", self.last_run()["id"], "--yes")
        self.assertEqual(eventually("the run ends", lambda: self.last_run()["outcome"], interval=2), "cancelled")
        self.assertEqual(self.lab.sh(SMALL, "pgrep -x kubelet"), kubelet)

        self.lab.pooldeck("pool", "set", "web", "--gate", "", "--gate-timeout", "15m", "--yes")

    def test_4_reboot_asks_before_a_database_leaves_its_data(self):
        request = ("pool", "reboot", "web", "--server", SMALL)
        self.deploy("database", SMALL, *claim("orders", host_path(DIRECTORY)), controller("StatefulSet", volume=CLAIMED))
        self.write_data("database", "app-0")

        row = self.await_prediction(request, "database", "leaves-data")
        self.assertEqual((row["verdict"], row["results"]), ("fails", ["leaves-data"]))
        self.assertNotIn("server returns", self.preview(*request))
        self.assert_needs_confirmation(*request)

        self.start(*request)
        self.assert_succeeds()
        self.assertEqual(eventually("the database runs", lambda: self.ready_nodes("database")), [LARGE])
        self.assertFalse(self.has_data("database", "app-0"))
        self.assertEqual(self.lab.sh(SMALL, f"cat {DIRECTORY}/orders"), DATA)

        self.k("delete", "-n", "database", "statefulset/app", "pvc/app", "pv/orders")

    def test_5_preview_says_that_a_job_fails(self):
        self.deploy("shop", LARGE, deployment(3, container=requests("50m")), pods=3)
        self.deploy("training", SMALL, job(backoffLimit=0))

        self.assertEqual(self.await_prediction(removal(SMALL), "training", "job-fails")["verdict"], "fails")
        self.assertIn("--wait-for", self.preview(*removal(SMALL)))
        self.assert_needs_confirmation(*removal(SMALL))
        eventually("a shrink avoids the Job", lambda: self.selected() == [LARGE], 30, 2)

    def test_6_shrink_by_size_spares_the_job_and_a_notebook(self):
        self.deploy("notebook", SMALL, bare_pod(restartPolicy="OnFailure", volume={"emptyDir": {}}))
        self.write_data("notebook", "app")
        self.await_prediction(SHRINK, "shop", "reschedules")

        self.start(*SHRINK)
        self.assert_succeeds()
        self.assertEqual(self.lab.members("web"), {"s01", SMALL})
        self.assertEqual(self.ready_nodes("shop"), [SMALL] * 3)
        self.assertEqual(self.ready_nodes("training"), [SMALL])
        self.assertTrue(self.has_data("notebook", "app"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
