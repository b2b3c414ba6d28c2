#!/usr/bin/env python3
"""Renews certificates before and after they expire. A short validity period expires them; no clock is changed."""

import datetime
import json
import os
import re
import signal
import time
import unittest

from harness.lab import IMAGES, Scenario, eventually
from harness.writer import Writer

VIP = IMAGES.replace(".1:5000", ".241")
CONTROL_PLANES, WORKER = ("s46", "s47", "s48"), "s49"
# Long enough for a rolling renewal of three control planes on a busy machine.
SHORT_VALIDITY = "7m"
KUBELET_CERTIFICATE = "/var/lib/kubelet/pki/kubelet-client-current.pem"
# Prints a real kubelet certificate and key that are valid for one second.
ISSUE_EXPIRED = """
printf 'apiVersion: kubeadm.k8s.io/v1beta4\\nkind: ClusterConfiguration\\nkubernetesVersion: %s\\n' "$(kubeadm version -o short)" >/run/kubeadm.yaml
kubeadm kubeconfig user --config /run/kubeadm.yaml --org system:nodes --client-name system:node:{node} --validity-period 1s 2>/dev/null |
    sed -n 's/^ *client-.*-data: //p' | base64 -d"""


class Certificates(Scenario):
    servers, named_servers = 0, (*CONTROL_PLANES, WORKER)

    def set_validity(self, period: str):
        target = ("-n", "kube-system", "configmap", "kubeadm-config")
        config = self.lab.kubectl("s46", "get", *target, "-o", "jsonpath={.data.ClusterConfiguration}")
        config = re.sub(r"(?m)^certificateValidityPeriod: .*", f"certificateValidityPeriod: {period}", config)
        self.lab.kubectl("s46", "patch", *target, "-p", json.dumps({"data": {"ClusterConfiguration": config}}))

    def remaining(self) -> list[float]:
        """Returns the seconds until each certificate of each control plane expires, according to kubeadm."""
        check = "kubeadm certs check-expiration --kubeconfig /dev/null -o json 2>/dev/null"
        reports = [json.loads(self.lab.sh(name, check)) for name in CONTROL_PLANES]
        dates = [it["expirationDate"] for report in reports for it in report["certificates"] if not it["missing"]]
        return [datetime.datetime.fromisoformat(date).timestamp() - time.time() for date in dates]

    def await_preview(self, condition) -> str:
        def preview():
            text = self.lab.pooldeck("pool", "renew-certs", "web", "--plan-only")
            return condition(text) and text

        return eventually("the preview is as expected", preview, 300, interval=3)

    def await_success(self):
        def outcome():
            return max(self.lab.json("run", "list")["runs"], key=lambda run: run["id"])["outcome"]

        self.assertEqual(eventually("the run ends", outcome, 900, interval=5), "succeeded")

    def expire_certificates(self):
        """Replaces the control planes' certificates with ones that expire in 20 seconds, and waits for that."""
        for name in CONTROL_PLANES:
            config = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: $(kubeadm version -o short)\ncertificateValidityPeriod: 20s"
            self.lab.sh(name, f'echo "{config}" >/run/kubeadm.yaml; kubeadm certs renew all --config /run/kubeadm.yaml')
        eventually("the certificates expire", lambda: max(self.remaining()) < 0, interval=5)
        # The captain knows a real expiry date in advance, but would read these files only at its next probe.
        self.lab.pooldeck("server", "check", *CONTROL_PLANES, code=None)

    def renew_expired(self):
        self.await_preview(lambda text: "have expired on s46, s47, s48" in text and "Skips" not in text)
        started = time.monotonic()
        self.lab.pooldeck("pool", "renew-certs", "web", "--confirm", "web", "--wait")
        self.count("seconds_to_renew_expired", round(time.monotonic() - started))
        self.assertGreater(min(self.remaining()), 360 * 86400)
        for name in self.named_servers:
            eventually(f"{name} renews its lease", lambda: self.has_recent_lease(name), 180, interval=3)
        eventually("the pool is healthy", lambda: self.lab.json("pool", "show", "web")["state"] == "ready", 180, interval=3)

    def has_recent_lease(self, node: str) -> bool:
        renewed = self.lab.kubectl("s46", "-n", "kube-node-lease", "get", "lease", node, "-o", "jsonpath={.spec.renewTime}")
        return time.time() - datetime.datetime.fromisoformat(renewed).timestamp() < 15

    def test_1_rolling_renewal_survives_a_killed_captain_and_loses_no_write(self):
        create = ("pool", "create", "web", "--control-plane-server", *CONTROL_PLANES, "--server", WORKER, "--vip", VIP)
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*create, "--plan-only"), 300)
        self.lab.pooldeck(*create, "--yes", "--wait", timeout=1500)
        self.set_validity(SHORT_VALIDITY)
        self.await_preview(lambda text: "downtime" not in text and "healthy" not in text)
        with Writer(self.lab, "web") as writer:
            self.lab.pooldeck("pool", "renew-certs", "web", "--yes", "--no-wait")
            restarting = "grep -l pooldeck/certificates /etc/kubernetes/manifests/kube-apiserver.yaml"
            eventually("the second control plane restarts", lambda: self.lab.sh("s47", restarting), 300)
            os.kill(self.captain_pid(), signal.SIGKILL)
            self.await_success()
        self.assertLess(max(self.remaining()), 7 * 60)
        self.assertEqual(writer.lost(), [])
        self.assertLess(writer.longest_gap(), 10)
        self.count("writes", len(writer.acknowledged))
        self.count("longest_gap_ms", round(writer.longest_gap() * 1000))
        self.assertIn("pool renew-certs web", json.dumps(self.lab.json("alert", "list", "--check", code=2)))

    def test_2_renews_after_expiry_and_a_power_cut(self):
        self.set_validity("8760h")
        self.expire_certificates()
        for name in ("s47", WORKER):
            pem = self.lab.sh("s46", ISSUE_EXPIRED.format(node=name))
            self.lab.ctl("exec", name, "sh", "-c", f"cat >{KUBELET_CERTIFICATE}; sync", stdin=pem + "\n")
        # Connections that were opened before the expiry would otherwise keep etcd's quorum.
        for verb in ("off", "on"):
            for name in self.named_servers:
                self.lab.ctl(verb, name)
        self.lab.kubectl("s46", "--request-timeout=5s", "get", "nodes", code=1)
        self.renew_expired()
        self.assertEqual(self.lab.sh(WORKER, "ls /etc/kubernetes | grep bootstrap || true"), "")
        with Writer(self.lab, "web") as writer:
            eventually("writes are acknowledged", lambda: len(writer.acknowledged) > 20)
        self.assertEqual(writer.lost(), [])

    def test_3_captain_renews_a_running_pool_after_expiry(self):
        self.stop_captain()
        self.lab.new_store()
        self.lab.pooldeck("recover", "--from-servers", "--yes")
        self.assertEqual(self.lab.json("pool", "show", "web")["endpoint"], f"{VIP}:8443")
        # Nothing restarts here, as in a pool that was simply forgotten.
        self.expire_certificates()
        self.lab.pooldeck("pool", "set", "web", "--renew-certs", "auto")
        eventually("the captain starts a run", lambda: self.lab.json("run", "list")["runs"], interval=3)
        self.await_success()
        self.assertGreater(min(self.remaining()), 360 * 86400)
        self.lab.pooldeck("pool", "set", "web", "--renew-certs", "propose")


if __name__ == "__main__":
    unittest.main(verbosity=2)
