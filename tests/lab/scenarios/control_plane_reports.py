#!/usr/bin/env python3
"""Control-plane faults from public bug reports, with the same expectations as `lab=troubleshooting`."""

import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES

NET = IMAGES.rpartition(".")[0]
PLANES, WORKER = ("s01", "s02", "s05"), "s03"
MANIFESTS = "/etc/kubernetes/manifests"


class ControlPlaneReports(HealthScenario):
    servers, named_servers = 3, ("s05",)

    def test_0_create(self):
        planes = (word for name in PLANES for word in ("--control-plane-server", name))
        self.create(*planes, "--server", WORKER, "--vip", f"{NET}.241")

    def test_1_copy_of_a_manifest_replaces_the_original(self):
        """github.com/kubernetes/kubeadm/issues/2823"""
        manifest = f"{MANIFESTS}/kube-controller-manager.yaml"
        fault = f"sed 's/--leader-elect=true/--port=0/' {manifest} >/root/old; mv /root/old {manifest}.bak"
        self.replay("s05", fault, "kube-controller-manager.yaml.bak was not installed")

    def test_2_port_of_the_scheduler_is_in_use(self):
        """github.com/kubernetes/kubernetes/issues/101727"""
        fault = """printf 'defaults\n timeout client 1s\nfrontend other\n bind 127.0.0.1:10259\n' >/root/other.cfg
            systemctl stop kubelet; pkill -KILL -x kube-scheduler; sleep 1
            systemd-run --unit other haproxy -f /root/other.cfg; sleep 1; systemctl start kubelet"""
        self.replay("s05", fault, "haproxy listens on its port 10259", "systemctl stop other")

    def test_3_etcd_data_directory_is_lost(self):
        """github.com/etcd-io/etcd/issues/5422"""
        fault = "systemctl stop kubelet; pkill -KILL -x etcd; sleep 2; rm -r /var/lib/etcd/member; systemctl start kubelet"
        self.replay("s02", fault, "has lost its data")


if __name__ == "__main__":
    unittest.main(verbosity=2)
