#!/usr/bin/env python3
"""sudo with a password: a wrong one fails once, and the right one manages a pool without being recorded."""

import unittest

from harness.lab import Scenario, eventually

# The quotes and the `$` would break a password that passed through a shell.
PASSWORD, WRONG_PASSWORD = "right-c4nary 'a' \"b\" $HOME", "wrong-c4nary"
CANARY = "c4nary"


class SudoPassword(Scenario):
    servers, named_servers = 0, ("s02", "s05")
    # s05 logs in as `ops`.
    server, worker = "s05", "s02"

    def set_variables(self, text: str):
        variables = self.lab.inventory / "host_vars"
        variables.mkdir(exist_ok=True)
        (variables / f"{self.server}.yaml").write_text(text)

    def check(self, *names: str) -> dict:
        """Probes the named servers, or all, and returns the result of `server`."""
        servers = self.lab.json("server", "check", *names, code=None)["servers"]
        return next(item for item in servers if item["name"] == self.server)

    def failures(self) -> int:
        """Counts wrong passwords and unanswered prompts. pam_faillock counts both."""
        lines = self.lab.sh(self.server, "journalctl --quiet --identifier sudo").splitlines()
        return sum("authentication failure" in line or "conversation failed" in line for line in lines)

    def assert_not_in_journal(self):
        self.assertNotIn(CANARY, self.lab.sh(self.server, "journalctl --quiet --output export | tr -cd '[:print:]\\n'"))

    def test_1_wrong_password_fails_once(self):
        self.lab.ctl("exec", self.server, "chpasswd", stdin=f"ops:{PASSWORD}\n")
        self.lab.ctl("no-sudo", self.server)
        self.set_variables(f"ansible_become_password: {WRONG_PASSWORD}\n")
        eventually("the password is rejected", lambda: "sudo rejected the password" in str(self.check()))
        for _ in range(10):
            self.assertEqual(self.check()["connect_error"]["kind"], "sudo-refused")
        self.lab.pooldeck("doctor", code=None)
        self.stop_captain()
        self.assertEqual(self.check()["connect_error"]["kind"], "sudo-refused")
        self.lab.pooldeck("pool", "create", "web", "--server", self.server, "--yes", code=1)
        self.assertEqual(self.failures(), 1)

    def test_2_named_check_tries_once_more(self):
        self.assertEqual(self.check(self.server)["connect_error"]["kind"], "sudo-refused")
        self.check()
        self.assertEqual(self.failures(), 2)

    def test_3_corrected_password_is_used(self):
        file = self.lab.work / "sudo-password"
        file.write_text(PASSWORD + "\n")
        self.set_variables(f"pooldeck_become_password_file: {file}\n")
        eventually("the server is spare", lambda: self.check()["availability"] == "spare")
        self.assertEqual(self.failures(), 2)

    def test_4_create(self):
        servers = ("--control-plane-server", self.server, "--server", self.worker)
        self.lab.pooldeck("pool", "create", "web", *servers, "--yes", "--wait")
        self.assertEqual(self.lab.control_planes(), {"web": self.server})
        # The CLI connects by itself for this.
        self.assertIn("token: ", self.lab.kubeconfig("web"))
        self.assert_not_in_journal()

    def test_5_reboot(self):
        reboot = ("pool", "reboot", "web", "--server", self.server)
        eventually("a reboot can be planned", lambda: self.lab.pooldeck(*reboot, "--plan-only"))
        self.lab.pooldeck(*reboot, "--confirm", "web", "--wait")
        ready = {self.server: True, self.worker: True}
        eventually("every node is Ready", lambda: self.lab.nodes(self.server) == ready, 180)

    def test_6_destroy(self):
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--wait")
        self.assertEqual(self.lab.leftovers(self.server), [])

    def test_7_password_is_recorded_nowhere(self):
        # The store, its backups and the captain's log.
        for file in filter(lambda path: path.is_file(), self.lab.state.rglob("*")):
            self.assertFalse(CANARY.encode() in file.read_bytes(), file)
        for run in self.lab.json("run", "list")["runs"]:
            self.assertNotIn(CANARY, self.lab.pooldeck("run", "logs", run["id"]))
        self.assert_not_in_journal()


if __name__ == "__main__":
    unittest.main(verbosity=2)
