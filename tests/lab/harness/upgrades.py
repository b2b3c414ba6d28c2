"""A scenario that starts at the previous Kubernetes minor version. Its first use compiles that version."""

import json
import re
import threading
from contextlib import contextmanager
from datetime import datetime

import yaml

from .lab import ARTIFACTS, IMAGES, CheckFailed, Scenario, eventually, run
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
# The steps of a rolling upgrade that run for one node at a time.
NODE_STEPS = {
    *("gate", "cordon", "await-pods", "drain", "retest-node", "uncordon", "verify-node"),
    *("upgrade-containerd", "upgrade-packages", "upgrade-control-plane", "upgrade-kubelet"),
}


def added_seconds(run_: dict, log: list[dict], node: str) -> float:
    """Returns the time that a node's upgrade took beyond its drain and kubeadm, and prints each step's duration.

    `run_` is from `run show`, and `log` has the lines of `run logs`. The node's time lasts from the start of its first
    step in NODE_STEPS to the end of its last. Two parts are subtracted: the `drain` step, and the time from kubeadm's
    first line of output to its last. The result therefore includes the wait for the workloads at the gate, the package
    installation, the kubelet's restart, the node's test, the gaps between steps and kubeadm's own startup. It excludes
    what runs once for the pool: the checks, the backup, `prepare-upgrade` and the verification.
    """
    at = lambda text: datetime.fromisoformat(text).timestamp()
    steps = [it for it in run_["steps"] if it["server"] == node and it["action"] in NODE_STEPS and it["started"] and it["ended"]]
    durations = [(it["action"], at(it["ended"]) - at(it["started"])) for it in steps]
    total = max(at(it["ended"]) for it in steps) - min(at(it["started"]) for it in steps)
    # kubeadm starts each line with its phase, such as `[upgrade/preflight]`.
    pattern = rf"  {node}  upgrade-(control-plane|kubelet): \[[a-z][\w/-]*\] "
    lines = [at(it["at"]) for it in log if re.search(pattern, it["text"])]
    if not lines:
        raise CheckFailed(f"the log of run {run_['id']} has no output of kubeadm on {node}")
    kubeadm, drain = max(lines) - min(lines), sum(seconds for action, seconds in durations if action == "drain")
    added, gaps = total - drain - kubeadm, total - sum(seconds for _, seconds in durations)
    print(f"\n{node}: {total:.1f} s = drain {drain:.1f} + kubeadm {kubeadm:.1f} + added {added:.1f}")
    print("  " + ", ".join(f"{name} {seconds:.1f}" for name, seconds in [*durations, ("between steps", gaps)]), flush=True)
    return added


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
