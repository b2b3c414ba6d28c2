#!/usr/bin/env python3
"""Rolling reboots: OS updates, a failure that pauses the run, a killed captain, and urgent work that passes a paused run."""

import os
import signal
import unittest

from harness.health import HealthScenario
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
DEAD, SURVIVOR, SPARE = "s05", "s03", "s02"


class Reboot(RebootScenario, HealthScenario):
    servers, named_servers = 2, ("s03", "s05")

    def runs(self) -> dict[int, dict]:
        return {run["id"]: run for run in self.lab.json("run", "list")["runs"]}

    def boot_id(self, server: str) -> str:
        return self.lab.sh(server, "cat /proc/sys/kernel/random/boot_id")

    def test_1_single_control_plane_warns_of_downtime(self):
        # s05 logs in as an ordinary user, whom pam_nologin rejects during shutdown and boot.
        self.create("--control-plane-server", "s01", "--server", "s03", "--server", "s05")
        self.assertIn("API downtime", self.await_plan())

    def test_2_restart_keeps_containers_running(self):
        def pids(process: str) -> dict[str, str]:
            return {name: self.lab.sh(name, f"pgrep -xo {process}") for name in self.lab.members("web")}

        before = {process: pids(process) for process in ("containerd", "kubelet", "kube-proxy")}
        self.lab.pooldeck("pool", "restart", "web", "--yes", "--wait")
        self.assert_succeeds()
        self.assertEqual(pids("kube-proxy"), before.pop("kube-proxy"))
        for process, old in before.items():
            self.assertEqual(pids(process).items() & old.items(), set(), process)

    def test_3_failed_source_pauses_before_any_drain_and_resume_finishes(self):
        members = self.lab.members("web")
        for name in members:
            self.lab.sh(name, PUBLISH_UPDATES)
        self.lab.sh("s03", f"echo 'deb http://127.0.0.1:9/ ./' >{BROKEN_SOURCE}")
        versions = lambda packages: {self.lab.sh(name, f"dpkg-query -W {packages}") for name in members}
        before, pinned = self.boot_ids(), versions("containerd.io kubelet kubernetes-cni")

        self.lab.pooldeck("pool", "reboot", "web", "--update-os", "--confirm", "web", "--wait", code=3)
        self.assertEqual(self.rebooted(before), set())
        self.assertEqual(self.cordoned(), [])

        self.lab.sh("s03", f"rm {BROKEN_SOURCE}")
        self.lab.pooldeck("run", "resume", self.last_run()["id"], "--yes")
        self.assert_succeeds()
        self.assertEqual(self.rebooted(before), {"s01", "s03", "s05"})
        self.assertEqual(versions("example"), {"example\t2"})
        self.assertEqual(versions("containerd.io kubelet kubernetes-cni"), pinned)

    def test_4_killed_captain_does_not_repeat_a_reboot(self):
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

    def test_5_deadlines_are_observed(self):
        self.lab.admin_kubeconfig("web")

        def known() -> set[str]:
            return {deadline["kind"] for deadline in self.lab.json("deadlines")["deadlines"] if deadline["at"]}

        eventually("all are known", lambda: known() >= {"certificate", "ca", "kubelet-certificate", "kubeconfig", "end-of-life"}, 90, 3)

    def test_6_urgent_work_passes_the_paused_run(self):
        self.k("label", "node", DEAD, "node-role.kubernetes.io/ingress=", "disktype=ssd")
        self.k("taint", "node", DEAD, "dedicated=db:PreferNoSchedule")
        self.await_plan()
        self.k("create", "configmap", "hold", "--from-literal=open=no")
        self.lab.pooldeck("pool", "set", "web", "--gate", "cm/hold -n default --for jsonpath={.data.open}=yes", "--yes")
        self.lab.pooldeck("pool", "reboot", "web", "--server", DEAD, "--server", SURVIVOR, "--yes", "--confirm", "web", "--no-wait")
        type(self).paused = max(self.runs())
        self.lab.pooldeck("run", "pause", self.paused)
        self.lab.ctl("off", DEAD)
        eventually("the worker is down", lambda: f"{DEAD}/down" in self.alerts(), 120, 2)
        self.assertEqual(self.state(), "degraded, paused")
        self.assertIn(DEAD, self.lab.pooldeck("doctor", code=1))
        self.lab.pooldeck("status", "--check", code=2)
        self.go("pool", "backup", "web")
        self.assertIn(f"Run {self.paused} is paused", self.lab.pooldeck("server", "replace", DEAD, "--plan-only"))
        self.assertIn("paused or waiting", self.go("pool", "restart", "web", code=None))

    def test_7_auto_heal_adds_a_replacement(self):
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", "1m", "--yes")
        is_healed = lambda: SPARE in self.k("get", "nodes") and self.runs()[max(self.runs())]["outcome"] == "succeeded"
        eventually("the spare has joined", is_healed, 360, 5)
        self.assertIsNone(self.runs()[self.paused]["outcome"])

        # It takes over the role, but neither the hardware label nor the taints of an unreachable node.
        self.assertIn(SPARE, self.k("get", "nodes", "-l", "node-role.kubernetes.io/ingress,!disktype"))
        self.assertEqual(self.k("get", "node", SPARE, "-o", "jsonpath={.spec.taints[*].key}").split(), ["dedicated"])

    def test_8_resumed_run_skips_the_dead_worker(self):
        before = self.boot_id(SURVIVOR)
        self.k("patch", "configmap", "hold", "-p", '{"data":{"open":"yes"}}')
        self.assertIn(f"skips {DEAD}", self.go("run", "resume", self.paused, code=None))
        self.assertNotEqual(self.boot_id(SURVIVOR), before)
        self.assertIn(DEAD, self.await_alert("web/skipped-members")["message"])

    def test_9_dead_worker_blocks_no_other_rollout(self):
        self.assertIn(f"Skips {DEAD}", self.go("pool", "restart", "web"))
        self.go("server", "replace", DEAD)
        eventually("the alert ends", lambda: "web/skipped-members" not in self.alerts(), 60, 2)


if __name__ == "__main__":
    unittest.main(verbosity=2)
