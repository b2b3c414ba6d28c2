#!/usr/bin/env python3
"""From the dashboard alone, an operator reads the log of a crashing API server, repairs it, and uses a shell that drops."""

import json
import time
import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES, eventually
from harness.sessions import SshSessions

WORKER, MANIFEST = "s03", "/etc/kubernetes/manifests/kube-apiserver.yaml"
# Crashes once, and then counts in colour.
CRASH_ONCE = r"""[ -e /data/ran ] || { touch /data/ran; echo password=hunter22 crashed; exit 1; }
while sleep 1; do n=$((n + 1)); printf '\033[31mtick %s\033[0m\n' $n; done"""


class Troubleshooting(HealthScenario):
    servers, named_servers = 1, (WORKER,)

    def press(self, keys: str, expected: str, timeout=60) -> int:
        """Sends keys, waits for one of the texts that `|` separates, and returns the number of keys."""
        for key in keys.split():
            self.sessions.press("operator", key)
            # The dashboard ignores a confirmation that follows a change too quickly.
            time.sleep(0.7)
        eventually(f"the dashboard shows {expected!r}", lambda: self.sessions.shows("operator", *expected.split("|")), timeout)
        return len(keys.split())

    def test_1_create(self):
        self.create("--control-plane-server", "s01", "--server", WORKER)
        type(self).sessions = SshSessions(self.lab)
        self.addClassCleanup(self.sessions.close)
        self.sessions.log_in("operator", size=(80, 24))
        self.press("", "Pools")

    def test_2_pod_and_journal_logs(self):
        container = {"name": "app", "image": f"{IMAGES}/busybox:1", "command": ["sh", "-c", CRASH_ONCE]}
        spec = {"containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}], "volumes": [{"name": "data", "emptyDir": {}}]}
        self.k("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "app"}, "spec": spec}))
        logs = lambda *args: self.lab.pooldeck("server", "logs", WORKER, *args, code=None)
        eventually("the second container runs", lambda: "tick 2\n" in logs("--pod", "default/app"))
        self.assertIn("password=(redacted) crashed", logs("--pod", "default/app", "--previous"))
        self.assertEqual(len(self.lab.json("server", "logs", WORKER, "kubelet", "--tail", "5")["lines"]), 5)

        self.press(f"2 / {WORKER} Enter l", "following")
        self.lab.sh(WORKER, "systemctl restart kubelet")
        self.press("/ Stopped Enter", "Stopped kubelet")
        self.press("Escape Escape Enter Enter / default/app Enter", "1 pod by", 120)
        self.press("l", "tick")
        self.press("P", "crashed")
        self.press("Escape 1", "Pools")

    def test_3_alert_leads_to_the_log_and_the_repair(self):
        self.lab.sh("s01", f"sed -i 's|- kube-apiserver$|&\\n    - --verbose|' {MANIFEST}")
        self.await_cause("s01", "unknown flag: --verbose", 180)
        keys = self.press("4", "F reviews server repair s01")
        keys += self.press("l", "Error: unknown flag: --verbose")
        keys += self.press("F", "copy as command|to confirm:")
        if "Type web" in self.sessions.screen("operator"):
            keys += self.press("web Enter", "elapsed") - 1
        else:
            keys += self.press("Y", "elapsed")
        self.press("", "Succeeded", 400)
        self.await_healthy(120)
        self.count("keys", keys)
        self.assertLessEqual(keys, 10)

    def test_4_shell_returns_to_the_dashboard(self):
        self.press("2 s", "exit to return")
        self.press("echo Space on-$(hostname) Enter", f"on-{WORKER}")
        self.press("exit Enter", "servers by status")
        self.press("s", "exit to return")
        self.press(r"printf Space '\033[?1049h\033[5;9r%s-%s' Space full Space screen Enter", "full-screen")
        self.lab.ctl("disconnect", WORKER)
        self.press("", f"SSH session on {WORKER} failed", 120)
        self.lab.ctl("reconnect", WORKER)
        self.press("1", "1 Overview")
        self.assertIn("q quit", self.sessions.screen("operator").splitlines()[-1])


if __name__ == "__main__":
    unittest.main(verbosity=2)
