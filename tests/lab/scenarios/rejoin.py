#!/usr/bin/env python3
"""Control planes that lost their etcd data, were reinstalled or got another address join their pool again, without a spare."""

import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES, eventually

NET = IMAGES.rpartition(".")[0]
PLANES, WORKER = ("s01", "s02", "s05"), "s03"


class Rejoin(HealthScenario):
    servers, named_servers = 3, ("s05",)

    def repair(self, server: str) -> str:
        """Repairs a server as soon as that can be planned, and returns the preview."""
        preview = eventually("the repair can be planned", lambda: self.lab.pooldeck("server", "repair", server, "--plan-only"), 180, 3)
        self.assertIn("--confirm web", self.lab.pooldeck("server", "repair", server, "--yes", code=None))
        self.go("server", "repair", server)
        self.await_healthy(120)
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(self.lab.members("web"), True))
        return preview

    def test_1_create(self):
        planes = (word for name in PLANES for word in ("--control-plane-server", name))
        self.create(*planes, "--server", WORKER, "--vip", f"{NET}.241")

    def test_2_etcd_data_directory_is_lost(self):
        """github.com/etcd-io/etcd/issues/5422"""
        fault = "systemctl stop kubelet; pkill -KILL -x etcd; sleep 2; rm -r /var/lib/etcd/member; systemctl start kubelet"
        self.replay("s05", fault, "has lost its data")

    def test_3_reinstalled_control_plane(self):
        self.k("label", "node", "s05", "set-by=hand")
        self.lab.ctl("reset", "s05", "--new")
        self.lab.ctl("inventory", self.lab.work / "trusted")
        self.assertIn("server repair s05", self.await_cause("s05", "machine ID")["hint"])
        self.assertIn("has the machine ID", self.repair("s05"))
        self.assertIn("s05", self.k("get", "nodes", "-l", "set-by=hand"))

    def test_4_control_plane_with_another_address(self):
        old, new = self.address("s02"), f"{NET}.202"
        self.lab.sh("s02", f"sed -i 's|={old}/|={new}/|' /etc/systemd/network/10-rack.network")
        self.lab.sh("s02", f"ip address del {old}/24 dev host0; systemctl restart systemd-networkd")
        for file in (self.lab.inventory / "hosts.yaml", self.lab.dir / "known_hosts"):
            file.write_text(file.read_text().replace(old, new))
        self.await_cause("s02", f"no longer has its node address {old}")
        self.assertIn(f"gets the address {new}", self.repair("s02"))
        self.assertIn(new, self.lab.sh("s01", "cat /etc/haproxy/pooldeck.cfg"))
        self.lab.sh("s02", "test -s /var/lib/pooldeck/replaced/run-*/var/lib/etcd/member/snap/db")


if __name__ == "__main__":
    unittest.main(verbosity=2)
