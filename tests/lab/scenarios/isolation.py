#!/usr/bin/env python3
"""The lab itself: parallel power commands, and a full disk on one server. Needs no cluster."""

import pathlib
import shutil
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness.lab import Scenario, eventually, run
from harness.observe import processes

SERVERS = ("s01", "s02", "s06")  # s06 has a second NIC
GIB = 1 << 30


class Isolation(Scenario):
    servers, named_servers = 0, SERVERS

    def in_parallel(self, *commands: tuple[str, str]):
        with ThreadPoolExecutor(len(commands)) as pool:
            list(pool.map(lambda command: self.lab.ctl(*command, timeout=100), commands))

    def instances(self, server: str) -> int:
        """Returns how many systemd-nspawn processes run the server."""
        root = str(self.lab.dir.resolve() / "servers" / server / "root")
        return sum(args[0] == "systemd-nspawn" and root in args for args in processes().values())

    def assert_on(self, server: str):
        self.assertEqual(self.lab.ctl("ssh", server, "hostname").strip(), server)
        self.assertEqual(self.instances(server), 1)

    def free_bytes(self, server: str) -> int:
        return int(self.lab.sh(server, "df -B1 --output=avail /var/lib | tail -n 1"))

    def write(self, server: str, directory: str, code=0) -> str:
        return self.lab.sh(server, f"dd if=/dev/zero of={directory}/written bs=1M count=8 conv=fsync 2>&1", code=code)

    def test_1_parallel_commands_for_each_server(self):
        self.in_parallel(*[("off", server) for server in SERVERS * 2])
        self.assertEqual([self.instances(server) for server in SERVERS], [0, 0, 0])
        self.in_parallel(*[("on", server) for server in SERVERS * 3])
        for server in SERVERS:
            self.assert_on(server)

    def test_2_off_during_boot_keeps_the_server_off(self):
        self.lab.ctl("off", "s01")
        with ThreadPoolExecutor() as pool:
            boot = pool.submit(self.lab.ctl, "on", "s01", timeout=60)
            eventually("s01 starts", lambda: self.instances("s01"), 30, interval=0.01)
            self.lab.ctl("off", "s01")
            boot.result()
        self.assertEqual(self.instances("s01"), 0)

    def test_3_power_state_changes_before_the_command_returns(self):
        for state in (1, 0) * 3:
            self.lab.ctl("chassis", "s01", "set", "power", state)
            self.assertEqual(self.lab.ctl("chassis", "s01", "get", "power").strip(), f"power:{state}")

    def test_4_opposite_commands_leave_a_usable_server(self):
        self.in_parallel(*[(command, server) for server in SERVERS for command in ("on", "off", "on", "off")])
        self.in_parallel(*[("on", server) for server in SERVERS])
        for server in SERVERS:
            self.assert_on(server)

    def test_5_full_disk_affects_only_its_server(self):
        neighbor, host = self.free_bytes("s02"), shutil.disk_usage(self.lab.dir).free
        self.lab.ctl("disk-full", "s01")
        self.assertLess(self.free_bytes("s01"), 1 << 20)
        for directory in ("/var/lib", "/etc"):
            self.assertIn("No space left on device", self.write("s01", directory, code=1))
            self.write("s02", directory)
        self.assertAlmostEqual(self.free_bytes("s02"), neighbor, delta=GIB)
        self.assertGreater(shutil.disk_usage(self.lab.dir).free, host - 4 * GIB)

    def test_6_disk_stays_full_until_it_is_freed(self):
        for command in ("off", "on"):
            self.lab.ctl(command, "s01")
        self.assertLess(self.free_bytes("s01"), 100 << 20)
        self.lab.ctl("disk-free", "s01")
        self.assertGreater(self.free_bytes("s01"), 20 * GIB)
        self.write("s01", "/var/lib")
        self.assertEqual((self.lab.dir / "servers/s01/var-lib/written").stat().st_size, 8 << 20)

    def test_7_removal_releases_mounts_and_loop_devices(self):
        def is_attached(inode: int) -> bool:
            return str(inode) in run("losetup", "--noheadings", "--output", "BACK-INO")[0].split()

        # `losetup --associated` cannot find a deleted image.
        inodes = {server: (self.lab.dir / "servers" / server / "disk").stat().st_ino for server in SERVERS}
        self.assertTrue(all(map(is_attached, inodes.values())))
        self.lab.ctl("remove", "s02")
        eventually("the disk of s02 is detached", lambda: not is_attached(inodes["s02"]), 10)
        if not self.lab.shared:
            self.lab.ctl("down")
            eventually("all disks are detached", lambda: not any(map(is_attached, inodes.values())), 10)
            self.assertNotIn(f"{self.lab.dir.resolve()}/", pathlib.Path("/proc/self/mounts").read_text())


if __name__ == "__main__":
    unittest.main(verbosity=2)
