#!/usr/bin/env python3
"""Rolling reboots: OS updates, a failure that pauses the run, and a killed captain."""

import os
import signal
import unittest

from harness.lab import eventually
from harness.reboots import RebootScenario

# A local repository with an upgrade for an installed package, and newer versions of packages that must not change.
PUBLISH_UPDATES = r"""
set -e
mkdir -p /srv/updates && cd /srv/updates
for package in example=1 example=2 containerd.io=99 kubelet=99 kubernetes-cni=99; do
    name=${package%=*} version=${package#*=}
    mkdir -p build/DEBIAN
    printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: lab\nDescription: test\n' $name $version >build/DEBIAN/control
    dpkg-deb -b build $name-$version.deb >/dev/null
    cat build/DEBIAN/control
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $name-$version.deb $(stat -c %s $name-$version.deb) $(sha256sum <$name-$version.deb | cut -c -64)
done >Packages
dpkg -i example-1.deb
echo 'deb [trusted=yes] file:/srv/updates ./' >/etc/apt/sources.list
"""
BROKEN_SOURCE = "/etc/apt/sources.list.d/broken.list"


class Reboot(RebootScenario):
    servers, named_servers = 1, ("s03", "s05")

    def test_1_single_control_plane_warns_of_downtime(self):
        # s05 logs in as an ordinary user, whom pam_nologin rejects during shutdown and boot.
        self.create("--server", "s03", "--server", "s05")
        self.assertIn("API downtime", self.await_plan())

    def test_1a_restart_keeps_containers_running(self):
        def pids(process: str) -> dict[str, str]:
            return {name: self.lab.sh(name, f"pgrep -xo {process}") for name in self.lab.members("web")}

        before = {process: pids(process) for process in ("containerd", "kubelet", "kube-proxy")}
        self.lab.pooldeck("pool", "restart", "web", "--yes", "--wait")
        self.assert_succeeds()
        self.assertEqual(pids("kube-proxy"), before.pop("kube-proxy"))
        for process, old in before.items():
            self.assertEqual(pids(process).items() & old.items(), set(), process)

    def test_2_failed_update_pauses_and_resume_finishes(self):
        members = self.lab.members("web")
        for name in members:
            self.lab.sh(name, PUBLISH_UPDATES)
        self.lab.sh("s03", f"echo 'deb http://127.0.0.1:9/ ./' >{BROKEN_SOURCE}")
        versions = lambda packages: {self.lab.sh(name, f"dpkg-query -W {packages}") for name in members}
        before, pinned = self.boot_ids(), versions("containerd.io kubelet kubernetes-cni")

        self.lab.pooldeck("pool", "reboot", "web", "--update-os", "--confirm", "web", "--wait", code=3)
        self.assertEqual(self.rebooted(before), {"s01"})
        self.assertEqual(self.cordoned(), ["s03"])

        before = self.boot_ids()
        self.lab.sh("s03", f"rm {BROKEN_SOURCE}")
        self.lab.pooldeck("run", "resume", self.last_run()["id"], "--yes")
        self.assert_succeeds()
        self.assertEqual(self.rebooted(before), {"s03", "s05"})
        self.assertEqual(versions("example"), {"example\t2"})
        self.assertEqual(versions("containerd.io kubelet kubernetes-cni"), pinned)

    def test_3_killed_captain_does_not_repeat_a_reboot(self):
        before = self.boot_ids()
        workers = ("--server", "s03", "--server", "s05", "--max-unavailable", 2)
        self.await_plan()
        self.lab.pooldeck("pool", "reboot", "web", *workers, "--confirm", "web", "--no-wait")
        records = self.lab.dir / "servers/s03/var-lib/pooldeck/made"
        marker = f"reboot-{self.last_run()['id']}-"
        eventually("s03 starts to reboot", lambda: marker in records.read_text(), 300, interval=0.05)
        os.kill(eventually("a captain is running", self.captain_pid), signal.SIGKILL)
        self.assert_succeeds()
        self.assertEqual(self.rebooted(before), {"s03", "s05"})
        self.assertEqual(records.read_text().count(marker), 1)


if __name__ == "__main__":
    unittest.main(verbosity=2)
