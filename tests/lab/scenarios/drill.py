#!/usr/bin/env python3
"""Limited kubeconfigs, and drills that reboot a worker or cut its power under load."""

import json
import unittest
from datetime import datetime, timezone

import yaml

from harness.lab import ARTIFACTS, IMAGES, Scenario, eventually, run

DRILL = ("pool", "drill", "web", "--server", "s03")
RATE, POWER_OFF = 40, 70
POWER_DRILL = (
    *(*DRILL, "--url", "http://page.default.svc.cluster.local./index.html"),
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


class Drill(Scenario):
    servers = 3

    def issue(self, user: str, role: str, *args) -> dict:
        return self.lab.json("pool", "kubeconfig", "web", "--user", user, "--role", role, *args)

    def kubectl_as(self, issued: dict, command: str) -> str:
        """Runs kubectl on a worker. Returns `ok`, or else the error."""
        script = f"kubectl --kubeconfig /run/limited.conf {command} 2>&1 >/dev/null && echo ok || true"
        self.lab.ctl("exec", "s02", "sh", "-c", "cat >/run/limited.conf", stdin=issued["kubeconfig"])
        return self.lab.sh("s02", script)

    def assert_access(self, issued: dict, allowed: list[str], forbidden: list[str]):
        for command in allowed:
            self.assertEqual(self.kubectl_as(issued, command), "ok", command)
        for command in forbidden:
            self.assertIn("forbidden", self.kubectl_as(issued, command), command)

    def start_drill(self) -> tuple[int, str]:
        """Starts a drill and waits until it cordons the node. Returns the run and its namespace."""
        eventually("a drill can be planned", lambda: self.lab.pooldeck(*DRILL, "--plan-only"))
        run_id = self.lab.json(*DRILL, "--confirm", "web", "--no-wait")["run"]["id"]
        eventually("s03 is cordoned", lambda: self.cordoned() == ["s03"], 300)
        return run_id, f"pooldeck-drill-{run_id}"

    def cordoned(self) -> list[str]:
        query = "jsonpath={.items[?(@.spec.unschedulable==true)].metadata.name}"
        return self.lab.kubectl("s01", "get", "nodes", "-o", query).split()

    def assert_nothing_is_left(self):
        self.assertNotIn("pooldeck-drill", self.lab.kubectl("s01", "get", "namespaces,pods", "-A"))
        self.assertEqual(self.cordoned(), [])
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(["s01", "s02", "s03"], True))

    def boot_id(self) -> str:
        return self.lab.sh("s03", "cat /proc/sys/kernel/random/boot_id")

    def is_off(self) -> bool:
        return self.lab.json("server", "power", "s03", "status")["bmc"]["power"] == "off"

    def await_replicas(self):
        query = ("get", "deployment", "page", "-o", "jsonpath={.status.readyReplicas}")
        eventually("both replicas are Ready", lambda: self.lab.kubectl("s01", *query).strip() == "2", 180)

    def test_1_create(self):
        self.lab.configure(yaml.safe_load(run(ARTIFACTS / "drill-image", env=self.lab.env)[0]))
        self.lab.ctl("bmc")
        self.create("--server", "s02", "--server", "s03")
        self.lab.kubectl("s01", "create", "namespace", "shop")

    def test_2_view_reads_but_does_not_write(self):
        view = self.issue("vera", "view", "--ttl", "1h")
        self.assert_access(view, ["get pods -A"], ["create configmap a", "get secrets -A"])
        lifetime = datetime.fromisoformat(view["grant"]["expires"]) - datetime.now(timezone.utc)
        self.assertAlmostEqual(lifetime.total_seconds(), 3600, delta=120)
        self.assertIn(view["grant"]["id"], self.lab.pooldeck("timeline"))
        token = view["kubeconfig"].split("token: ")[1].split()[0]
        for file in self.lab.state.glob("*"):
            self.assertFalse(file.is_file() and token.encode() in file.read_bytes(), file)

        # A later grant does not widen this one, and cannot act as it.
        for role in ("edit", "admin"):
            wide = self.issue("vera", role)
            self.assertEqual(wide["grant"]["namespaces"], ["default", "shop"])
            account = view["grant"]["id"]
            takeovers = [
                f"-n pooldeck-access create token {account}",
                f"--as system:serviceaccount:pooldeck-access:{account} get pods",
                "-n kube-system create token default",
            ]
            self.assert_access(wide, [f"create configmap {role}"], takeovers)
        self.assert_access(view, [], ["create configmap b"])

    def test_3_namespaced_edit_is_limited_and_revocable(self):
        edit = self.issue("ed", "edit", "--namespace", "shop")
        self.assert_access(edit, ["create configmap c"], ["-n default create configmap c", "-n default get pods"])
        self.lab.kubectl("s01", "-n", "shop", "get", "configmap", "c")
        missing = ("pool", "kubeconfig", "web", "--user", "ed", "--role", "edit", "--namespace", "missing")
        self.assertIn("not found", self.lab.pooldeck(*missing, code=1))

        self.lab.pooldeck("pool", "revoke-grant", "web", "vera")
        self.assertEqual(self.lab.json("pool", "list-grants", "web")["grants"], [edit["grant"]])
        self.lab.pooldeck("pool", "revoke-grant", "web", edit["grant"]["id"])
        eventually("the token is rejected", lambda: "logged in" in self.kubectl_as(edit, "get pods"), 30)
        self.assertNotIn("pooldeck-", self.lab.kubectl("s01", "get", "clusterrolebindings,rolebindings", "-A"))

    def test_4_drill_reports_and_leaves_nothing(self):
        boot_id = lambda: self.lab.sh("s03", "cat /proc/sys/kernel/random/boot_id")
        before = boot_id()
        self.assertIn("not redundant", self.lab.pooldeck("pool", "drill", "web", "--server", "s01", code=1))
        output = self.lab.pooldeck(*DRILL, "--confirm", "web", "--wait")
        print(output)
        for pattern in (r"Error rate +[\d.]+%", r"Latency +p50", r"Recovery +node \d"):
            self.assertRegex(output, pattern)
        self.assertNotEqual(boot_id(), before)
        self.assert_nothing_is_left()

    def test_5_an_outage_is_measured(self):
        run_id, namespace = self.start_drill()
        select = lambda app: self.lab.kubectl(
            "s01", "-n", namespace, "patch", "service", "sample", "-p", json.dumps({"spec": {"selector": {"app": app}}})
        )
        select("nothing")
        failures = lambda: self.lab.kubectl("s01", "-n", namespace, "logs", "load").count(" 0 20\n")
        eventually("requests fail for five seconds", lambda: failures() >= 5)
        select("sample")
        report = self.lab.json("run", "show", run_id, "--wait")["run"]["drill"]
        print(report)
        self.assertTrue(100 <= report["failed_requests"] < report["requests"], report)
        self.assertGreaterEqual(report["service_recovery_seconds"], 5)
        self.assert_nothing_is_left()

    def test_6_cancelled_drill_leaves_nothing(self):
        run_id, _ = self.start_drill()
        self.lab.pooldeck("run", "cancel", run_id, "--yes")
        outcome = eventually("the run ends", lambda: self.lab.json("run", "show", run_id)["outcome"], 600, interval=2)
        self.assertEqual(outcome, "cancelled")
        self.assert_nothing_is_left()

    def test_7_power_cut_is_measured_at_the_url(self):
        self.lab.kubectl("s01", "apply", "-f", "-", stdin=json.dumps(page_objects()))
        self.await_replicas()
        before = self.boot_id()
        preview = eventually("the drill can be planned", lambda: self.lab.pooldeck(*POWER_DRILL, "--plan-only"))
        self.assertIn("PodDisruptionBudgets", preview)
        run_id = self.lab.json(*POWER_DRILL, "--confirm", "web", "--no-wait")["run"]["id"]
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
