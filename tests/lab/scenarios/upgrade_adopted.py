#!/usr/bin/env python3
"""A cluster that was built by hand is adopted, survives bad settings, and is upgraded with a borrowed spare."""

import unittest

from harness.lab import IMAGES, LAB_SOURCE, eventually, run
from harness.upgrades import PreviousRelease, api_flags, serving_replicas


class Adopted(PreviousRelease):
    """One control plane and one worker that were set up by hand, and a spare."""

    named_servers = ("s26", "s27", "s28")

    def test_1_adopt(self):
        self.configure()
        release = {"PREVIOUS_RELEASE": self.old.rsplit(".", 1)[0]}
        run(LAB_SOURCE.parent.parent / "benches/create-with-kubeadm", "create", "s26", "s27", env=self.lab.env | release)
        # pooldeck does not manage containerd on adopted nodes, and the smoke test's registry has no TLS.
        for name in ("s26", "s27"):
            self.lab.sh(name, f"cd /etc/containerd/certs.d; mkdir {IMAGES}; echo 'server = \"http://{IMAGES}\"' >{IMAGES}/hosts.toml")
        self.lab.sh("s27", "echo 'podPidsLimit: 999' >>/var/lib/kubelet/config.yaml; systemctl restart kubelet")
        self.pool("adopt", "--from", "s26")
        self.deploy()

    def test_2_bad_kubelet_setting_is_restored(self):
        self.kubectl("delete pdb guarded")
        self.configure(kubelet_configuration={"imageGCHighThresholdPercent": 101})
        self.assertIn("imageGCHighThresholdPercent", self.pool("reconfigure", code=3))
        self.assertEqual(self.lab.sh("s27", "systemctl is-active kubelet"), "active")
        self.cancel()

    def test_3_removed_api_and_manual_edit_stop_the_upgrade(self):
        flags = r"\n    - --event-ttl=3h\n    - --runtime-config=networking.k8s.io/v1beta1=true"
        self.lab.sh("s26", f"sed -i 's|^    - kube-apiserver$|&{flags}|' /etc/kubernetes/manifests/kube-apiserver.yaml")
        request = "get --raw=/apis/networking.k8s.io/v1beta1/servicecidrs"
        eventually("the API server serves the old API", lambda: self.kubectl(request), 300, interval=3)
        self.assertIn("servicecidrs.v1beta1.networking.k8s.io", self.pool("upgrade", "--version", self.new, code=3))
        self.cancel()
        output = self.pool("upgrade", "--version", self.new, "--allow-removed-apis", code=3)
        self.assertIn("kube-apiserver: --event-ttl", output)
        self.cancel()
        self.assertEqual(self.lab.sh("s26", "kubeadm version -o short"), self.old)

    def test_4_bad_control_plane_setting_is_restored_and_then_reverted(self):
        settings = api_flags("event-ttl=3h", "runtime-config=networking.k8s.io/v1beta1=false")
        bad = {"scheduler": {"extraArgs": [{"name": "no-such-flag", "value": "1"}]}}
        self.configure(cluster_configuration=settings | bad)
        self.assertIn("restored its previous manifests", self.pool("reconfigure", code=3))
        self.assertNotIn("no-such-flag", self.lab.sh("s26", "pgrep -a kube-scheduler"))
        self.cancel()
        self.configure(cluster_configuration=api_flags("event-ttl=3h"), kubelet_configuration={"maxPods": 77})
        self.pool("reconfigure")
        self.assertNotIn("no-such-flag", self.kubectl("-n kube-system get configmap kubeadm-config -o yaml"))
        self.assertEqual(self.values("nodes", "..capacity.pods"), {"77"})

    def test_5_surge_keeps_a_budget_that_one_worker_could_not(self):
        self.deploy()
        with serving_replicas() as counts:
            self.pool("upgrade", "--version", self.new, "--surge")
        self.assertEqual(min(counts), 2)
        self.assert_upgraded()
        self.assertEqual(self.lab.members("web"), {"s26", "s27"})
        self.assertEqual(self.lab.leftovers("s28"), [])
        self.assertEqual(self.values("nodes", "..capacity.pods"), {"77"})
        self.assertIn("--event-ttl=3h", self.api_server("s26"))
        self.assertEqual(self.kubelet_config("s27")["podPidsLimit"], 999)


if __name__ == "__main__":
    unittest.main(verbosity=2)
