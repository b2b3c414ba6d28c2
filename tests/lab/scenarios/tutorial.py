#!/usr/bin/env python3
"""An ordinary user runs the tutorial's commands in order: a pool is created, resized, backed up, patched and removed.

The lab supplies the mirror, the application's image and an OS update. The scenario also waits where a reader would.
With UPDATE_DOCS=1, it writes the output of each command and the dashboard's screens into the tutorial.
"""

import json
import os
import re
import time
import unittest

# The tutorial's servers are at 10.0.0.11 to 10.0.0.13. The harness reads this when it is imported.
os.environ["LAB_NET"] = "10.0.0"

from harness.documents import replay  # noqa: E402
from harness.lab import IMAGES, eventually  # noqa: E402
from harness.terminal import PROMPT  # noqa: E402
from harness.workstation import HOST, ROOT, SERVERS, WorkstationScenario  # noqa: E402
from reboot import PUBLISH_UPDATES  # noqa: E402

TUTORIAL = ROOT / "docs/tutorial.md"
CONTROL_PLANE = SERVERS[0]
SCREEN = re.compile(r"^```text\n.*?^```$", re.S | re.M)
IMAGE = re.compile(r"(?<=image: )\S+/busybox:\S+")
RESPONSE = re.compile(r"hello from (hello-[a-z0-9-]+)")


class Tutorial(WorkstationScenario):
    def test_1_prerequisites(self):
        self.prepare_workstation()
        self.install_binary()
        self.lab.ctl("install", HOST, "curl")

    def test_2_commands(self):
        self.terminal = self.log_in()
        self.responders, self.screens = [], []
        # Each of these runs the commands that match its pattern, checks their result and returns their output.
        checks = {
            "pooldeck init": self.init,
            "get nodes": self.get_nodes,
            "^curl ": self.request,
            "^pooldeck$": self.grow_in_dashboard,
            "--remove": self.preview_removal,
            "pool list-backups": self.list_backups,
            "--verify-only": self.verify_backup,
            "pool reboot": self.patch,
            "pool destroy": self.destroy,
        }
        unused = set(checks)

        def run(command: str, _previous_output: str) -> str:
            print(f"\n$ {command.splitlines()[0]}", end=" ", flush=True)
            started = time.monotonic()
            pattern = next((pattern for pattern in checks if re.search(pattern, command)), None)
            unused.discard(pattern)
            output = checks.get(pattern, self.terminal.run)(IMAGE.sub(f"{IMAGES}/busybox:1", command))
            print(f"({time.monotonic() - started:.0f} s)", end=" ", flush=True)
            return output

        tutorial = replay(TUTORIAL, run, include_sh=True)
        self.assertEqual(len(SCREEN.findall(tutorial)), len(self.screens))
        if os.environ.get("UPDATE_DOCS"):
            TUTORIAL.write_text(SCREEN.sub(lambda _: f"```text\n{self.screens.pop(0)}\n```", tutorial))

        self.assertEqual(unused, set())
        # Patching has evicted every pod, so another one answers the second request.
        before, after = self.responders
        self.assertNotEqual(before, after)
        self.assertNotIn("web", self.lab.sh(HOST, "cat ~alice/.kube/config"))

    def query(self, arguments: str) -> dict:
        """Returns the JSON output of alice's pooldeck. `self.lab.json` would use another store."""
        self.terminal.run(f"pooldeck {arguments} -o json >~/output.json")
        return json.loads(self.lab.sh(HOST, "cat ~alice/output.json"))

    def on_all(self, script: str) -> dict[str, str]:
        return {name: self.lab.sh(name, script) for name in SERVERS}

    def init(self, command: str) -> str:
        output = self.terminal.run(command)
        self.use_lab_sources(self.terminal)
        return output

    def get_nodes(self, command: str) -> str:
        output = self.terminal.run(command)
        self.assertEqual(output.count(" Ready "), 2, output)
        return output

    def request(self, command: str) -> str:
        # kube-proxy needs a moment to route to a pod that has just become Ready.
        eventually("the NodePort answers", lambda: self.lab.sh(HOST, f"{command} -fsS -m 5"), 30, 1)
        output = self.terminal.run(command)
        self.assertRegex(output, RESPONSE)
        self.responders.append(RESPONSE.search(output)[1])
        return output

    def grow_in_dashboard(self, command: str) -> str:
        self.terminal.start(command)
        self.screens.append(self.terminal.wait_for(r"web .*\d/2 "))

        self.terminal.press("R")
        self.terminal.wait_for("Effect")
        self.terminal.press("+")
        self.screens.append(self.terminal.wait_for(r"(?s)\+ add.*after +\d+%"))

        self.terminal.press("Enter")
        self.terminal.wait_for("to apply")
        # The dashboard ignores a confirmation that follows a change too quickly.
        time.sleep(1)
        self.terminal.press("Y")
        self.screens.append(self.terminal.wait_for("Succeeded", 600))

        self.terminal.press("q")
        self.terminal.wait_for(PROMPT)
        self.assertEqual(self.lab.nodes(CONTROL_PLANE), dict.fromkeys(SERVERS, True))
        return ""

    def preview_removal(self, command: str) -> str:
        output = self.terminal.run(command)
        self.assertRegex(output, r"✓ \d+ pods reschedule")
        return output

    def list_backups(self, command: str) -> str:
        (backup,) = eventually("the first backup is stored", lambda: self.query("pool list-backups web")["backups"], 120, 2)
        self.assertRegex(backup["location"], r"^/home/alice/campus/backups/.+\.age$")
        self.assertEqual(self.lab.sh(HOST, "stat -c %a ~alice/campus/backup.key"), "600")

        output = self.terminal.run(command)
        self.assertIn(backup["cluster"], output)
        return output

    def verify_backup(self, command: str) -> str:
        output = self.terminal.run(command)
        result = self.query("pool show web")["restore_test"]
        self.assertTrue(result["succeeded"], result)

        logs = lambda: self.terminal.run(f"pooldeck run logs {result['run']} | cat")
        eventually("the log has the object counts", lambda: f"{len(SERVERS)} Nodes" in logs(), 30, 2)
        return output

    def patch(self, command: str) -> str:
        # This also replaces the distribution's mirrors, which are unreachable from the lab.
        self.on_all(PUBLISH_UPDATES)
        boot_ids = lambda: self.on_all("cat /proc/sys/kernel/random/boot_id").items()
        before = boot_ids()

        output = self.terminal.run(command, timeout=900)
        self.assertIn("deployment/hello", output, "the preview shows the gate")
        self.assertEqual(before & boot_ids(), set())
        self.assertEqual(self.on_all("dpkg-query -W example"), dict.fromkeys(SERVERS, "example\t2"))
        self.assertEqual(self.lab.nodes(CONTROL_PLANE), dict.fromkeys(SERVERS, True))
        self.assertNotIn("SchedulingDisabled", self.lab.kubectl(CONTROL_PLANE, "get", "nodes"))
        return output

    def destroy(self, command: str) -> str:
        # A change in the cluster takes a few seconds to reach the previews.
        preview = lambda: self.terminal.run(f"{command} --plan-only")
        eventually("the captain sees that the application is deleted", lambda: "default/hello" not in preview(), 30, 1)

        output = self.terminal.run(command)
        self.assertEqual([self.lab.leftovers(server) for server in SERVERS], [[]] * len(SERVERS))
        return output


if __name__ == "__main__":
    unittest.main(verbosity=2)
