#!/usr/bin/env python3
"""A run that breaks a workload, a mistyped gate, lost direct routes and a hanging webhook are all reported."""

import json
import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES, eventually

FIRST, SECOND = "s03", "s04"
HOST, GONE = IMAGES.split(":")[0], f"{IMAGES}/shop:1"

# On any server but the first, it exits after the drain has accepted it.
CRASHES_ELSEWHERE = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: late}}
spec:
  selector: {{matchLabels: {{app: late}}}}
  template:
    metadata: {{labels: {{app: late}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: late
          image: {IMAGES}/busybox:1
          command: [sh, -c, 'test $NODE != {FIRST} || exec sleep 3600; sleep 8; exit 1']
          env: [{{name: NODE, valueFrom: {{fieldRef: {{fieldPath: spec.nodeName}}}}}}]
"""


class Results(HealthScenario):
    servers = 4

    def last_run(self) -> int:
        return max(run["id"] for run in self.lab.json("run", "list")["runs"])

    def boot_id(self, server: str) -> str:
        return self.lab.sh(server, "cat /proc/sys/kernel/random/boot_id")

    def set_gate(self, gate: str):
        self.lab.pooldeck("pool", "set", "web", "--gate", gate, "--yes")

    def add_image(self, server: str):
        """Gives a server an image that the registry does not have."""
        self.lab.sh(server, f"ctr -n k8s.io images pull --plain-http {IMAGES}/busybox:1 >/dev/null; ctr -n k8s.io images tag {IMAGES}/busybox:1 {GONE}")

    def test_1_create(self):
        self.lab.configure({"flannel_direct_routing": True})
        self.create("--control-plane-server", "s01", "--server", FIRST, "--server", SECOND)
        self.go("pool", "test", "web")

    def test_2_gate_that_matches_nothing_is_rejected_by_the_preview(self):
        before = self.boot_id(SECOND)
        self.k("create", "namespace", "storage")
        self.k("-n", "storage", "create", "configmap", "vol", "--from-literal=robustness=degraded")
        self.set_gate("cm -n storag --for jsonpath={.data.robustness}!=degraded")
        self.assertIn("not found in namespace storag", self.go("pool", "reboot", "web", "--server", SECOND, code=None))
        self.assertEqual(self.boot_id(SECOND), before)
        self.set_gate("cm/vol -n storage --for jsonpath={.data.robustness}!=degraded")
        self.assertIn("is closed now", self.lab.pooldeck("pool", "reboot", "web", "--server", SECOND, "--plan-only"))
        self.set_gate("")

    def test_3_workload_that_cannot_start_elsewhere_degrades_the_run(self):
        self.add_image(FIRST)
        self.k("cordon", SECOND)
        # With a second replica, or a new pod that starts first, the drain would stop before the reboot.
        self.k("create", "deployment", "shop", f"--image={GONE}", "--", "httpd", "-f")
        self.k("patch", "deployment", "shop", "-p", '{"spec":{"strategy":{"type":"Recreate","rollingUpdate":null}}}')
        self.k("patch", "deployment", "shop", "-p", '{"spec":{"template":{"spec":{"terminationGracePeriodSeconds":1}}}}')
        self.k("rollout", "status", "deployment/shop", "--timeout=120s")
        self.k("uncordon", SECOND)
        request = ("pool", "reboot", "web", "--server", FIRST)
        eventually("the preview expects it to move", lambda: "▲ default/shop" in self.lab.pooldeck(*request, "--plan-only"), 60, 3)
        output = self.go(*request, code=1)
        self.assertIn("default/Deployment/shop has 0 of 1 pods available", output)
        self.assertIn("cannot pull its image", output)
        self.assertEqual(self.lab.json("run", "show", self.last_run(), code=None)["outcome"], "degraded")
        self.assertIn("shop", self.await_alert("web/workload")["message"])
        eventually("the result is compared", lambda: "1 not Ready" in self.lab.pooldeck("run", "show", self.last_run(), code=None), 60, 3)
        self.k("cordon", SECOND)
        self.k("delete", "pods", "-l", "app=shop")
        self.k("rollout", "status", "deployment/shop", "--timeout=120s")
        self.k("uncordon", SECOND)
        self.await_healthy(90)

    def test_4_gate_gives_the_same_reason_and_spares_the_next_worker(self):
        before = self.boot_id(SECOND)
        self.lab.pooldeck("pool", "reboot", "web", "--server", FIRST, "--server", SECOND, "--yes", "--confirm", "web", "--no-wait")
        alert = eventually("the alert is raised", lambda: self.alerts().get("web/workload"), 240, 3)
        self.assertIn("cannot pull its image", alert["message"])
        self.assertIn("cannot pull its image", self.lab.json("run", "show", self.last_run(), code=None)["waiting_for"][SECOND])
        self.assertEqual(self.boot_id(SECOND), before)
        self.lab.pooldeck("run", "cancel", self.last_run(), "--yes", "--wait", code=None)
        self.k("delete", "deployment", "shop")
        self.await_healthy(90)

    def test_5_replacement_that_crashes_after_it_was_ready_is_noticed(self):
        self.lab.pooldeck("pool", "set", "web", "--gate-timeout", "30s", "--yes")
        self.k("cordon", SECOND)
        self.k("create", "-f", "-", stdin=CRASHES_ELSEWHERE)
        self.k("rollout", "status", "deployment/late", "--timeout=120s")
        self.k("uncordon", SECOND)

        before = self.boot_id(SECOND)
        self.lab.pooldeck("pool", "reboot", "web", "--server", FIRST, "--server", SECOND, "--yes", "--confirm", "web", "--no-wait")
        eventually("the run pauses", lambda: self.lab.json("run", "show", self.last_run(), code=None)["state"] == "paused", 240, 3)
        self.assertIn("default/Deployment/late", self.lab.pooldeck("run", "show", self.last_run(), code=None))
        self.assertEqual(self.boot_id(SECOND), before)
        self.lab.pooldeck("run", "cancel", self.last_run(), "--yes", "--wait", code=None)

        # No reboot follows this drain, so only the final check's own window can notice the crash.
        self.k("cordon", SECOND)
        self.k("delete", "pods", "-l", "app=late")
        self.k("rollout", "status", "deployment/late", "--timeout=120s")
        self.k("uncordon", SECOND)
        output = self.go("server", "maintain", FIRST, "--until", "1h", "--reason", "test", code=1)
        self.assertIn("default/Deployment/late did not recover", output)

        self.k("delete", "deployment", "late")
        self.go("server", "return", FIRST)
        self.await_healthy(90)

    def test_6_lost_direct_routes_are_restored(self):
        self.lab.sh(FIRST, "ip route | awk '$2 == \"via\" && $1 != \"default\" { print $1 }' | xargs -n 1 ip route delete")
        self.await_cause(FIRST, "routes to the pods of the other nodes are missing")
        self.go("server", "repair", FIRST)
        self.await_healthy()

    def test_7_webhook_with_a_url_that_hangs(self):
        self.lab.sh("s01", f"iptables -I OUTPUT -d {HOST} -p tcp --dport 9443 -j DROP")
        rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
        webhook = {"name": "pods.example.org", "clientConfig": {"url": f"https://{HOST}:9443"}, "rules": [rule]}
        webhook |= {"sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 5}
        header = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "site"}}
        self.k("create", "-f", "-", stdin=json.dumps({**header, "webhooks": [webhook]}))
        self.await_cause("web", "pods.example.org")
        self.k("delete", "validatingwebhookconfiguration", "site")
        self.await_healthy()


if __name__ == "__main__":
    unittest.main(verbosity=2)
