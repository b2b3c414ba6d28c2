#!/usr/bin/env python3
"""Power control without a cluster: s01 through ipmi_sim, and s02 through sushy-emulator."""

import json
import re
import unittest

from harness.lab import Scenario, eventually
from harness.webhook import WebhookSink

SERVERS = ("s01", "s02")


class Power(Scenario):
    servers = 2

    def power(self, server, action, code=0):
        return self.lab.json("server", "power", server, action, "--confirm", server, code=code)

    def boot_id(self, server):
        return self.lab.sh(server, "cat /proc/sys/kernel/random/boot_id")

    def settings(self, server):
        return (self.lab.dir / f"bmc/{server}.yaml").read_text()

    def configure(self, server, text):
        (self.lab.inventory / f"host_vars/{server}/bmc.yaml").write_text(text)

    def await_bmc(self, server, verified):
        eventually(
            f"the BMC of {server} has verified={verified}",
            lambda: (bmc := self.lab.json("server", "show", server)["bmc"])["checked_at"] and bmc["verified"] == verified,
            40,
        )

    def assert_refused(self, server, settings, reason):
        """With these settings, `off` fails and raises an alert, and every server keeps running."""
        boots = [self.boot_id(name) for name in SERVERS]
        self.configure(server, settings)
        self.await_bmc(server, False)
        self.assertIn(reason, str(self.power(server, "off", code=1)))
        self.assertIn(f"{server}/bmc", self.lab.pooldeck("alert", "list", code=None))
        self.assertEqual([self.boot_id(name) for name in SERVERS], boots)
        self.configure(server, self.settings(server))
        self.await_bmc(server, True)

    def test_1_bmcs_are_verified_unprompted(self):
        self.lab.ctl("bmc")
        for server in SERVERS:
            self.await_bmc(server, True)

    def test_2_off_on_and_cycle(self):
        for server in SERVERS:
            self.assertEqual(self.power(server, "off")["bmc"]["power"], "off")
            self.assertRegex(self.lab.ctl("list"), rf"{server} .* off")
            self.assertEqual(self.power(server, "on")["bmc"]["power"], "on")
            boot = eventually("it boots", lambda: self.boot_id(server))
            self.power(server, "cycle")
            eventually("SSH works", lambda: self.lab.pooldeck("server", "check", server), 60)
            self.assertNotEqual(self.boot_id(server), boot)

    def test_3_wrong_password(self):
        (self.lab.dir / "bmc/wrong").write_text("wrong-password")
        for server, reason in zip(SERVERS, ("Unable to establish", "401")):
            self.assert_refused(server, self.settings(server).replace("bmc/password", "bmc/wrong"), reason)

    def test_4_swapped_bmcs(self):
        for server, other in (SERVERS, SERVERS[::-1]):
            self.assert_refused(server, self.settings(other), f"belongs to {other}")

    def test_5_untrusted_certificate_needs_an_opt_out(self):
        def without_ca(insecure):
            return re.sub("ca_file: [^,]*", f"insecure: {insecure}", self.settings("s02"))

        self.assert_refused("s02", without_ca(False), "certificate")
        for insecure in (False, True):
            self.configure("s02", without_ca(insecure))
            self.await_bmc("s02", insecure)

    def test_6_unreachable_bmc_is_notified(self):
        sink = WebhookSink(self.lab)
        settings = {"hold_seconds": 0, "receivers": {"hook": {"webhook": {"url": sink.url}}}}
        (self.lab.state / "notifications.yaml").write_text(json.dumps(settings))

        def received():
            return [(it["body"]["status"], alert["id"]) for it in sink.requests() for alert in it["body"]["alerts"]]

        for server in SERVERS:
            for command, code, status in (("bmc-down", 1, "firing"), ("bmc-up", 0, "resolved")):
                self.lab.ctl(command, server)
                for _ in range(2):  # a single failure raises no alert
                    self.power(server, "status", code=code)
                eventually(f"{server}/bmc is {status}", lambda: (status, f"{server}/bmc") in received(), 30)

    def test_7_ipmi_is_verified_by_serial_number(self):
        self.assert_refused("s02", self.settings("s01").replace("{", "{ignore_uuid: true, "), "belongs to s01")

    def test_8_health_warning_fires_and_clears(self):
        for health, is_firing in (("Critical", True), ("OK", False)):
            (self.lab.dir / "bmc/s02.health").write_text(health)
            self.assertEqual(self.power("s02", "status")["bmc"]["health"]["severity"], health.lower())
            self.assertRegex(self.lab.pooldeck("server", "show", "s02"), rf"BMC health:? +{health.lower()}")
            self.assertEqual("s02/bmc-health" in self.lab.pooldeck("alert", "list", code=None), is_firing)

    def test_9_password_is_not_stored_or_logged(self):
        password = (self.lab.dir / "bmc/password").read_bytes().strip()
        for file in self.lab.state.iterdir():
            self.assertFalse(file.is_file() and password in file.read_bytes(), file)


if __name__ == "__main__":
    unittest.main(verbosity=2)
