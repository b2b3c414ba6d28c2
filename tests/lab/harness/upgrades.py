"""A scenario that starts at the previous Kubernetes minor version. Its first use compiles that version."""

import json
import threading
from contextlib import contextmanager

import yaml

from .lab import ARTIFACTS, IMAGES, Scenario, eventually, run
from .observe import processes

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
        cls.sources = yaml.safe_load(run(ARTIFACTS / "previous-release", env=cls.lab.env, timeout=3600)[0])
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
