#!/usr/bin/env python3
"""pooldeck must not change an unmanaged cluster, a host with a foreign workload or a disabled host."""

import unittest

from harness.lab import Scenario, eventually

FOREIGN = ("f01", "f02", "f03")


class ForeignHosts(Scenario):
    servers, foreign = 3, True

    def fingerprint(self, server: str) -> str:
        """Returns the modified files, running services and routes of a server."""
        return self.lab.sh(
            server,
            """
            find /etc /opt /usr/local /var/lib/pooldeck -xdev -type f -newer /root/before 2>/dev/null | sort
            systemctl list-units --state=running --plain --no-legend --type=service | awk '{print $1}' | grep -v -e '^user@' -e '^pooldeck-' | sort
            ip route | sort; cat /etc/hosts /etc/motd; ls -A /var/lib/pooldeck 2>/dev/null || true""",
        )

    def test_01_never_selected(self):
        for server in FOREIGN:
            self.lab.sh(server, "touch /root/before")
        type(self).before = {server: self.fingerprint(server) for server in FOREIGN}

        def known():
            servers = {item["name"]: item for item in self.lab.json("server", "list")["servers"]}
            return all(item["capacity"] for name, item in servers.items() if name != "f03") and servers

        servers = eventually("the servers are probed", known)
        self.assertNotEqual(servers["f01"]["availability"], "spare")
        self.assertNotEqual(servers["f02"]["availability"], "spare")
        self.lab.pooldeck("pool", "create", "web", "--cores", 99, "--yes", "--wait", code=1)
        preview = self.lab.json("pool", "create", "web", "--cores", 3, "--plan-only")
        self.assertEqual(
            {item["server"] for item in preview["incoming"]}, {"s01", "s02", "s03"}, "only spare servers are selected"
        )

    def test_02_rejected_when_named(self):
        for server in FOREIGN:
            output = self.lab.pooldeck("pool", "create", "web", "--server", server, "--yes", "--wait", code=1)
            self.assertIn(server, output)

    def test_03_never_cleaned(self):
        for server in FOREIGN:
            output = self.lab.pooldeck("server", "clean", server, "--yes", "--confirm", server, "--wait", code=1)
            self.assertIn(server, output)

    def test_04_unchanged(self):
        for server in FOREIGN:
            self.assertEqual(self.fingerprint(server), self.before[server])
        self.assertEqual(self.lab.claims(), {})
        self.assertEqual(self.lab.nodes("f01"), {"f01": True})
        self.assertIn("canteen", self.lab.ctl("inside", "curl", "-fs", f"http://{self.address('f02')}:8080/"))

    def address(self, server: str) -> str:
        return next(line.split()[1] for line in self.lab.ctl("list").splitlines() if line.startswith(server))


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
