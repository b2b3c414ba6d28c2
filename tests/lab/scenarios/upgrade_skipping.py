#!/usr/bin/env python3
"""A pool is upgraded while one worker is off. That worker catches up when the command is repeated."""

import unittest

from harness.lab import eventually
from harness.upgrades import PreviousRelease

ALERT = "web/skipped-members"


class UpgradeSkipping(PreviousRelease):
    named_servers = ("s21", "s24", "s25")

    def alerts(self) -> set[str]:
        return {alert["id"] for alert in self.lab.json("alert", "list", code=None)["alerts"]}

    def test_1_create(self):
        self.configure()
        self.pool("create", "--control-plane-server", "s21", "--server", "s24", "s25")
        # The captain exits a minute after its last client, unless a pool needs it.
        self.lab.pooldeck("pool", "set", "web", "--renew-certs", "auto")

    def test_2_upgrade_skips_the_dead_worker(self):
        self.lab.ctl("off", "s25")
        eventually("it is down", lambda: "s25/down" in self.alerts(), 180, 3)
        self.assertIn("Skips s25", self.pool("upgrade", "--version", self.new))
        self.assertEqual(self.values("nodes s21 s24", "..kubeletVersion"), {self.new})
        images = self.values("pods -n kube-system -l k8s-app=kube-proxy --field-selector spec.nodeName=s24", "..spec.containers[*].image")
        self.assertEqual({image.split(":")[-1] for image in images}, {self.new})
        self.assertIn(ALERT, self.alerts())

    def test_3_worker_catches_up(self):
        self.lab.ctl("on", "s25")
        self.kubectl("wait --for=condition=Ready node/s25 --timeout=180s")
        self.assertIn(ALERT, self.alerts())
        self.pool("upgrade", "--version", self.new)
        self.assert_upgraded()
        eventually("the alert ends", lambda: ALERT not in self.alerts(), 60, 3)


if __name__ == "__main__":
    unittest.main(verbosity=2)
