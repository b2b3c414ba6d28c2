#!/usr/bin/env python3
"""The lifecycle on stand-ins for other distributions: Ubuntu 26.04's Rust tools, and a minimal installation."""

import os
import unittest

from harness.lab import Scenario, eventually

RUST, MINIMAL = "s91", "s92"
VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.242"
# The example key in age's README.
RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
# sshd depends on procps, and dpkg on tar and diffutils.
OPTIONAL = "ca-certificates cron e2fsprogs fdisk iputils-ping less logrotate nftables python3 python3-minimal sudo wget"


class StandIns(Scenario):
    servers, named_servers = 0, (RUST, MINIMAL)

    def go(self, *args) -> str:
        return self.lab.pooldeck(*args, "--yes", "--confirm", "web", "--wait")

    def lifecycle(self, control_plane: str, worker: str):
        request = ("pool", "create", "web", "--control-plane-server", control_plane, "--server", worker, "--vip", VIP)
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), interval=3)
        self.go(*request)
        self.go("pool", "backup", "web", "--to", self.lab.work, "--recipient", RECIPIENT)
        self.go("pool", "reboot", "web")
        self.go("pool", "renew-certs", "web")
        eventually("the pool is ready", lambda: self.lab.pooldeck("pool", "show", "web").split()[1] == "ready", interval=2)
        self.go("pool", "destroy", "web")
        self.assertEqual(self.lab.leftovers(RUST) + self.lab.leftovers(MINIMAL), [])
        for run in self.lab.json("run", "list")["runs"]:
            self.assertNotRegex(self.lab.pooldeck("run", "logs", run["id"]), r"(?m): not found$|unexpected argument")

    def test_1_rust_tools_come_first(self):
        self.lab.ctl("install", RUST, "sudo-rs", "rust-coreutils")
        self.lab.sh(RUST, "ln -s -t /usr/local/bin /usr/lib/cargo/bin/coreutils/* /usr/lib/cargo/bin/sudo")
        self.assertIn("sudo-rs", self.lab.ctl("ssh", RUST, "sudo --version 2>&1"))
        self.assertEqual(self.lab.sh(RUST, "realpath $(command -v sync)"), "/usr/bin/coreutils")

    def test_2_preflight_names_missing_programs(self):
        self.lab.offer_packages(MINIMAL, "iproute2", "kmod")
        self.lab.sh(MINIMAL, f"SUDO_FORCE_REMOVE=yes apt-get -qq -y --allow-remove-essential purge {OPTIONAL} iproute2 kmod")
        self.assertIn("missing: ip modprobe ss", self.lab.pooldeck("server", "check", MINIMAL, code=1))
        self.lab.sh(MINIMAL, "apt-get -qq update && apt-get -qq -y --no-install-recommends install iproute2 kmod")
        self.lab.pooldeck("server", "check", MINIMAL)

    def test_3_minimal_control_plane_and_rust_worker(self):
        self.lifecycle(MINIMAL, RUST)

    def test_4_rust_control_plane_and_minimal_worker(self):
        self.lifecycle(RUST, MINIMAL)


if __name__ == "__main__":
    unittest.main(verbosity=2)
