#!/usr/bin/env python3
"""An unavailable APIService and a controller manager without a leader are named, and their alerts clear."""

import json
import re
import shlex
import time
import unittest

from harness.health import HealthScenario
from harness.lab import eventually

NODE, SPARE = "s03", "s04"
API, API_ALERT = "v1beta1.custom.metrics.k8s.io", "web/aggregated-api"
API_SERVICE = f"""
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {{name: {API}}}
spec:
  group: custom.metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {{namespace: default, name: adapter}}
"""
SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: adapter}
spec: {selector: {run: adapter}, ports: [{port: 443}]}
"""
# Either of these lets the controller manager update its Lease.
BINDINGS = ("clusterrolebinding/system:kube-controller-manager", "rolebinding/system::leader-locking-kube-controller-manager")


class PlatformFaults(HealthScenario):
    servers, named_servers = 1, (NODE, SPARE)

    def bind(self, binding: str, subjects: list[dict]):
        self.k("-n", "kube-system", "patch", binding, "--type=merge", "-p", json.dumps({"subjects": subjects}))

    def test_1_create(self):
        self.create("--control-plane-server", "s01", "--server", NODE)

    def test_2_api_service_has_no_service(self):
        self.k("create", "namespace", "finished")
        self.k("apply", "-f", "-", stdin=API_SERVICE)
        self.assertIn(API, self.await_cause(API_ALERT, "its Service default/adapter does not exist")["message"])
        self.assertEqual((self.state(), list(self.alerts())), ("degraded", [API_ALERT]))
        self.k("delete", "namespace", "finished", "--wait=false")

    def test_3_pool_can_still_be_resized(self):
        self.go("pool", "resize", "web", "--add", SPARE)
        self.go("pool", "resize", "web", "--remove", SPARE)
        self.assertEqual(self.lab.nodes("s01"), {"s01": True, NODE: True})
        self.assertIn("Terminating", self.k("get", "namespace", "finished"))

    def test_4_service_has_no_pod(self):
        self.k("apply", "-f", "-", stdin=SERVICE)
        hint = self.await_cause(API_ALERT, "its Service default/adapter selects no pod")["hint"]

        self.k(*shlex.split(re.search("`kubectl ([^`]*)`", hint)[1]))

        self.await_healthy()
        eventually("the namespace is deleted", lambda: "finished" not in self.k("get", "namespaces"), 120, interval=2)

    def test_5_starting_pod_raises_no_alert(self):
        """The pod never answers, so this waits for longer than the alert for a missing pod takes."""
        self.start_pod("adapter", NODE, "sleep", "3600")
        self.k("apply", "-f", "-", stdin=API_SERVICE)
        self.k("wait", "--for=condition=Available=False", f"apiservice/{API}", "--timeout=30s")

        deadline = time.monotonic() + 75
        while time.monotonic() < deadline:
            self.assertEqual(self.alerts(), {})
            time.sleep(5)

        self.k("delete", f"apiservice/{API}", "pod/adapter", "service/adapter")

    def test_6_controller_manager_may_not_update_its_lease(self):
        """It exits once, and then stays Ready as if it were a standby."""
        subjects = {name: json.loads(self.k("-n", "kube-system", "get", name, "-o", "jsonpath={.subjects}")) for name in BINDINGS}
        for name in BINDINGS:
            self.bind(name, [])

        self.await_cause("web/leader-election", "kube-controller-manager has no leader", 180)
        self.assertEqual(list(self.alerts()), ["web/leader-election"])
        self.assertIn("forbidden", self.lab.pooldeck("server", "logs", "s01", "kube-controller-manager"))

        for name in BINDINGS:
            self.bind(name, subjects[name])
        self.await_healthy(120)


if __name__ == "__main__":
    unittest.main(verbosity=2)
