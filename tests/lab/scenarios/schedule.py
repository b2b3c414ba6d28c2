#!/usr/bin/env python3
"""Schedules hand a worker to a JupyterHub pool and back, and every pod that `--fit` promised runs, also after a failure."""

import datetime
import json
import time
import unittest

import yaml

from harness.lab import ARTIFACTS, IMAGES, Scenario, eventually, run

IMAGE = f"{IMAGES.split(':')[0]}:5005/jupyterhub:lab"
STUDENTS, TOKEN = 4, "only-for-the-lab"
FIT = ("--fit", f"{STUDENTS}x700m,1GiB", "--survive", "1")
CONFIG = f"""
import os
from jupyterhub.proxy import Proxy

class NoProxy(Proxy):  # No browser connects. The hub still waits for each server to answer.
    should_start = False
    routes = {{}}
    async def add_route(self, routespec, target, data): self.routes[routespec] = dict(routespec=routespec, target=target, data=data)
    async def delete_route(self, routespec): self.routes.pop(routespec, None)
    async def get_all_routes(self): return self.routes

c.JupyterHub.update(dict(
    proxy_class=NoProxy, spawner_class="kubespawner.KubeSpawner", authenticator_class="null", cleanup_servers=False,
    hub_ip="0.0.0.0", hub_connect_ip=os.environ["POD_IP"], tornado_settings=dict(slow_spawn_timeout=0, slow_stop_timeout=0),
    services=[dict(name="test", api_token="{TOKEN}")], load_roles=[dict(name="test", services=["test"], scopes=["admin:users", "admin:servers"])],
))
c.KubeSpawner.update(dict(
    image="{IMAGE}", cmd=["python3", "-m", "jupyterhub.singleuser", "--allow-root"], environment=dict(HOME="/tmp"),
    cpu_guarantee=0.7, mem_guarantee="1G", start_timeout=300, http_timeout=300,
))
"""


class Schedule(Scenario):
    servers, named_servers = 2, ("s07", "s08", "s09", "s10")

    def k(self, *args, **options) -> str:
        return self.lab.kubectl("s01", *args, **options)

    def workers(self, control_plane: str) -> set[str]:
        return {name for name, is_ready in self.lab.nodes(control_plane).items() if is_ready} - {control_plane}

    def await_workers(self, hub: int, batch: int):
        def has_settled():
            sizes = len(self.workers("s01")), len(self.workers("s02"))
            return sizes == (hub, batch) and all(run["outcome"] for run in self.lab.json("run", "list")["runs"])

        eventually(f"hub has {hub} workers and batch {batch}", has_settled, 420, interval=5)

    def api(self, method: str, path: str):
        request = f"Request('http://127.0.0.1:8081/hub/api/{path}', method='{method}', headers={{'Authorization': 'token {TOKEN}'}})"
        text = self.k("exec", "hub", "--", "python3", "-c", f"from urllib.request import *; print(urlopen({request}).read().decode(), end='')")
        return json.loads(text or "null")

    def log_in(self, *users: str):
        for user in users:
            self.api("POST", f"users/{user}")
            self.api("POST", f"users/{user}/server")
        is_ready = lambda user: self.api("GET", f"users/{user}")["servers"].get("", {}).get("ready")
        eventually("every notebook server answers", lambda: all(map(is_ready, users)), 300, interval=5)

    def notebooks(self) -> list[str]:
        """Returns the node of each running notebook pod."""
        return self.k("get", "pods", "-l", "component=singleuser-server", "--field-selector=status.phase=Running", "-o", "jsonpath={..nodeName}").split()

    def schedule(self, seconds: int) -> str:
        until = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=seconds)).isoformat()
        self.lab.pooldeck("pool", "schedule", "batch", "day", "--until", until, "--max-cores", "2", "--yes")
        return self.lab.pooldeck("pool", "schedule", "web", "class", "--until", until, *FIT, "--yes")

    def test_1_create(self):
        self.lab.configure(yaml.safe_load(run(ARTIFACTS / "jupyterhub-image", env=self.lab.env, timeout=1800)[0]))
        self.create("--control-plane-server", "s01", "--fit", f"{STUDENTS}x700m,1GiB", "--server", "s07", "s08")
        self.lab.pooldeck("pool", "create", "batch", "--control-plane-server", "s02", "--server", "s09", "s10", "--yes", "--wait")
        self.lab.pooldeck("fleet", "set", "--reserve-spares", "0")
        self.k("create", "configmap", "hub", f"--from-literal=config.py={CONFIG}")
        self.k("create", "rolebinding", "hub", "--clusterrole=edit", "--serviceaccount=default:default")
        container = {
            "name": "hub",
            "image": IMAGE,
            "command": ["python3", "-m", "jupyterhub", "-f", "/config/config.py"],
            "workingDir": "/tmp",
            "env": [{"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
            "volumeMounts": [{"name": "config", "mountPath": "/config"}],
        }
        spec = {"nodeName": "s01", "containers": [container], "volumes": [{"name": "config", "configMap": {"name": "hub"}}]}
        self.k("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hub"}, "spec": spec}))

    def test_2_shortage_is_reported_with_what_batch_can_spare(self):
        self.assertIn("batch can spare", self.lab.pooldeck("pool", "resize", "web", *FIT, "--plan-only", code=1))
        self.assertIn("overbooked", self.lab.pooldeck("pool", "schedule", "web", "class", "--until", "1h", *FIT, "--plan-only"))

    def test_3_schedules_hand_a_worker_over(self):
        started = time.monotonic()
        self.assertNotIn("overbooked", self.schedule(3600))
        self.await_workers(3, 1)
        self.count("handover_seconds", round(time.monotonic() - started))

    def test_4_promised_pods_run_before_and_after_a_failure(self):
        eventually("the hub answers", lambda: self.api("GET", "users") == [], 180, interval=2)
        self.log_in(*(f"student{number}" for number in range(STUDENTS)))
        nodes = self.notebooks()
        victim = max(nodes, key=nodes.count)
        self.lab.ctl("off", victim)
        eventually("the node is NotReady", lambda: victim not in self.workers("s01"), interval=2)
        self.log_in(*(f"again{number}" for number in range(nodes.count(victim))))
        self.assertEqual(len([node for node in self.notebooks() if node != victim]), STUDENTS)
        self.lab.ctl("on", victim)

    def test_5_worker_returns_after_the_class(self):
        self.k("delete", "pods", "-l", "component=singleuser-server", "--grace-period=1", "--timeout=180s")
        self.schedule(20)
        self.await_workers(2, 2)
        self.assertEqual({run["outcome"] for run in self.lab.json("run", "list")["runs"]}, {"succeeded"})
        self.assertEqual(self.lab.json("alert", "list", code=None)["alerts"], [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
