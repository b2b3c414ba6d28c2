#!/usr/bin/env python3
"""A worker whose software RAID loses a member, in its own kernel."""

import unittest

from harness.lab import eventually
from harness.vm import VM, VmScenario

SPARE = "s02"
CREATE_ARRAY = """
set -e
apt-get -qq update
DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends -o Dpkg::Options::=--no-triggers install mdadm
for index in 0 1; do truncate -s 32M /var/tmp/disk$index; losetup /dev/loop$index /var/tmp/disk$index; done
mdadm --create /dev/md0 --run --assume-clean --level 1 --raid-devices 2 /dev/loop0 /dev/loop1
"""


class VmRaid(VmScenario):
    servers = 2

    def alert(self) -> str:
        alerts = self.lab.json("alert", "list", code=None)["alerts"]
        return "".join(it["message"] for it in alerts if it["id"] == f"{VM}/hardware")

    def test_1_healthy_array_raises_no_alert(self):
        self.lab.offer_packages(VM, "mdadm")
        self.lab.sh(VM, f"modprobe -a loop raid1; {CREATE_ARRAY}")
        self.create()
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", "10s", "--yes")
        self.assertEqual(self.alert(), "")

    def test_2_failed_member_raises_an_alert_and_a_proposal(self):
        self.lab.sh(VM, "mdadm /dev/md0 --fail /dev/loop1")
        self.assertIn("md0", eventually("the alert fires", self.alert, 400, 5))
        eventually("auto-heal proposes", lambda: f"replace it with {SPARE}" in self.lab.pooldeck("pool", "show", "web", code=None), 180, 5)
        self.assertEqual(self.lab.members("web"), {"s01", VM})

    def test_3_rebuilt_array_clears_the_alert(self):
        self.lab.sh(VM, "mdadm /dev/md0 --remove /dev/loop1 --add /dev/loop1")

        def is_cleared() -> bool:
            # The previous test has covered the periodic probe, which takes up to five minutes.
            self.lab.pooldeck("server", "check", VM, code=None)
            return not self.alert()

        eventually("the alert clears", is_cleared, 400, 5)


if __name__ == "__main__":
    unittest.main(verbosity=2)
