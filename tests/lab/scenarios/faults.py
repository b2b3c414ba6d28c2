#!/usr/bin/env python3
"""Invalid input and host faults produce actionable errors and leave no unreported partial state."""

import concurrent.futures
import os
import re
import shutil
import subprocess
import unittest

from harness.lab import Scenario, eventually, run

# Holds the dpkg lock, as unattended-upgrades does.
HOLD_APT = "import fcntl, time; held = open('/var/lib/dpkg/lock-frontend', 'w'); fcntl.lockf(held, fcntl.LOCK_EX); time.sleep(600)"
# Inventory typos as (original, replacement, expected error).
TYPOS = {
    "unclosed": ("pooldeck_use: true", "pooldeck_use: [true", "invalid YAML"),
    "misspelt": ("pooldeck_use: true", "pooldeck_uze: true", "did you mean `pooldeck_use`"),
    "twice": ("        s02:\n", "        s01:\n", "duplicate"),
    "quantity": (
        "        s02:\n",
        "        s02:\n          pooldeck_expect_memory: 4 Gigs\n",
        "unknown unit in `4 Gigs`",
    ),
}


class Faults(Scenario):
    names = tuple(f"s0{number}" for number in range(1, 7))

    expected_runs = 0

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        # Give up on a powered-off server after one minute.
        cls.lab.env["POOLDECK_UNREACHABLE_TIMEOUT"] = "60"

    def assert_rejected(self, *args, expected, code=1, **paths) -> str:
        """Checks that a command fails with a hint and all `expected` fragments. `tearDown` checks that no run started."""
        output = self.lab.pooldeck(*args, code=code, **paths)
        # Hints repeat --store and --inventory; drop them before comparing.
        short = re.sub(r"pooldeck( --(store|inventory) \S+)+", "pooldeck", output)
        for value in (*expected, "hint:"):
            self.assertIn(value, short)
        return output

    def tearDown(self):
        self.assertEqual(len(self.runs()), self.expected_runs, "an unexpected run started")

    def runs(self, **paths) -> list[dict]:
        return self.lab.json("run", "list", **paths)["runs"]

    def claims(self, off="") -> dict[str, str]:
        """Returns the claims of all servers except `off`."""
        read = lambda server: self.lab.sh(server, "cat /var/lib/pooldeck/claim 2>/dev/null || true")
        return {server: text for server in self.names if server != off and (text := read(server))}

    def server(self, name: str, **paths) -> dict:
        return next(item for item in self.lab.json("server", "list", **paths)["servers"] if item["name"] == name)

    def await_state(self, server: str, value: str, timeout=60, **paths) -> dict:
        def matches():
            found = self.server(server, **paths)
            return found if value in (found["state"], found["availability"]) else None

        return eventually(f"{server} is {value}", matches, timeout)

    def probe(self, *servers: str):
        """Probes now. Otherwise, disks, clocks, sudo and claims are read only every five minutes."""
        self.lab.pooldeck("server", "check", *servers, code=None)

    def drop_connections(self, *servers: str):
        """Closes open SSH connections, as a reinstall would."""
        for server in servers:
            self.lab.sh(server, "pkill -f 'sshd: (root|ops)' || true")

    def plan_id(self, *args) -> str:
        return self.lab.json(*args, "--plan-only")["id"]

    def forget_key(self, server: str):
        address = next(line.split()[1] for line in self.lab.ctl("list").splitlines() if line.startswith(server))
        run("ssh-keygen", "-q", "-R", address, "-f", self.lab.dir / "known_hosts")

    def test_01_unknown_names_are_rejected(self):
        for command in (
            ("server", "show"),
            ("server", "check"),
            ("server", "clean"),
            ("server", "trust"),
            ("pool", "create", "web", "--server"),
        ):
            self.assert_rejected(*command, "s77", expected=['"s77" not found', "pooldeck server list"])
        for command in (
            ("pool", "show"),
            ("pool", "kubeconfig"),
            ("pool", "destroy", "--confirm", "nope"),
            ("pool", "resize", "--cores", "+1"),
        ):
            self.assert_rejected(*command, "nope", expected=['"nope" not found', "pooldeck pool list"])
        self.assert_rejected("server", "forget", "s77", "--yes", expected=["s77", "pooldeck server list"])
        self.assert_rejected("run", "cancel", 99, expected=["99", "pooldeck run list"])
        self.assert_rejected("pool", "create", "web", "--memory", "4Gigs", expected=["`4Gigs`"], code=2)

    def test_02_invalid_inventory_is_reported_with_position(self):
        file = self.lab.inventory / "hosts.yaml"
        good = file.read_text()
        servers = self.lab.json("server", "list")["servers"]
        self.assertEqual(len(servers), 6)
        for old, new, expected in TYPOS.values():
            file.write_text(good.replace(old, new, 1))
            output = self.lab.pooldeck("inventory", "check", code=2)
            self.assertRegex(output, rf"{file}:\d+:\d+: ")
            self.assertIn(expected, output)
            reported = lambda: f"{file}:" in self.lab.pooldeck("alert", "list", code=None)
            eventually("the inventory error is reported", reported, 30)
            known = self.lab.json("server", "list")["servers"]
            self.assertEqual(
                [item["name"] for item in known],
                [item["name"] for item in servers],
                "the last valid inventory stays in use",
            )
            self.assertIn(expected, self.lab.pooldeck("server", "list"))
            self.assert_rejected(
                "pool",
                "create",
                "web",
                "--cores",
                1,
                "--yes",
                expected=["nothing was changed", f"{file}:", expected],
                code=2,
            )
            file.write_text(good)
            eventually("the inventory is reloaded", lambda: not reported(), 30)
        self.await_state("s01", "spare")

    def test_03_new_store_reports_invalid_inventory(self):
        directory, state = self.lab.dir / "broken", self.lab.dir / "new"
        shutil.copytree(self.lab.inventory, directory)
        state.mkdir(mode=0o700)
        (directory / "hosts.yaml").write_text("all: [\n")
        for args in (["server", "list"], ["pool", "create", "web", "--cores", "1", "--yes"]):
            output = self.lab.pooldeck(*args, code=2, inventory=directory, state=state)
            self.assertRegex(output, rf"{directory}/hosts.yaml:\d+:\d+: ")

    def test_04_full_disk_and_clock_skew_make_servers_ineligible(self):
        self.lab.ctl("disk-full", "s06")
        self.lab.ctl("clock", "s05", 3600)
        self.probe("s05", "s06")
        for server, reason in (
            ("s06", "/var/lib has"),
            ("s05", "clock is 3"),
        ):  # the measured skew can be off by a second
            self.assertIn(reason, self.await_state(server, "ineligible")["reason"])
            self.assertIn(reason, self.lab.pooldeck("server", "show", server))
            self.assert_rejected("pool", "create", "web", "--server", server, "--yes", expected=[server, reason])
            self.assertEqual(self.lab.leftovers(server), [])
        preview = self.lab.json("pool", "create", "web", "--cores", 3, "--plan-only")
        self.assertFalse({item["server"] for item in preview["incoming"]} & {"s05", "s06"})
        self.lab.ctl("disk-free", "s06")
        self.lab.ctl("clock", "s05", 0)
        self.probe("s05", "s06")
        for server in ("s05", "s06"):
            self.await_state(server, "spare")

    def test_05_changed_host_key_is_not_retried(self):
        self.lab.ctl("rekey", "s02")
        self.drop_connections("s02")
        self.await_state("s02", "key changed")
        self.assert_rejected(
            "pool",
            "create",
            "web",
            "--server",
            "s02",
            "--yes",
            expected=["s02", "key changed", "pooldeck server trust s02"],
        )
        attempts = lambda: self.lab.sh("s02", "journalctl -u ssh --no-pager | grep -c preauth || true")
        before = attempts()
        for _ in range(3):
            self.assertIn("key changed", self.lab.pooldeck("server", "check", "s02", code=1))
        self.assertEqual(attempts(), before, "no reconnection was attempted")
        self.assert_rejected("server", "trust", "s02", "--yes", expected=["different host key", "known_hosts"])
        self.forget_key("s02")
        self.assert_rejected("server", "trust", "s02", expected=["SHA256:", "s02", "--yes"])
        self.lab.pooldeck("server", "trust", "s02", "--yes")
        self.await_state("s02", "spare")

    def test_06_unknown_host_key_requires_confirmation(self):
        self.forget_key("s02")
        self.drop_connections("s02")
        self.await_state("s02", "key unknown")
        self.assert_rejected(
            "pool",
            "create",
            "web",
            "--server",
            "s02",
            "--yes",
            expected=["s02", "key unknown", "pooldeck server trust s02"],
        )
        self.lab.pooldeck("server", "trust", "s02", "--yes")
        self.await_state("s02", "spare")

    def test_07_sudo_denial_is_reported(self):
        self.lab.ctl("no-sudo", "s05")
        self.probe("s05")
        self.await_state("s05", "sudo denied")
        self.assertIn("password is required", self.lab.pooldeck("server", "show", "s05"))
        self.assert_rejected(
            "pool", "create", "web", "--server", "s05", "--yes", expected=["s05", "sudo denied", "sudoers"]
        )
        self.lab.ctl("sudo", "s05")
        self.lab.pooldeck("server", "check", "s05")
        self.await_state("s05", "spare")
        self.assertEqual(self.claims(), {}, "no server has been claimed yet")

    def test_08_server_lost_after_preview_rejects_plan(self):
        args = ("pool", "create", "web", "--server", "s04")
        plan = self.plan_id(*args)
        self.lab.ctl("off", "s04")
        output = self.lab.pooldeck(*args, "--plan", plan, "--yes", code=1)
        self.assertIn("s04", output)
        self.assertEqual(self.claims(off="s04"), {})
        self.lab.ctl("on", "s04")
        self.await_state("s04", "spare")

    def test_09_concurrent_confirmations_conflict(self):
        # Keep s04 in its prepare step until the next test.
        self.lab.sh("s04", f'setsid python3 -c "{HOLD_APT}" >/dev/null 2>&1 </dev/null &')
        requests = {pool: ("pool", "create", pool, "--server", "s03", "--server", "s04") for pool in ("web", "lab")}
        plans = {pool: self.plan_id(*args) for pool, args in requests.items()}
        env = {**os.environ, **self.lab.env}
        confirm = lambda pool: subprocess.run(
            [str(value) for value in self.lab.command(*requests[pool], "--plan", plans[pool], "--yes")],
            capture_output=True,
            text=True,
            check=False,
            env=env,
        )
        with concurrent.futures.ThreadPoolExecutor() as executor:
            ended = dict(zip(requests, executor.map(confirm, requests)))
        self.assertEqual(sorted(item.returncode for item in ended.values()), [0, 1], ended)
        loser, output = next((pool, item.stderr) for pool, item in ended.items() if item.returncode == 1)
        type(self).expected_runs = 1
        type(self).pool = ({"web", "lab"} - {loser}).pop()
        self.assertRegex(output, r"s0[134]")
        self.assertIn("hint:", output)
        self.assert_rejected(*requests[loser], "--plan", plans[loser], "--yes", expected=["s03", "run 1"])
        self.assert_rejected(
            "pool", "resize", self.pool, "--cores", "+1", "--yes", expected=["run 1 is in progress", "run cancel 1"]
        )

    def test_10_power_off_server_before_join(self):
        eventually("s04 waits for apt", lambda: "apt" in self.lab.pooldeck("run", "logs", 1))
        self.lab.ctl("off", "s04")

    def test_11_second_fleet_respects_claims(self):
        other = {"state": self.lab.dir / "other"}
        other["state"].mkdir(mode=0o700)
        before = self.claims(off="s04")
        self.assertIn("s03", before)
        self.assertIn("claimed by fleet", self.await_state("s03", "foreign", **other)["reason"])
        for args in (
            ("pool", "create", "mine", "--server", "s03", "--yes"),
            ("server", "clean", "s03", "--yes", "--confirm", "s03"),
        ):
            self.assert_rejected(*args, expected=["s03", "claimed by fleet"], **other)
        for spare in set(self.names) - set(before) - {"s04"}:
            self.await_state(spare, "spare", **other)
        preview = self.lab.json("pool", "create", "mine", "--cores", 1, "--plan-only", **other)
        self.assertFalse({item["server"] for item in preview["incoming"]} & (set(before) | {"s04"}))
        output = self.lab.pooldeck("pool", "create", "mine", "--cores", 99, "--yes", code=1, **other)
        self.assertRegex(output, "excluded [^:]*s03[^:]*: foreign: claimed by fleet")
        self.assertEqual(self.claims(off="s04"), before)

    def test_12_run_skips_unreachable_server(self):
        output = self.lab.pooldeck("run", "show", 1, "--wait", code=None, timeout=600)
        outcome = self.runs()[0]["outcome"]
        self.assertEqual(outcome, "partially succeeded", output)
        self.assertIn("s04 was skipped: prepare: ", output)
        plane = next(server for server in ("s01", "s02", "s05") if server in self.claims(off="s04"))
        self.assertEqual(self.lab.nodes(plane), {plane: True, "s03": True})
        self.await_state("s04", "needs cleanup")
        self.assertEqual(self.lab.pending_cleanup("s04"), self.pool)
        for args in (("server", "clean", "s04", "--yes"), ("pool", "create", "more", "--server", "s04", "--yes")):
            self.assert_rejected(*args, expected=["s04"])

    def test_13_returning_server_is_cleaned(self):
        self.lab.ctl("on", "s04")
        self.await_state("s04", "spare", 600)
        self.assertEqual(self.lab.leftovers("s04"), [])
        type(self).expected_runs = 2  # the automatic cleanup run
        self.assertIn("needs no cleanup", self.lab.pooldeck("server", "clean", "s04", "--yes"))

    def test_14_reboot_during_join_awaits_operator(self):
        # Restore the default timeout, so that a slow boot does not count as a loss.
        del self.lab.env["POOLDECK_UNREACHABLE_TIMEOUT"]
        self.stop_captain()
        self.lab.pooldeck("pool", "resize", self.pool, "--add", "s04", "--yes")
        type(self).expected_runs = number = 3
        self.lab.sh("s04", "until [ -e /run/pooldeck/join ]; do sleep 0.02; done")
        self.lab.ctl("off", "s04")
        self.lab.ctl("on", "s04")
        waits = lambda: "s04 is waiting: server was rebooted during run 3" in self.lab.pooldeck("run", "show", number)
        eventually("s04 awaits the operator", waits, 120)
        self.assert_rejected("run", "resume", number, expected=["resume run 3", "s04", "--yes"])
        self.lab.pooldeck("run", "resume", number, "--yes")
        output = self.lab.pooldeck("run", "show", number, "--wait", timeout=600)
        self.assertIn("succeeded", output)
        plane = self.lab.control_planes()[self.pool]
        self.assertEqual(self.lab.nodes(plane), {plane: True, "s03": True, "s04": True})

    def test_15_changed_host_key_blocks_removal(self):
        self.lab.ctl("rekey", "s04")
        self.drop_connections("s04")
        self.await_state("s04", "key changed")
        self.assert_rejected(
            "pool",
            "resize",
            self.pool,
            "--remove",
            "s04",
            "--confirm",
            self.pool,
            "--yes",
            expected=["s04", "key changed", "pooldeck server trust s04"],
        )
        self.forget_key("s04")
        self.lab.pooldeck("server", "trust", "s04", "--yes")
        eventually("s04 can be reached again", lambda: self.server("s04")["state"] == "ready", 60)

    def test_16_dead_member_is_force_removed_and_cleaned_later(self):
        plane = self.lab.control_planes()[self.pool]
        self.lab.ctl("off", "s04")
        # Wait for pooldeck's own view. If it changed after the preview, the plan would be rejected.
        self.await_state("s04", "down", 120)
        output = self.lab.pooldeck(
            "pool", "resize", self.pool, "--remove", "s04", "--confirm", self.pool, "--yes", "--wait"
        )
        type(self).expected_runs = 4
        self.assertIn(
            "pods and local data on s04: it is unreachable and NotReady, so it is force-removed without a drain",
            output,
        )
        self.assertEqual(self.lab.nodes(plane), {plane: True, "s03": True})
        self.await_state("s04", "needs cleanup")
        self.lab.ctl("on", "s04")
        self.await_state("s04", "spare", 600)
        type(self).expected_runs = 5  # the automatic cleanup run
        self.assertEqual(self.lab.leftovers("s04"), [])
        self.assertEqual(self.lab.nodes(plane), {plane: True, "s03": True})

    def test_17_edited_claim_blocks_only_its_server(self):
        epoch = self.lab.claims()["s03"]["epoch"]
        self.lab.sh("s03", "sed -i 's/^epoch=.*/epoch=999999/' /var/lib/pooldeck/claim")
        self.lab.pooldeck("pool", "resize", self.pool, "--add", "s04", "--remove", "s03", "--yes", "--confirm", self.pool, "--no-wait")
        type(self).expected_runs = number = 6
        expected = "a newer captain (epoch 999999) has taken over"
        eventually("s03 waits", lambda: expected in self.lab.pooldeck("run", "show", number), 300)
        plane = self.lab.control_planes()[self.pool]
        self.assertTrue(self.lab.nodes(plane)["s04"])
        self.assertIn("an edited claim", self.lab.pooldeck("run", "show", number))
        self.lab.sh("s03", f"sed -i 's/^epoch=.*/epoch={epoch}/' /var/lib/pooldeck/claim")
        self.lab.pooldeck("run", "resume", number, "--yes")
        self.assertIn("succeeded", self.lab.pooldeck("run", "show", number, "--wait", timeout=600))
        self.assertEqual(self.lab.nodes(plane), {plane: True, "s04": True})
        self.assertEqual(self.lab.leftovers("s03"), [])

    def test_18_foreign_claim_wins_race(self):
        """Two fleets race for a server. The claim on the host decides, and the losing controller keeps running."""
        foreign_claim = "fleet=feedfeedfeedfeed\nepoch=1\nholder=ops2 on jump2\npool=mine\nrole=worker\nrun=1\nserver=s06\nat=2026-11-21T12:40:00Z"
        self.lab.sh(
            "s06",
            "mkdir -p /var/lib/pooldeck && (setsid flock /var/lib/pooldeck/lock sleep 600 >/dev/null 2>&1 </dev/null &)",
        )
        self.lab.pooldeck("pool", "resize", self.pool, "--add", "s06", "--yes")
        type(self).expected_runs = number = 7
        # Write the foreign claim while our claim step waits for the lock.
        waits = "until grep -qs 'another step on this server' /run/pooldeck/*/output; do sleep 0.1; done"
        self.lab.sh("s06", f"{waits}; printf '%s\n' '{foreign_claim}' >/var/lib/pooldeck/claim; pkill sleep")
        output = self.lab.pooldeck("run", "show", number, "--wait", code=1)
        for value in ("s06 was skipped", "claimed by fleet feed, ops2 on jump2, 12:40"):
            self.assertIn(value, output)
        self.assertEqual(self.lab.sh("s06", "cat /var/lib/pooldeck/claim"), foreign_claim)
        self.assertIn("claimed by fleet feed", self.await_state("s06", "foreign")["reason"])
        self.assert_rejected(
            "server", "clean", "s06", "--yes", "--confirm", "s06", expected=["s06", "claimed by fleet feed"]
        )
        self.lab.sh("s06", "rm /var/lib/pooldeck/claim")
        self.probe("s06")
        self.await_state("s06", "spare")


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
