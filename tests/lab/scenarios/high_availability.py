#!/usr/bin/env python3
"""Three control planes without a virtual IP survive a power loss, and a cancelled create removes their etcd members."""

import json
import time
import unittest

from harness.lab import IMAGES, eventually
from harness.reboots import RebootScenario

WORKER = "s04"


class HighAvailability(RebootScenario):
    servers, named_servers = 2, (WORKER, "s05")
    lost = None

    def planes(self) -> list[str]:
        return sorted(server for server, claim in self.lab.claims().items() if claim.get("role") == "control-plane")

    def live_plane(self) -> str:
        return next(server for server in ("s01", "s02", "s05") if server != self.lost)

    def ready(self) -> int:
        planes = next(item for item in self.lab.json("pool", "list")["pools"] if item["name"] == "web")[
            "control_planes"
        ]
        self.assertEqual(planes["total"], 3)
        return planes["ready"]

    def deploy_page(self, name: str):
        """Creates a web server pod on the worker, and a Service for it."""
        labels = {"app": name}
        container = {
            "name": "page",
            "image": f"{IMAGES}/busybox:1",
            "command": ["httpd", "-f", "-p", "80", "-h", "/www"],
        }
        pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "labels": labels},
            "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
        }
        service = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name},
            "spec": {"selector": labels, "ports": [{"port": 80}]},
        }
        self.lab.kubectl(
            self.live_plane(),
            "apply",
            "-f",
            "-",
            stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": [pod, service]}),
        )

    def await_service(self, name: str, timeout: int):
        """Succeeds only if both the worker's kubelet and its kube-proxy reach an API server."""
        address = self.lab.kubectl(self.live_plane(), "get", "service", name, "-o", "jsonpath={.spec.clusterIP}")
        fetch = lambda: (
            "hello"
            in self.lab.kubectl(
                self.live_plane(), "exec", "first", "--", "timeout", "2", "wget", "-qO-", f"http://{address}"
            )
        )
        eventually(f"the Service {name} answers on {WORKER}", fetch, timeout)

    def heartbeat(self) -> str:
        return self.lab.kubectl(
            self.live_plane(), "-n", "kube-node-lease", "get", "lease", WORKER, "-o", "jsonpath={.spec.renewTime}"
        )

    def test_01_create_with_three_control_planes(self):
        self.lab.pooldeck(
            "pool", "create", "web", "--control-planes", 3, "--cores", 1, "--memory", "7GiB", "--yes", "--wait"
        )
        self.assertEqual(self.planes(), ["s01", "s02", "s05"])
        self.assertEqual(self.lab.members("web"), {"s01", "s02", "s05", WORKER})
        self.assertEqual(set(self.lab.nodes("s02").values()), {True})
        eventually("three control planes are Ready", lambda: self.ready() == 3)
        secrets = self.lab.kubectl("s01", "-n", "kube-system", "get", "secrets", "-o", "name")
        self.assertNotIn("kubeadm-certs", secrets, "uploaded certificates are deleted after the join")
        self.assertNotIn("bootstrap-token", secrets)

    def test_02_worker_fails_over(self):
        self.deploy_page("first")
        self.await_service("first", 60)
        # The kubelet and kube-proxy connect to the endpoint's first address in /etc/hosts.
        first = self.lab.sh(WORKER, "awk '/web.pooldeck.internal/ {print $1; exit}' /etc/hosts")
        address = {line.split()[1]: line.split()[0] for line in self.lab.ctl("list").splitlines()}
        type(self).lost = address[first]
        before = self.heartbeat()
        self.lab.ctl("off", self.lost)
        started = time.monotonic()
        self.deploy_page("second")
        self.await_service("second", 90)
        print(f"a new pod and its Service after {time.monotonic() - started:.0f} s without {self.lost}")
        eventually("the node lease is renewed", lambda: self.heartbeat() != before, 60)
        # Keep checking for longer than the node monitor grace period.
        while time.monotonic() - started < 75:
            self.assertTrue(
                self.lab.nodes(self.live_plane())[WORKER], f"{WORKER} is Ready after {time.monotonic() - started:.0f} s"
            )
            time.sleep(2)

    def test_03_degraded_control_plane_is_reported(self):
        eventually("two control planes are Ready", lambda: self.ready() == 2)
        self.assertIn("2 of 3 etcd voters are healthy", self.lab.pooldeck("alert", "list", code=None))

    def test_04_control_plane_rejoins(self):
        self.lab.ctl("on", self.lost)
        eventually("three control planes are Ready", lambda: self.ready() == 3, 240)

    def assert_all_clean(self):
        self.assertEqual([self.lab.leftovers(server) for server in self.lab.servers()], [[]] * 4)
        self.assertEqual(self.lab.claims(), {})

    def test_05_reboot_needs_no_downtime(self):
        self.assertNotIn("API downtime", self.await_plan())

    def test_06_destroy_cleans_servers(self):
        # A drain does not evict pods that have no controller.
        self.lab.kubectl("s01", "delete", "pod", "first", "second", "--ignore-not-found", "--timeout=60s")
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--yes", "--wait")
        self.assert_all_clean()

    def test_07_cancel_during_third_join_cleans_servers(self):
        run = str(
            self.lab.json(
                "pool", "create", "web", "--control-planes", 3, "--cores", 1, "--memory", "7GiB", "--yes", "--no-wait"
            )["run"]["id"]
        )
        joins = lambda: "s05  join: [etcd] Announced" in self.lab.pooldeck("run", "logs", run)
        eventually("the third etcd member is added", joins, 400)
        self.lab.pooldeck("run", "cancel", run, "--yes", "--confirm", "web")
        self.lab.pooldeck("run", "show", run, "--wait", code=130)
        self.assertEqual(
            self.lab.pooldeck("run", "logs", run).count("removed etcd member"), 2, "both joined members left etcd"
        )
        self.assert_all_clean()


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
