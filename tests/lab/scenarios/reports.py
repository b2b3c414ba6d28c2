#!/usr/bin/env python3
"""Node faults from public bug reports: each alert names the cause within two minutes, and its advice works as printed."""

import unittest

from harness.health import HealthScenario

WORKER = "s02"


class Reports(HealthScenario):
    servers = 2

    def test_0_create(self):
        self.create("--control-plane-server", "s01", "--server", WORKER)

    def test_1_kubelet_configuration_is_missing(self):
        """github.com/kubernetes/kubernetes/issues/73779"""
        self.replay(WORKER, "rm /var/lib/kubelet/config.yaml; systemctl restart kubelet", "config.yaml is missing")

    def test_2_cri_plugin_is_disabled(self):
        """github.com/containerd/containerd/issues/4581"""
        fault = """echo 'disabled_plugins = ["cri"]' >/etc/containerd/config.toml; systemctl restart containerd kubelet"""
        self.replay(WORKER, fault, "/etc/containerd/config.toml differs")

    def test_3_coredns_forwards_to_itself(self):
        """github.com/coredns/coredns/issues/2087"""
        kubectl = "kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system"
        restart = f"{kubectl} delete pods -l k8s-app=kube-dns --wait=false"
        edit = lambda old, new: f"{kubectl} get cm coredns -o yaml | sed 's|forward . {old}|forward . {new}|' | {kubectl} replace -f -; {restart}"
        self.replay("s01", edit("/etc/resolv.conf", "127.0.0.1"), "Loop", edit("127.0.0.1", "/etc/resolv.conf"))

    def test_4_host_name_has_changed(self):
        """github.com/canonical/microk8s/issues/3753"""
        self.replay(WORKER, "hostname renamed; systemctl restart kubelet", "host name has changed to renamed")

    def test_5_cni_plugin_is_missing(self):
        """github.com/flannel-io/flannel/issues/1730"""
        self.lab.sh(WORKER, "rm /opt/cni/bin/flannel")
        self.start_pod("new", WORKER, "sleep", "3600")
        self.replay(WORKER, "true", "flannel")
        self.await_pod("new")

    def test_6_cpu_manager_checkpoint_is_corrupt(self):
        """github.com/kubernetes/kubernetes/issues/84783"""
        state = "/var/lib/kubelet/cpu_manager_state"
        self.replay(WORKER, f"truncate -s 20 {state}; systemctl restart kubelet", "cpu_manager_state", f"rm {state}")

    def test_7_database_of_containerd_is_corrupt(self):
        """github.com/containerd/containerd/issues/3347"""
        database = "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db"
        fault = f"""systemctl stop containerd; cp {database} /root/meta.db
            dd if=/dev/urandom of={database} bs=4096 count=2 conv=notrunc; systemctl start --no-block containerd"""
        self.replay(WORKER, fault, "invalid database", f"cp /root/meta.db {database}")


if __name__ == "__main__":
    unittest.main(verbosity=2)
