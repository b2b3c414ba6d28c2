#!/usr/bin/env python3
"""Reconfigures pools at the previous Kubernetes minor version and upgrades them. The first run compiles that version."""

import json
import os
import signal
import threading
import time
import unittest
from contextlib import contextmanager

import yaml

from harness.lab import IMAGES, LAB_SOURCE, Scenario, eventually, run
from harness.observe import processes
from harness.writer import Writer

VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.221"
# A replica serves only after five seconds, so evicting too early leaves fewer than two httpd processes.
WORKLOAD = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: guarded}}
spec:
  replicas: 3
  selector: {{matchLabels: {{app: guarded}}}}
  template:
    metadata: {{labels: {{app: guarded}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: httpd
          image: {IMAGES.replace(":5000", ":5001")}/busybox:1
          command: [sh, -c, "sleep 5; exec httpd -f -h /www -r guarded"]
          readinessProbe: {{tcpSocket: {{port: 80}}, periodSeconds: 2}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{name: guarded}}
spec: {{minAvailable: 2, selector: {{matchLabels: {{app: guarded}}}}}}
"""


def api_flags(*flags: str, **fields) -> dict:
    arguments = [dict(zip(("name", "value"), flag.split("=", 1))) for flag in flags]
    return {"apiServer": {"extraArgs": arguments, **fields}}


@contextmanager
def serving_replicas():
    """Yields the set of replica counts seen so far. It reads the process table, so it does not depend on the API."""
    counts, done = set(), threading.Event()

    def sample():
        while not done.wait(1):
            counts.add(sum(args[:1] == ["httpd"] and "guarded" in args for args in processes().values()))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield counts
    finally:
        done.set()
        thread.join()


class PreviousRelease(Scenario):
    servers = 0

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.plane = cls.named_servers[0]
        cls.original = (cls.lab.inventory / "hosts.yaml").read_text()
        cls.sources = yaml.safe_load(run(LAB_SOURCE / "previous-release", env=cls.lab.env, timeout=3600)[0])
        cls.old = cls.sources["version"]
        cls.new = yaml.safe_load(cls.original)["all"]["children"]["rack"]["vars"]["pooldeck_kubernetes"]["version"]

    def configure(self, **overrides):
        inventory = yaml.safe_load(self.original)
        inventory["all"]["children"]["rack"]["vars"]["pooldeck_kubernetes"] |= self.sources | overrides
        (self.lab.inventory / "hosts.yaml").write_text(yaml.safe_dump(inventory))
        self.stop_captain()
        self.lab.pooldeck("server", "check")

    def pool(self, verb: str, *args, code=0, wait="--wait") -> str:
        request = ("pool", verb, "web", *args)
        eventually(f"{verb} can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300, interval=3)
        return self.lab.pooldeck(*request, "--yes", "--confirm", "web", wait, code=code, timeout=3600)

    def last_run(self) -> dict:
        return max(self.lab.json("run", "list")["runs"], key=lambda it: it["id"])

    def cancel(self):
        self.lab.pooldeck("run", "cancel", self.last_run()["id"], "--yes")
        eventually("the run ends", lambda: self.last_run()["outcome"], 300, interval=3)

    def kubectl(self, command: str) -> str:
        return self.lab.kubectl(self.plane, *command.split())

    def values(self, objects: str, path: str) -> set[str]:
        return set(self.kubectl(f"get {objects} -o jsonpath={{{path}}}").split())

    def api_server(self, server: str) -> str:
        return self.lab.sh(server, "pgrep -a kube-apiserver")

    def kubelet_config(self, node: str) -> dict:
        return json.loads(self.kubectl(f"get --raw /api/v1/nodes/{node}/proxy/configz"))["kubeletconfig"]

    def deploy(self):
        self.lab.kubectl(self.plane, "apply", "-f", "-", stdin=WORKLOAD)
        self.kubectl("rollout status deployment/guarded --timeout=300s")

    def assert_upgraded(self):
        self.assertEqual(self.values("nodes", "..kubeletVersion"), {self.new})
        images = self.values("pods -n kube-system", "..spec.containers[*].image")
        self.assertEqual({image.split(":")[-1] for image in images if "/kube-" in image}, {self.new})
        self.assertEqual(self.values("nodes", "..spec.unschedulable"), set())
        self.assertEqual(self.lab.json("pool", "show", "web")["version"], self.new)


class Upgrade(PreviousRelease):
    planes, workers = ("s21", "s22", "s23"), ("s24", "s25")
    named_servers = planes + workers

    def test_1_create(self):
        self.configure(
            cluster_configuration=api_flags("event-ttl=2h"),
            kubelet_configuration={"maxPods": 77},
            kube_proxy_configuration={"iptables": {"syncPeriod": "41s"}},
        )
        self.pool("create", "--control-planes", 3, "--vip", VIP, "--server", *self.workers)
        self.assertEqual(self.values("nodes", "..kubeletVersion"), {self.old})
        self.deploy()

    def test_2_upgrade_survives_a_killed_captain(self):
        started = time.monotonic()
        with Writer(self.lab, "web") as writer, serving_replicas() as counts:
            self.pool("upgrade", "--version", self.new, wait="--no-wait")
            markers = self.lab.dir / "servers/s22/var-lib/pooldeck/made"
            eventually("kubeadm runs on s22", lambda: "kubeadm-upgrade" in markers.read_text(), 1200)
            os.kill(eventually("a captain is running", self.captain_pid), signal.SIGKILL)
            self.lab.pooldeck("run", "show", self.last_run()["id"], "--wait", timeout=3600)
        self.assertEqual(self.last_run()["outcome"], "succeeded")
        self.assert_upgraded()
        self.assertEqual(min(counts), 2)
        self.assertEqual(writer.lost(), [])
        self.count("upgrade_seconds", round(time.monotonic() - started))
        self.count("acknowledged_writes", len(writer.acknowledged))
        self.count("longest_write_gap_ms", round(writer.longest_gap() * 1000))

    def test_3_settings_survive(self):
        self.assertEqual(self.values("nodes", "..capacity.pods"), {"77"})
        self.assertIn("--event-ttl=2h", self.api_server("s23"))
        self.assertIn("syncPeriod: 41s", self.kubectl("-n kube-system get configmap kube-proxy -o yaml"))
        self.assertIn("requiredDuringScheduling", self.kubectl("-n kube-system get deployment coredns -o yaml"))
        self.assertIn("kubelet", self.lab.sh("s24", "apt-mark showhold"))
        self.assertIn("already runs", self.lab.pooldeck("pool", "upgrade", "web", "--version", self.new, "--plan-only"))

    def test_4_reconfigure_applies_and_reverts_overrides(self):
        self.configure(
            cluster_configuration=api_flags("max-requests-inflight=500", certSANs=["api.example"]),
            kubelet_configuration={"podPidsLimit": 999},
        )
        proxies = self.values("pods -n kube-system -l k8s-app=kube-proxy", "..metadata.uid")
        with Writer(self.lab, "web") as writer, serving_replicas() as counts:
            self.pool("reconfigure")
        self.assertEqual((min(counts), writer.lost()), (2, []))
        for name in self.planes:
            self.assertIn("--max-requests-inflight=500", self.api_server(name))
            self.assertNotIn("--event-ttl", self.api_server(name))
            self.lab.kubectl(name, "--server=https://127.0.0.1:6443", "--tls-server-name=api.example", "get", "--raw=/readyz")
        self.assertEqual(self.values("nodes", "..capacity.pods"), {"110"})
        self.assertEqual(self.kubelet_config("s24")["podPidsLimit"], 999)
        self.assertNotIn("41s", self.kubectl("-n kube-system get configmap kube-proxy -o yaml"))
        self.assertFalse(proxies & self.values("pods -n kube-system -l k8s-app=kube-proxy", "..metadata.uid"))
        self.count("longest_reconfigure_write_gap_ms", round(writer.longest_gap() * 1000))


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
