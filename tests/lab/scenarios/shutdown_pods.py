#!/usr/bin/env python3
"""Pods get their hooks and grace periods in a shutdown, and return or are named; the power fails during a shutdown."""

import json
import os
import signal
import unittest

from harness.health import HealthScenario
from harness.lab import eventually
from harness.manifests import IMAGE, in_namespace, manifest, namespace

CONTROL_PLANE, WORKERS = "s01", ("s02", "s03")
MEMBERS = (CONTROL_PLANE, *WORKERS)

# Like many programs, this one exits with status 0 when it is interrupted.
IDLE = "trap 'exit 0' TERM; sleep 1d & wait"
IGNORES_SIGTERM = "exec sleep 1d"
# It needs longer than the default grace period.
DATABASE = (
    "stop() { trap '' TERM; echo term >>/data/log; sleep 35; echo clean >>/data/log; exit 0; };"
    "trap stop TERM; echo start >>/data/log; sleep 1d & wait"
)
SIDECAR = "trap 'echo sidecar >>/data/log; exit 0' TERM; sleep 1d & wait"
WEB_SERVER = f"httpd -f -vv -p 8080 2>>/data/log & {IDLE}"
# What the database's log gains from one clean stop and the next start.
CYCLE = ["prestop", "term", "clean", "sidecar", "start"]


def container(name: str, script: str, hook=None, **fields) -> dict:
    lifecycle = {"lifecycle": {"preStop": hook}} if hook else {}
    mounts = [{"name": "data", "mountPath": "/data"}]
    return {"name": name, "image": IMAGE, "command": ["sh", "-c", script], "volumeMounts": mounts, **lifecycle, **fields}


def spec(node: str, *containers: dict, grace=10, **fields) -> dict:
    """Returns a pod's spec. Its volume is an emptyDir, which is lost unless the same pod starts again."""
    return {
        "nodeSelector": {"kubernetes.io/hostname": node},
        "terminationGracePeriodSeconds": grace,
        "containers": containers,
        "volumes": [{"name": "data", "emptyDir": {}}],
        **fields,
    }


def pod(name: str, node: str, *containers: dict, **fields) -> dict:
    return manifest("v1", "Pod", name, spec=spec(node, *containers, **fields))


def job(name: str, retries: int) -> dict:
    template = {"spec": spec(WORKERS[1], container("work", IDLE), restartPolicy="Never")}
    return manifest("batch/v1", "Job", name, spec={"backoffLimit": retries, "template": template})


def database() -> dict:
    main = container("postgres", DATABASE, {"exec": {"command": ["sh", "-c", 'echo "prestop" >>/data/log']}})
    sidecar = container("logs", SIDECAR, restartPolicy="Always")
    labels = {"app": "postgres"}
    template = {"metadata": {"labels": labels}, "spec": spec(WORKERS[0], main, grace=120, initContainers=[sidecar])}
    return manifest("apps/v1", "StatefulSet", "postgres", spec={"selector": {"matchLabels": labels}, "template": template})


def web_server() -> dict:
    ports = [{"name": "admin", "containerPort": 8080}]
    server = container("server", WEB_SERVER, {"httpGet": {"path": "/quit", "port": "admin"}}, ports=ports)
    return pod("web", WORKERS[1], server, container("proxy", IDLE, {"sleep": {"seconds": 3}}))


