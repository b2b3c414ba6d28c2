#!/usr/bin/env python3
"""The baseline for `availability`: the same pool and clients lose requests when `kubectl drain` empties the workers."""

import unittest

from harness.database import WORKERS
from harness.lab import CheckFailed, eventually
from harness.manifests import in_namespace, pdb
from harness.services import APPLICATIONS, ServicesScenario


class KubectlDrain(ServicesScenario):
    def drain(self, server: str, *options: str):
        self.k("drain", server, "--ignore-daemonsets", "--delete-emptydir-data", *options)

    def assert_applications_lost_requests(self, figures: dict):
        self.assertEqual([name for name in APPLICATIONS if not figures[name].failures], [])

    def test_1_create(self):
        self.create_pool()

    def test_2_services_run(self):
        self.deploy_services()

    def test_3_budget_blocks_the_drain_until_it_is_deleted(self):
        self.apply(*in_namespace("guarded", pdb(minAvailable=1)))
        (server,) = self.ready_nodes("guarded")
        with self.assertRaisesRegex(CheckFailed, "would violate the pod's disruption budget"):
            self.drain(server, "--dry-run=server", "--pod-selector=app=app", "--timeout=15s")

        # `--disable-eviction` would also override the database's budgets.
        self.k("delete", "pdb", "-n", "guarded", "app")

    def test_4_rolling_reboot(self):
        def is_back(server: str) -> bool:
            reported = self.k("get", "node", server, "-o", "jsonpath={.status.nodeInfo.bootID}")
            return reported != boot_ids[server] and self.lab.nodes(self.admin)[server]

        boot_ids = self.boot_ids()
        with self.under_load("reboot") as figures:
            for server in WORKERS:
                self.drain(server)
                self.lab.ctl("reboot", server)
                eventually(f"{server} is Ready again", lambda: is_back(server), 300, 2)
                self.k("uncordon", server)
                # Like pooldeck's gate, a careful operator waits before the next server.
                self.await_workloads()
        self.assert_applications_lost_requests(figures)

    def test_5_drain_for_a_shrink(self):
        server = self.gather_on_primary()
        with self.under_load("shrink") as figures:
            self.drain(server)
        self.assert_applications_lost_requests(figures)


if __name__ == "__main__":
    unittest.main(verbosity=2)
