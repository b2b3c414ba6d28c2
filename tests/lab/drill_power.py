#!/usr/bin/env python3
"""A drill that loads the operator's own Service and cuts a worker's power, on one control plane and two workers."""

import json
import unittest

import yaml

from harness.lab import IMAGES, LAB_SOURCE, Scenario, eventually, run

RATE, POWER_OFF = 40, 70
DRILL = (
    *("pool", "drill", "web", "--server", "s03", "--url", "http://page.default.svc.cluster.local./index.html"),
    *("--rate", RATE, "--concurrency", 4, "--power-off", f"{POWER_OFF}s"),
)


def page_objects() -> dict:
    """Returns a Service and a Deployment with one replica on each worker."""
    labels = {"app": "page"}
    apart = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}}
    container = {
        "name": "page",
        "image": f"{IMAGES}/busybox:1",
        "command": ["httpd", "-f", "-h", "/www"],
        "readinessProbe": {"httpGet": {"path": "/", "port": 80}, "periodSeconds": 2},
    }
    pod = {
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}},
        "containers": [container],
    }
    template = {"metadata": {"labels": labels}, "spec": pod}
    items = [
        ("apps/v1", "Deployment", {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}),
        ("v1", "Service", {"selector": labels, "ports": [{"port": 80}]}),
    ]
    items = [{"apiVersion": api, "kind": kind, "metadata": {"name": "page"}, "spec": spec} for api, kind, spec in items]
    return {"apiVersion": "v1", "kind": "List", "items": items}


class DrillPower(Scenario):
    servers = 3

    def boot_id(self) -> str:
        return self.lab.sh("s03", "cat /proc/sys/kernel/random/boot_id")

    def is_off(self) -> bool:
        return self.lab.json("server", "power", "s03", "status")["bmc"]["power"] == "off"

    def await_replicas(self):
        query = ("get", "deployment", "page", "-o", "jsonpath={.status.readyReplicas}")
        eventually("both replicas are Ready", lambda: self.lab.kubectl("s01", *query).strip() == "2", 180)

    def test_1_create(self):
        self.lab.configure(yaml.safe_load(run(LAB_SOURCE / "drill-image", env=self.lab.env)[0]))
        self.lab.ctl("bmc")
        request = ("pool", "create", "web", "--server", "s02", "--server", "s03")
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--wait")
        self.lab.kubectl("s01", "apply", "-f", "-", stdin=json.dumps(page_objects()))
        self.await_replicas()

    def test_2_power_cut_is_measured_at_the_url(self):
        before = self.boot_id()
        preview = eventually("the drill can be planned", lambda: self.lab.pooldeck(*DRILL, "--plan-only"))
        self.assertIn("PodDisruptionBudgets", preview)
        run_id = self.lab.json(*DRILL, "--confirm", "web", "--no-wait")["run"]["id"]
        eventually("s03 is off", self.is_off, 240, interval=3)
        pods = self.lab.kubectl("s01", "-n", f"pooldeck-drill-{run_id}", "get", "pods", "-o", "name")
        self.assertEqual(pods.split(), ["pod/load"])

        report = self.lab.json("run", "show", run_id, "--wait")["run"]["drill"]
        print(report)
        self.assertEqual(self.lab.json("run", "show", run_id)["outcome"], "succeeded")
        self.assertNotEqual(self.boot_id(), before)
        self.assertTrue(report["complete"])
        # Half of the connections hang until the Node is NotReady, after 40 to 50 seconds.
        self.assertTrue(0 < report["failed_requests"] < report["requests"], report)
        self.assertGreaterEqual(report["service_recovery_seconds"], 20)
        self.assertGreaterEqual(report["node_recovery_seconds"], POWER_OFF)
        scheduled = report["requests"] + report["unsent_requests"]
        self.assertAlmostEqual(scheduled / report["load_seconds"], RATE, delta=2)

        self.assertNotIn("pooldeck-drill", self.lab.kubectl("s01", "get", "namespaces"))
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(["s01", "s02", "s03"], True))
        self.await_replicas()


if __name__ == "__main__":
    unittest.main(verbosity=2)
