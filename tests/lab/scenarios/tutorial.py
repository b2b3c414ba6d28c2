#!/usr/bin/env python3
"""An ordinary user runs the tutorial's commands in order: an application is deployed, backed up, patched and removed.

The lab supplies the mirror, the application's image and an OS update. The scenario also waits where a reader would.
"""

import json
import os
import re
import time
import unittest

# The tutorial's servers are at 10.0.0.11 to 10.0.0.13. The harness reads this when it is imported.
os.environ["LAB_NET"] = "10.0.0"

from harness.lab import IMAGES, eventually  # noqa: E402
from harness.workstation import CONFIRMATIONS, HOST, SERVERS, Shell, WorkstationScenario, commands  # noqa: E402
from reboot import PUBLISH_UPDATES  # noqa: E402

CONTROL_PLANE = SERVERS[0]
IMAGE = re.compile(r"(?<=image: )\S+/busybox:\S+")
RESPONSE = re.compile(r"hello from (hello-[a-z0-9-]+)")


class Tutorial(WorkstationScenario):
    def test_1_prerequisites(self):
        self.prepare_workstation()
        self.install_binary()
        self.lab.ctl("install", HOST, "curl")

    def test_2_commands(self):
        self.shell = Shell(self.lab, "alice")
        self.addCleanup(self.shell.close)
        self.shell.run("PATH=~/.cargo/bin:$PATH")
        self.responders = []
        # Each of these runs the commands that contain its text, and checks their result.
        checks = {
            "pooldeck init": self.init,
            "get nodes": self.get_nodes,
            "curl ": self.request,
            "pool list-backups": self.list_backups,
            "--verify-only": self.verify_backup,
            "pool reboot": self.patch,
            "--auto-patch": self.schedule_patching,
            "pool destroy": self.destroy,
        }
        tutorial = [IMAGE.sub(f"{IMAGES}/busybox:1", command) for command in commands("docs/tutorial.md")]
        self.assertEqual([text for text in checks if not any(text in command for command in tutorial)], [])
        for command in tutorial:
            print(f"\n$ {command.splitlines()[0]}", end=" ", flush=True)
            started = time.monotonic()
            next((check for text, check in checks.items() if text in command), self.enter)(command)
            print(f"({time.monotonic() - started:.0f} s)", end=" ", flush=True)
        # Patching has evicted every pod, so another one answers the second request.
        before, after = self.responders
        self.assertNotEqual(before, after)
        self.assertNotIn("web", self.lab.sh(HOST, "grep -v ^current-context ~alice/.kube/config"))

    def enter(self, command: str) -> str:
        return self.shell.run(command, CONFIRMATIONS, timeout=600)

    def query(self, arguments: str) -> dict:
        """Returns the JSON output of alice's pooldeck. `self.lab.json` would use another store."""
        self.enter(f"pooldeck {arguments} -o json >~/output.json")
        return json.loads(self.lab.sh(HOST, "cat ~alice/output.json"))

    def on_all(self, script: str) -> dict[str, str]:
        return {name: self.lab.sh(name, script) for name in SERVERS}

    def init(self, command: str):
        self.enter(command)
        self.use_lab_sources(self.shell)

    def get_nodes(self, command: str):
        output = self.enter(command)
        self.assertEqual(output.count(" Ready "), len(SERVERS), output)

    def request(self, command: str):
        # kube-proxy needs a moment to route to a pod that has just become Ready.
        eventually("the NodePort answers", lambda: self.lab.sh(HOST, f"{command} -fsS -m 5"), 30, 1)
        output = self.enter(command)
        self.assertRegex(output, RESPONSE)
        self.responders.append(RESPONSE.search(output)[1])

    def list_backups(self, command: str):
        (backup,) = eventually("the first backup is stored", lambda: self.query("pool list-backups web")["backups"], 120, 2)
        self.assertRegex(backup["location"], r"^/home/alice/fleet/backups/.+\.age$")
        self.assertIn(backup["cluster"], self.enter(command))
        self.assertEqual(self.lab.sh(HOST, "stat -c %a ~alice/fleet/backup.key"), "600")

    def verify_backup(self, command: str):
        self.enter(command)
        result = self.query("pool show web")["restore_test"]
        self.assertTrue(result["succeeded"], result)
        logs = lambda: self.enter(f"pooldeck run logs {result['run']} | cat")
        eventually("the log has the object counts", lambda: f"{len(SERVERS)} Nodes" in logs(), 30, 2)

    def patch(self, command: str):
        # This also replaces the distribution's mirrors, which are unreachable from the lab.
        self.on_all(PUBLISH_UPDATES)
        boot_ids = lambda: self.on_all("cat /proc/sys/kernel/random/boot_id").items()
        before = boot_ids()
        self.assertIn("deployment/hello", self.enter(command), "the preview shows the gate")
        self.assertEqual(before & boot_ids(), set())
        self.assertEqual(self.on_all("dpkg-query -W example"), dict.fromkeys(SERVERS, "example\t2"))
        self.assertEqual(self.lab.nodes(CONTROL_PLANE), dict.fromkeys(SERVERS, True))
        self.assertNotIn("SchedulingDisabled", self.lab.kubectl(CONTROL_PLANE, "get", "nodes"))

    def schedule_patching(self, command: str):
        self.enter(command)
        patching = self.query("pool show web")["patching"]
        self.assertEqual((patching["auto_patch"], len(patching["gates"])), ("auto", 1))
        self.assertTrue(patching["window"], patching)

    def destroy(self, command: str):
        self.enter(command)
        self.assertEqual([self.lab.leftovers(server) for server in SERVERS], [[]] * len(SERVERS))


if __name__ == "__main__":
    unittest.main(verbosity=2)
