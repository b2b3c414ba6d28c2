#!/usr/bin/env python3
"""GPU servers, with invented sysfs entries and Kubernetes' sample device plugin."""

import json
import unittest

from harness.lab import IMAGES, Scenario, eventually

GPU_SERVERS = {"s07", "s08"}
INSTALL_GPUS = """
set -e
for slot in 0000:3b:00.0 0000:af:00.0; do
    mkdir -p /run/pci/$slot && cd /run/pci/$slot
    echo 0x030200 >class; echo 0x10de >vendor; echo 0x26b9 >device; ln -s ../nvidia driver
done
mount --bind /run/pci /sys/bus/pci/devices
ln -s /bin/true /usr/local/bin/nvidia-ctk
"""
CONTAINER = {
    "name": "train",
    "image": f"{IMAGES}/busybox:1",
    "command": ["sleep", "1000000"],
    "resources": {"limits": {"nvidia.com/gpu": 1}},
}
TRAIN = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "train"},
    "spec": {
        "selector": {"matchLabels": {"app": "train"}},
        "template": {
            "metadata": {"labels": {"app": "train"}},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [CONTAINER]},
        },
    },
}


class Gpus(Scenario):
    servers, named_servers = 2, (*sorted(GPU_SERVERS), "s09")

    def gpu_nodes(self) -> list[str]:
        query = "jsonpath={.items[*].metadata.name}"
        return self.lab.kubectl("s01", "get", "nodes", "-l", "pooldeck/gpu-count=2", "-o", query).split()

    def pod_nodes(self) -> list[str]:
        running = ("--field-selector", "status.phase=Running", "-o", "jsonpath={.items[*].spec.nodeName}")
        return self.lab.kubectl("s01", "get", "pods", *running).split()

    def await_run(self, title: str):
        outcome = lambda: next((it["outcome"] for it in self.lab.json("run", "list")["runs"] if title in it["title"]), None)
        self.assertEqual(eventually(f"`{title}` ends", outcome, 500, 3), "succeeded")

    def test_1_request_for_cores_leaves_gpu_servers_alone(self):
        grace_period = {"name": "node-monitor-grace-period", "value": "25s"}
        self.lab.configure({"cluster_configuration": {"controllerManager": {"extraArgs": [grace_period]}}})
        self.lab.configure(self.lab.serve_addon("nvidia-device-plugin"))
        for server in GPU_SERVERS:
            self.lab.sh(server, INSTALL_GPUS)
        self.lab.ctl("bmc")
        create = ("pool", "create", "web", "--control-plane-server", "s01", "--cores")
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*create, 4, "--plan-only"), 300)
        self.assertIn("GPU", self.lab.pooldeck(*create, 6, "--plan-only", code=1))
        self.lab.pooldeck(*create, 2, "--addon", "nvidia-device-plugin", "--yes", "--wait")
        self.assertEqual(self.lab.members("web") & GPU_SERVERS, set())

    def test_2_pending_gpu_pod_adds_one_gpu_server(self):
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "auto", "--min-cores", 2, "--max-cores", 16, "--yes")
        self.lab.kubectl("s01", "apply", "-f", "-", stdin=json.dumps(TRAIN))
        self.await_run("grow web by 1 server")
        self.assertEqual(eventually("the pod runs", self.pod_nodes), self.gpu_nodes())
        self.assertEqual(len(self.lab.nodes("s01")), 3)

    def test_3_dead_gpu_worker_is_replaced_by_another(self):
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "off", "--auto-heal", "auto", "--heal-after", "10s", "--yes")
        [first] = self.gpu_nodes()
        self.lab.ctl("disconnect", first)
        self.await_run(f"remove replaced {first}")
        self.assertEqual({first, *self.gpu_nodes()}, GPU_SERVERS)
        eventually("the pod moves", lambda: self.pod_nodes() == self.gpu_nodes())

    def test_4_alert_says_that_no_gpu_server_is_free(self):
        [last] = self.gpu_nodes()
        self.lab.ctl("disconnect", last)
        alerts = lambda: {it["id"]: it["message"] for it in self.lab.json("alert", "list", code=None)["alerts"]}
        eventually("auto-heal alerts", lambda: "2 GPUs" in alerts().get(f"{last}/heal-blocked", ""), 300, 3)
        self.assertEqual(len(self.lab.nodes("s01")), 3)


if __name__ == "__main__":
    unittest.main(verbosity=2)
