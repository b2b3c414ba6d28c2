#!/usr/bin/env python3
"""A pool across two routed subnets, with Debian 12 and 13, is created, resized, destroyed and replaced."""

import itertools
import json
import unittest

from harness.lab import IMAGES, Scenario, eventually

# Replies with the client's address, which reveals NAT between pods.
ECHO = r"""mkdir /www/cgi-bin
printf '#!/bin/sh\necho\necho $REMOTE_ADDR\n' >/www/cgi-bin/client
chmod +x /www/cgi-bin/client
head -c 100000 /dev/zero >/www/large
exec httpd -f -p 0.0.0.0:80 -h /www"""
DAEMON_SET = {
    "apiVersion": "apps/v1",
    "kind": "DaemonSet",
    "metadata": {"name": "echo"},
    "spec": {
        "selector": {"matchLabels": {"app": "echo"}},
        "template": {
            "metadata": {"labels": {"app": "echo"}},
            "spec": {
                "terminationGracePeriodSeconds": 0,
                "tolerations": [{"key": "node-role.kubernetes.io/control-plane"}],
                "containers": [{"name": "echo", "image": f"{IMAGES}/busybox:1", "command": ["sh", "-c", ECHO]}],
            },
        },
    },
}


class Subnets(Scenario):
    servers, named_servers = 1, ("r01", "r02")

    def pool(self, *args):
        self.lab.pooldeck("pool", *args, "--yes", "--wait")

    def create(self, pool: str, plane: str, worker: str):
        self.lab.pooldeck("server", "check")
        self.pool("create", pool, "--control-plane-server", plane, "--server", worker)
        self.lab.kubectl(plane, "create", "--validate=false", "-f", "-", stdin=json.dumps(DAEMON_SET))

    def assert_pod_traffic(self, plane: str, *workers: str):
        """Checks that the cluster has exactly these nodes, and that pods on each pair of them reach each other."""
        nodes = {plane, *workers}
        self.assertEqual(self.lab.nodes(plane), dict.fromkeys(nodes, True))

        def running():
            items = json.loads(self.lab.kubectl(plane, "get", "pods", "-o", "json"))["items"]
            found = [pod for pod in items if pod["status"]["phase"] == "Running" and pod["spec"]["nodeName"] in nodes]
            return len(found) == len(nodes) and [(pod["metadata"]["name"], pod["status"]["podIP"]) for pod in found]

        for (pod, source), (_, target) in itertools.permutations(eventually("every node runs a pod", running), 2):
            # The large file needs full-size packets, so it fails with a wrong MTU.
            get = f"timeout 3 wget -qO- http://{target}"
            script = f"{get}/large >/dev/null && {get}/cgi-bin/client"
            fetch = lambda: self.lab.kubectl(plane, "exec", pod, "--", "sh", "-c", script)
            self.assertEqual(eventually(f"{source} reaches {target}", fetch, 30).strip(), source)

    def assert_clean(self, *servers: str):
        self.assertEqual([found for server in servers for found in self.lab.leftovers(server)], [])

    def assert_run_skipped_worker(self, changed: str, untouched: str):
        """Checks the latest run's plan, and the untouched worker's own log of applied steps."""
        number = max(run["id"] for run in self.lab.json("run", "list")["runs"])
        targets = {step["server"] for step in self.lab.json("run", "show", number)["steps"]}
        self.assertIn(changed, targets)
        self.assertNotIn(untouched, targets)
        # Steps are numbered. The log also lists uploads such as the state backup, which a worker may hold.
        runs = self.lab.sh(untouched, "awk '$2 ~ /^[0-9]+$/ {print $1}' /var/lib/pooldeck/applied").split()
        self.assertIn(str(number - 1), runs, "the run that added the worker is logged")
        self.assertNotIn(str(number), runs)

    def test_1_create(self):
        releases = [self.lab.sh(server, ". /etc/os-release; echo $VERSION_ID") for server in ("s01", "r01")]
        self.assertEqual(releases, ["12", "13"])
        self.assertIn(" via ", self.lab.sh("s01", "ip route get $(getent hosts r01.lab | cut -d ' ' -f 1)"))
        self.create("web", "s01", "r01")
        self.assert_pod_traffic("s01", "r01")

    def test_2_grow_changes_no_other_worker(self):
        self.pool("resize", "web", "--add", "r02")
        self.assert_run_skipped_worker(changed="r02", untouched="r01")
        self.assert_pod_traffic("s01", "r01", "r02")

    def test_3_shrink(self):
        self.pool("resize", "web", "--remove", "r01", "--confirm", "web")
        self.assert_run_skipped_worker(changed="r01", untouched="r02")
        self.assert_clean("r01")
        self.assert_pod_traffic("s01", "r02")

    def test_4_destroy(self):
        self.pool("destroy", "web", "--confirm", "web")
        self.assert_clean("s01", "r02")

    def test_5_reuse_with_swapped_roles(self):
        self.create("batch", "r01", "s01")
        self.assert_pod_traffic("r01", "s01")


if __name__ == "__main__":
    unittest.main(verbosity=2)
