#!/usr/bin/env python3
"""A server changes pools: a quota stops its drain while a replica still runs, and data that stays on it is named."""

import unittest

from harness.drains import DATA, DrainScenario, is_ready
from harness.lab import eventually
from harness.manifests import CLAIMED, bare_pod, claim, deployment, in_namespace, local, manifest, quota, requests

BATCH_CONTROL_PLANE, KEPT, MOVED = "s02", "s03", "s04"
MOVE = ("server", "move", MOVED, "--to", "batch")
GROW = ("pool", "resize", "web", "--cores=4")
DIRECTORY = "/srv/orders"


class Moves(DrainScenario):
    servers = 4

    def add_quota(self):
        """Adds a quota that rejects pods without limits."""
        self.apply(*in_namespace("shop", quota({"limits.cpu": "4", "limits.memory": "4Gi"})))
        eventually("the quota is enforced", lambda: self.get("quota", "-n", "shop")[0]["status"].get("used"), 30)

    def set_gate(self, state: str):
        self.apply(manifest("v1", "ConfigMap", "gate", data={"state": state}))

    def replicas(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.get("pods", "-n", "shop") if is_ready(pod)}

    def test_1_create(self):
        batch = ("pool", "create", "batch", "--control-plane-server", BATCH_CONTROL_PLANE, "--schedule-on-control-planes")
        self.create("--control-plane-server", "s01", "--server", KEPT, MOVED)
        self.lab.pooldeck(*batch, "--yes", "--wait")
        self.lab.pooldeck("fleet", "set", "--reserve-spares", 0)

    def test_2_preview_names_a_quota(self):
        self.deploy("shop", MOVED, deployment(2, container=requests("20m")), pods=2)
        self.await_prediction(MOVE, "shop", "reschedules")

        self.add_quota()
        self.assertEqual(self.await_prediction(MOVE, "shop", "rejected")["verdict"], "fails")
        self.assertIn("team-share", self.preview(*MOVE))
        self.assert_needs_confirmation(*MOVE)
        self.k("delete", "quota", "team-share", "-n", "shop")

    def test_3_later_quota_leaves_a_replica_and_the_server(self):
        # The gate holds the run between its confirmation and its drain.
        self.set_gate("closed")
        self.lab.pooldeck("pool", "set", "web", "--gate", "cm/gate -n default --for jsonpath={.data.state}=open", "--yes")
        self.await_prediction(MOVE, "shop", "reschedules")
        before = self.replicas()
        self.start(*MOVE)
        self.add_quota()
        self.assertEqual(self.replicas(), before)
        self.set_gate("open")

        text = self.await_stop(MOVED)
        self.assertIn("team-share", text)
        self.assertIn(f"{MOVED} force", text)
        self.assertEqual(len(self.replicas() & before), 1)

    def test_4_operator_continues_despite_the_quota(self):
        self.assertEqual(self.force(MOVED)["outcome"], "degraded")
        self.assertEqual(self.replicas(), set())

        # A degraded pool does not give its server away, so the move ends with the command for its second half.
        self.assertIn(f"pool resize batch --add {MOVED}", self.lab.pooldeck("run", "show", self.last_run()["id"], code=None))
        self.lab.pooldeck("pool", "resize", "batch", "--add", MOVED, "--yes", "--wait")

    def test_5_destroy_says_which_data_stays(self):
        self.admin = BATCH_CONTROL_PLANE
        self.lab.sh(MOVED, f"mkdir -p {DIRECTORY}")
        self.deploy("database", MOVED, *claim("orders", local(MOVED, DIRECTORY)), bare_pod(volume=CLAIMED))
        self.deploy("cache", MOVED, bare_pod(volume={"emptyDir": {}}))
        for namespace in ("database", "cache"):
            self.write_data(namespace, "app")

        request = ("pool", "destroy", "batch")
        text = self.preview(*request)
        for expected in (f"stays on {MOVED}", DIRECTORY, "emptyDir", f"server release {MOVED}"):
            self.assertIn(expected, text)

        self.lab.pooldeck(*request, "--yes", "--confirm", "batch", "--wait")
        self.assertEqual(self.lab.sh(MOVED, "find /srv /var/lib -type f -name orders"), f"{DIRECTORY}/orders")
        self.assertEqual(self.lab.sh(MOVED, f"cat {DIRECTORY}/orders"), DATA)

    def test_6_next_pool_is_told_and_selects_the_server_only_after_its_release(self):
        text = self.preview("pool", "resize", "web", "--add", BATCH_CONTROL_PLANE, MOVED)
        self.assertIn(f"{MOVED} still has data of the destroyed pool batch", text)
        self.assertIn(DIRECTORY, text)

        # That size needs both spares.
        self.assertIn(f"server release {MOVED}", " ".join(self.lab.pooldeck(*GROW, "--plan-only", code=1).split()))
        self.lab.pooldeck("server", "release", MOVED, "--yes")
        self.assertIn(MOVED, [change["server"] for change in self.lab.json(*GROW, "--plan-only")["incoming"]])


if __name__ == "__main__":
    unittest.main(verbosity=2)