class ShutdownPods(HealthScenario):
    servers = 3

    def apply(self, *objects: dict) -> str:
        return self.k("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def off(self) -> set[str]:
        return {line.split()[0] for line in self.lab.ctl("list").splitlines() if line.split()[-1] == "off"}

    def boot_ids(self) -> list[str]:
        return [self.lab.sh(server, "cat /proc/sys/kernel/random/boot_id") for server in MEMBERS]

    def log(self, name: str) -> str:
        return eventually(f"{name} runs", lambda: self.k("exec", name, "--", "cat", "/data/log"))

    def assert_pods_returned(self, stops: int):
        """Checks that the pods have their data, and that the hooks have run in that many shutdowns."""
        self.assertEqual(self.log("notebook"), "unsaved work\n")
        self.assertEqual(self.log("postgres-0").split(), ["start", *CYCLE * stops])
        self.assertEqual(self.log("web").count("url:/quit"), stops)

    def test_1_create(self):
        self.lab.ctl("bmc")
        self.create("--control-plane-server", CONTROL_PLANE, "--server", *WORKERS)
        self.apply(
            database(),
            web_server(),
            pod("notebook", WORKERS[0], container("jupyter", IDLE), restartPolicy="OnFailure"),
            pod("script", WORKERS[0], container("work", IDLE), restartPolicy="Never"),
            pod("stubborn", WORKERS[1], container("app", IGNORES_SIGTERM), grace=3),
            job("retried", retries=3),
            job("once", retries=0),
        )
        eventually("all pods are Ready", lambda: self.k("wait", "--for=condition=Ready", "pods", "--all").count("met") == 7)
        self.k("exec", "notebook", "--", "sh", "-c", "echo unsaved work >/data/log")

    def test_2_preview_names_the_pods_at_risk(self):
        def predicted(*options: str) -> dict[str, str]:
            plan = self.lab.json("pool", "shutdown", "web", "--plan-only", *options)
            return {workload["name"]: workload["result"] for workload in plan["workloads"]}

        expected = {"default/script": "cannot-start", "default/once": "uncertain", "default/retried": "uncertain"}
        eventually("the preview has the new pods", lambda: predicted() == expected, 30)
        self.assertEqual(predicted("--deadline", "5m")["default/postgres"], "may-be-killed")

    def test_3_shutdown_names_the_container_that_it_killed(self):
        output = self.go("pool", "shutdown", "web", code=1)
        self.assertIn("pod default/stubborn did not stop cleanly", output)
        self.assertIn("default/stubborn: container app was killed", output)
        self.assertNotIn("hook of container", output)
        self.assertEqual(self.off(), set(MEMBERS))

    def test_4_start_names_the_pods_that_did_not_return(self):
        output = self.go("pool", "start", "web", code=1)
        self.assertIn("default/Job/once and 1 more did not recover", output)
        self.assertIn("default/Pod/script has 0 of 1 pods available", output)
        self.assert_pods_returned(stops=1)

        status = json.loads(self.k("get", "job", "retried", "-o", "json"))["status"]
        self.assertEqual((status.get("succeeded"), status.get("ready")), (None, 1))

        self.k("delete", "pod/script", "pod/stubborn", "job/once", "job/retried", "--cascade=foreground")
        self.await_healthy(120)

    def test_5_hooks_run_without_an_api_server(self):
        self.lab.sh(CONTROL_PLANE, "systemctl stop kubelet; pkill -9 -x kube-apiserver")
        eventually("the preview knows of the outage", lambda: "API is unreachable" in self.lab.pooldeck("pool", "shutdown", "web", "--plan-only"))
        self.lab.pooldeck("fleet", "shutdown", "--deadline", "10m", "--no-backup", "--confirm", "fleet", "--wait")
        self.assertEqual(self.off(), set(MEMBERS))

        self.lab.pooldeck("fleet", "start", "--yes", "--wait")
        self.assertEqual(self.log("notebook"), "unsaved work\n")
        # Without the API server, a sidecar stops together with the other containers.
        self.assertCountEqual(self.log("postgres-0").split(), ["start", *CYCLE * 2])
        self.assertEqual(self.log("web").count("url:/quit"), 2)

    def test_6_shutdown_that_lost_power_stops_nothing_after_the_boot(self):
        # A storage service that takes minutes to stop holds the run in its power-off stage.
        engine = pod("engine", WORKERS[1], container("app", IGNORES_SIGTERM), grace=300)
        objects = namespace("storage-system"), *in_namespace("storage-system", engine)
        eventually("the namespace has its ServiceAccount", lambda: self.apply(*objects))
        self.k("-n", "storage-system", "wait", "--for=condition=Ready", "pod/engine", "--timeout=90s")
        self.await_healthy()
        self.lab.pooldeck("fleet", "shutdown", "--no-backup", "--confirm", "fleet", "--no-wait")
        eventually("the first worker is off", lambda: self.off() == {WORKERS[0]}, 240, interval=2)

        os.kill(self.captain_pid(), signal.SIGKILL)
        for server in MEMBERS:
            self.lab.ctl("off", server)
        for server in MEMBERS:
            self.lab.ctl("on", server)
        boots = self.boot_ids()

        # A client starts a captain, which finds the open shutdown. It gets time to do harm before the start.
        self.lab.pooldeck("server", "check", *MEMBERS, code=None)
        eventually("a captain runs", self.captain_pid)
        eventually("the nodes are Ready", lambda: self.lab.nodes(CONTROL_PLANE) == dict.fromkeys(MEMBERS, True), 180, interval=2)

        self.lab.pooldeck("fleet", "start", "--yes", "--wait")
        self.await_healthy(120)
        self.assertEqual([run["id"] for run in self.lab.json("run", "list")["runs"] if not run["outcome"]], [])
        self.assertEqual((self.off(), self.boot_ids()), (set(), boots))
        self.assertEqual(self.log("notebook"), "unsaved work\n")


if __name__ == "__main__":
    unittest.main(verbosity=2)
