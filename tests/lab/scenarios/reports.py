#!/usr/bin/env python3
"""Faults from public bug reports: each alert names the cause within two minutes, and its advice works as printed."""

import re
import shlex
import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES

NET = IMAGES.rpartition(".")[0]
PLANES, WORKER = ("s01", "s02", "s05"), "s03"
MANIFESTS = "/etc/kubernetes/manifests"


class Reports(HealthScenario):
    servers, named_servers = 3, ("s05",)

    def replay(self, server: str, fault: str, cause: str, manual_fix: str = ""):
        """Injects a fault and follows the alert's advice. `manual_fix` is for advice that leaves a step to the operator."""
        self.lab.sh(server, fault)
        hint = self.await_cause("", cause)["hint"]
        if manual_fix:
            self.lab.sh(server, manual_fix)
        for command in re.findall(r"`([^`]+)`", hint):
            program, *args = shlex.split(command)
            if program != "pooldeck":
                self.lab.sh(server, f"KUBECONFIG=/etc/kubernetes/admin.conf {command}")
            elif self.alerts():
                # The lab adds the store and the inventory itself.
                self.go(*shlex.split(re.sub(r"--(store|inventory) \S+", "", shlex.join(args))))
        self.await_healthy(150)

    def test_00_create(self):
        planes = (word for name in PLANES for word in ("--control-plane-server", name))
        self.create(*planes, "--server", WORKER, "--vip", f"{NET}.241")

    def test_01_kubelet_configuration_is_missing(self):
        """github.com/kubernetes/kubernetes/issues/73779"""
        self.replay(WORKER, "rm /var/lib/kubelet/config.yaml; systemctl restart kubelet", "config.yaml is missing")

    def test_02_cri_plugin_is_disabled(self):
        """github.com/containerd/containerd/issues/4581"""
        fault = """echo 'disabled_plugins = ["cri"]' >/etc/containerd/config.toml; systemctl restart containerd kubelet"""
        self.replay(WORKER, fault, "/etc/containerd/config.toml differs")

    def test_03_coredns_forwards_to_itself(self):
        """github.com/coredns/coredns/issues/2087"""
        kubectl = "kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system"
        restart = f"{kubectl} delete pods -l k8s-app=kube-dns --wait=false"
        edit = lambda old, new: f"{kubectl} get cm coredns -o yaml | sed 's|forward . {old}|forward . {new}|' | {kubectl} replace -f -; {restart}"
        self.replay("s01", edit("/etc/resolv.conf", "127.0.0.1"), "Loop", edit("127.0.0.1", "/etc/resolv.conf"))

    def test_04_copy_of_a_manifest_replaces_the_original(self):
        """github.com/kubernetes/kubeadm/issues/2823"""
        manifest = f"{MANIFESTS}/kube-controller-manager.yaml"
        fault = f"sed 's/--leader-elect=true/--port=0/' {manifest} >/root/old; mv /root/old {manifest}.bak"
        self.replay("s05", fault, "kube-controller-manager.yaml.bak was not installed")

    def test_05_port_of_the_scheduler_is_in_use(self):
        """github.com/kubernetes/kubernetes/issues/101727"""
        fault = """printf 'defaults\n timeout client 1s\nfrontend other\n bind 127.0.0.1:10259\n' >/root/other.cfg
            systemctl stop kubelet; pkill -KILL -x kube-scheduler; sleep 1
            systemd-run --unit other haproxy -f /root/other.cfg; sleep 1; systemctl start kubelet"""
        self.replay("s05", fault, "haproxy listens on its port 10259", "systemctl stop other")

    def test_06_host_name_has_changed(self):
        """github.com/canonical/microk8s/issues/3753"""
        self.replay(WORKER, "hostname renamed; systemctl restart kubelet", "host name has changed to renamed")

    def test_07_cni_plugin_is_missing(self):
        """github.com/flannel-io/flannel/issues/1730"""
        self.lab.sh(WORKER, "rm /opt/cni/bin/flannel")
        self.start_pod("new", WORKER, "sleep", "3600")
        self.replay(WORKER, "true", "flannel")
        self.await_pod("new")

    def test_08_etcd_data_directory_is_lost(self):
        """github.com/etcd-io/etcd/issues/5422"""
        fault = "systemctl stop kubelet; pkill -KILL -x etcd; sleep 2; rm -r /var/lib/etcd/member; systemctl start kubelet"
        self.replay("s02", fault, "has lost its data")

    def test_09_cpu_manager_checkpoint_is_corrupt(self):
        """github.com/kubernetes/kubernetes/issues/84783"""
        state = "/var/lib/kubelet/cpu_manager_state"
        self.replay(WORKER, f"truncate -s 20 {state}; systemctl restart kubelet", "cpu_manager_state", f"rm {state}")

    def test_10_database_of_containerd_is_corrupt(self):
        """github.com/containerd/containerd/issues/3347"""
        database = "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db"
        fault = f"""systemctl stop containerd; cp {database} /root/meta.db
            dd if=/dev/urandom of={database} bs=4096 count=2 conv=notrunc; systemctl start --no-block containerd"""
        self.replay(WORKER, fault, "invalid database", f"cp /root/meta.db {database}")


if __name__ == "__main__":
    unittest.main(verbosity=2)
