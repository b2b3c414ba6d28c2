#!/usr/bin/env python3
"""No request fails for a workload that has a check mark and stops gracefully, in a rolling reboot and a shrink of a pool that runs real software."""

import unittest

from harness.database import WORKERS
from harness.drains import removal
from harness.lab import eventually
from harness.services import NEEDS, ServicesScenario

# From the worst to the best.
VERDICTS = ("fails", "warning", "unknown", "likely", "ok")
# Only the operator knows what becomes of the database, so it has no expected verdict.
EXPECTED = {name: "ok" for name in NEEDS if name != "postgresql"} | {"recreated": "warning"}

# The webhook of cert-manager has no preStop hook, and closes its port on SIGTERM. As in its own rolling
# updates, a request fails if it arrives before kube-proxy has dropped the old pod.
FAILURES_PER_EVICTION = {"cert-manager": 1}


class Availability(ServicesScenario):
    def verdicts(self, *request) -> dict[str, str]:
        """Returns the worst verdict among the workloads that each client needs."""
        rows = {row["name"]: row["verdict"] for row in self.lab.json(*request, "--plan-only")["workloads"]}
        return {client: min((rows[name] for name in needed), key=VERDICTS.index) for client, needed in NEEDS.items()}

    def assert_available(self, change: str, drains: int, *request):
        """Makes a change under load, and compares its preview with what the clients saw."""
        self.preview(*request)
        verdicts, generations = self.verdicts(*request), self.generations()

        with self.under_load(change, verdicts) as figures:
            self.start(*request)
            self.assert_succeeds()
            self.assertEqual(self.released_pods(), [])

        self.assertEqual(self.generations(), generations)
        failures = {name: found.failures for name, found in figures.items() if found.failures}
        for name, count in failures.items():
            if verdicts[name] == "ok":
                self.assertLessEqual(count, drains * FAILURES_PER_EVICTION.get(name, 0), f"requests of {name} failed despite a ✓")

        # Neither a preview without check marks nor clients that miss an outage may pass.
        self.assertEqual({name: verdicts[name] for name in EXPECTED}, EXPECTED)
        self.assertIn("recreated", failures)

    def test_1_create(self):
        self.create_pool()

    def test_2_services_run(self):
        self.deploy_services()

    def test_3_rolling_reboot(self):
        boot_ids = self.boot_ids()
        self.assert_available("reboot", len(WORKERS), "pool", "reboot", "web", *(f"--server={name}" for name in WORKERS))
        self.assertEqual(self.rebooted(boot_ids), set(WORKERS))

    def test_4_shrink(self):
        server = self.gather_on_primary()
        sees_the_taints_go = lambda: self.predictions(*removal(server))["routed"]["result"] != "unschedulable"
        eventually("the captain sees that the other workers accept pods", sees_the_taints_go, 60, 2)

        self.assert_available("shrink", 1, *removal(server))
        self.assertNotIn(server, self.lab.nodes(self.admin))


if __name__ == "__main__":
    unittest.main(verbosity=2)
