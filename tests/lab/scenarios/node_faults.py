#!/usr/bin/env python3
"""Faults of nodes, the pod network, Services, SSH and webhooks: each is reported with its cause, and its repair clears it."""

import json
import re
import tempfile
import unittest

from harness.health import HealthScenario
from harness.lab import eventually, run

PEER, NODE = "s03", "s04"
CERTIFICATE = "/var/lib/kubelet/pki/kubelet-client-current.pem"
FLAGS = "/var/lib/kubelet/kubeadm-flags.env"
WEBHOOK = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: site-policy}
webhooks:
  - name: pods.policy.example.org
    sideEffects: None
    admissionReviewVersions: [v1]
    clientConfig: {service: {namespace: default, name: policy-engine}}
    rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
"""


class NodeFaults(HealthScenario):
    servers = 4

    def labels(self, node: str) -> dict:
        return json.loads(self.k("get", "node", node, "-o", "jsonpath={.metadata.labels}"))

    def repair(self, alert: dict, remedy: str, server=NODE):
        self.assertIn(f"run `pooldeck server repair {server}` to {remedy}", alert["hint"])
        self.assertIn(remedy, self.go("server", "repair", server))
        self.await_healthy()

    def run_kubeadm_hint(self, alert: dict):
        self.lab.sh("s01", re.search("`(kubeadm [^`]*)`", alert["hint"])[1])
        self.await_healthy(120)

    def assert_pods_work(self):
        self.start_pod("server", NODE, "httpd", "-f", "-h", "/www")
        self.start_pod("client", PEER, "sleep", "3600")
        self.await_pod("server")
        self.await_pod("client")
        address = self.k("get", "pod", "server", "-o", "jsonpath={.status.podIP}")
        self.k("exec", "client", "--", "timeout", "5", "wget", "-qO-", f"http://{address}/")
        self.k("delete", "pod", "server", "client")

    def test_01_create(self):
        self.create("--control-plane-server", "s01", "--server", PEER, "--server", NODE)
        self.assert_pods_work()

    def test_02_vxlan_is_blocked(self):
        for server in (NODE, "s01"):
            self.lab.sh(server, "iptables -I INPUT -p udp --dport 8472 -j DROP")
            self.assertIn("8472", self.await_alert(f"{server}/pod-network")["hint"])
            self.assertEqual([it for it in self.alerts() if "pod-network" in it], [f"{server}/pod-network"])
            self.lab.sh(server, "iptables -D INPUT -p udp --dport 8472 -j DROP")
            self.await_healthy()

    def test_03_forwarding_is_disabled(self):
        self.lab.sh(NODE, "sysctl -w net.ipv4.ip_forward=0")
        self.assertIn("ip_forward", self.await_alert(f"{NODE}/pod-network")["message"])
        self.go("server", "repair", NODE)
        self.await_healthy()

    def test_04_dns_service_is_deleted(self):
        self.k("-n", "kube-system", "delete", "service", "kube-dns")
        self.run_kubeadm_hint(self.await_alert("web/coredns"))

    def test_05_kube_proxy_is_deleted(self):
        self.k("-n", "kube-system", "delete", "daemonset", "kube-proxy")
        self.run_kubeadm_hint(self.await_alert("web/kube-proxy-missing"))

    def test_06_flannel_is_deleted(self):
        self.k("-n", "kube-flannel", "delete", "daemonset", "--all")
        self.await_alert("web/cni-missing")
        self.go("pool", "repair", "web")
        self.await_healthy(120)

    def test_07_containerd_is_stopped(self):
        self.lab.sh(NODE, "systemctl stop containerd")
        self.await_alert(f"{NODE}/not-ready")
        eventually("the cause is named", lambda: "containerd" in self.alerts()[f"{NODE}/not-ready"]["message"], 30)
        self.go("server", "repair", NODE)
        self.await_healthy()

    def test_08_refused_ssh_does_not_suggest_a_restore(self):
        rule = "INPUT -p tcp --dport 22 -j REJECT --reject-with tcp-reset"
        self.lab.sh("s01", f"iptables -I {rule}")
        self.await_alert("web/api-unreachable")
        eventually("the hint names SSH", lambda: "restore SSH access" in self.alerts()["web/api-unreachable"]["hint"], 30)
        self.lab.sh("s01", f"iptables -D {rule}")
        self.await_healthy(120)

    def test_09_node_deleted_by_hand(self):
        labels, cidr = self.labels(NODE), self.k("get", "node", NODE, "-o", "jsonpath={.spec.podCIDR}")
        self.k("delete", "node", NODE)
        self.repair(self.await_alert(f"{NODE}/node-missing"), "register its Node again")
        self.assertNotEqual(self.k("get", "node", NODE, "-o", "jsonpath={.spec.podCIDR}"), cidr)
        self.assertEqual(self.labels(NODE), labels)
        self.assert_pods_work()

    def test_10_kubelet_certificate_expired(self):
        with tempfile.TemporaryDirectory() as work:
            for name in ("ca.crt", "ca.key"):
                with open(f"{work}/{name}", "w") as file:
                    file.write(self.lab.sh("s01", f"cat /etc/kubernetes/pki/{name}") + "\n")
            subject = f"/O=system:nodes/CN=system:node:{NODE}"
            request = run("openssl", "req", "-new", "-newkey", "rsa:2048", "-nodes", "-keyout", f"{work}/key", "-subj", subject)[0]
            expired = run("openssl", "x509", "-req", "-CA", f"{work}/ca.crt", "-CAkey", f"{work}/ca.key", "-days", "0", stdin=request)[0]
            expired += run("cat", f"{work}/key")[0]
        self.lab.ctl("exec", NODE, "sh", "-c", f"cat >{CERTIFICATE}; sleep 1; systemctl restart kubelet || :", stdin=expired)
        alert = self.await_alert(f"{NODE}/kubelet-certificate")
        self.assertIn("expired", alert["message"])
        self.repair(alert, "renew its kubelet certificate")

    # https://github.com/flannel-io/flannel/issues/2253
    def test_11_sandboxes_fail_on_a_ready_node(self):
        self.lab.sh(NODE, "rm /run/flannel/subnet.env")
        self.start_pod("stuck", NODE, "sleep", "3600")
        alert = self.await_alert(f"{NODE}/pod-network")
        self.assertIn("subnet.env", alert["message"])
        self.repair(alert, "restart its pod network")
        self.await_pod("stuck")
        self.k("delete", "pod", "stuck")

    def test_12_webhook_without_a_backend(self):
        self.k("apply", "-f", "-", stdin=WEBHOOK)
        self.assertIn("pods.policy.example.org", self.await_alert("web/webhook")["message"])
        preview = self.lab.pooldeck("server", "maintain", NODE, "--until", "1h", "--reason", "test", "--plan-only")
        self.assertIn("pods.policy.example.org", preview)
        self.k("delete", "validatingwebhookconfiguration", "site-policy")
        self.await_healthy()

    def test_13_worker_reset_by_hand(self):
        self.lab.sh(NODE, "kubeadm reset --force")
        alert = self.await_alert(f"{NODE}/not-joined")
        self.assertIn("--confirm web", self.lab.pooldeck("server", "repair", NODE, "--yes", code=None))
        self.repair(alert, "join it again")
        self.assert_pods_work()

    # https://github.com/kubernetes/kubernetes/issues/108105
    def test_14_node_reports_another_address(self):
        original, other = "10.77.0.14", "10.77.0.214"
        use = lambda address: self.lab.sh(NODE, f"sed -i 's/--node-ip=[0-9.]*/--node-ip={address}/' {FLAGS}; systemctl restart kubelet")
        self.lab.sh(NODE, f"ip address add {other}/32 dev host0")
        use(other)
        alert = self.await_alert(f"{NODE}/node-address")
        self.assertIn(other, alert["message"])
        self.assertIn(f"--node-ip={original}", alert["hint"])
        use(original)
        self.lab.sh(NODE, f"ip address del {other}/32 dev host0")
        self.await_healthy()
        self.assert_pods_work()

    def test_15_control_plane_deleted_by_hand_is_healed_automatically(self):
        labels = self.labels("s01")
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", "1m", "--yes")
        self.k("delete", "node", "s01")
        self.await_alert("s01/node-missing")
        self.repair_by_itself()
        self.assertEqual(self.labels("s01"), labels)
        self.assertIn("control-plane", self.k("get", "node", "s01", "-o", "jsonpath={.spec.taints}"))

    def repair_by_itself(self):
        latest = lambda: max(self.lab.json("run", "list")["runs"], key=lambda it: it["id"])
        eventually("auto-heal repairs it", lambda: "auto-heal" in latest()["title"] and latest()["outcome"], 300, interval=2)
        self.assertEqual(latest()["outcome"], "succeeded")
        self.await_healthy()


if __name__ == "__main__":
    unittest.main(verbosity=2)
