#!/usr/bin/env python3
"""Pods that wait for a volume, crashing pods with a PDB, a webhook without a backend, and a slow CNI pod."""

import json
import time
import unittest

from harness.lab import IMAGES, Scenario, eventually

FIRST, SECOND, SPARE = "s03", "s04", "s02"
REMOVE = ("pool", "resize", "web", "--remove", SECOND, "--shrink")
WEBHOOK = "pods.policy.example.org"
# Longer than the two minutes after which a wait without progress ends.
READY_TIMEOUT = 150
# Holds new Flannel pods in an init container until the host has this file.
GATE = "/run/flannel/go"
SLOW_FLANNEL = {
    "updateStrategy": {"type": "OnDelete", "rollingUpdate": None},
    "template": {
        "spec": {
            "initContainers": [
                {
                    "name": "slow",
                    "image": f"{IMAGES}/busybox:1",
                    "command": ["sh", "-c", f"until [ -e {GATE} ]; do sleep 1; done"],
                    "volumeMounts": [{"name": "state", "mountPath": "/run/flannel"}],
                }
            ]
        }
    },
}


class SlowAndBlocked(Scenario):
    servers = 4

    def kubectl(self, command: str, *args, **options):
        return self.lab.kubectl("s01", *command.split(), *args, **options)

    def create(self, api: str, kind: str, name: str, **fields):
        manifest = {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("apply -f -", stdin=json.dumps(manifest))

    def deploy(self, name: str, replicas: int, script="sleep 1000000", cpu="0", claim=None):
        container = {"name": "c", "image": f"{IMAGES}/busybox:1", "command": ["sh", "-c", script]}
        pod = {"terminationGracePeriodSeconds": 1, "containers": [{**container, "resources": {"requests": {"cpu": cpu}}}]}
        if claim:
            pod["volumes"] = [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]
            pod["containers"][0]["volumeMounts"] = [{"name": "v", "mountPath": "/v"}]
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        self.create("apps/v1", "Deployment", name, spec=spec)

    def pods(self, app: str, node=None) -> list[dict]:
        pods = json.loads(self.kubectl(f"get pods -A -l app={app} -o json"))["items"]
        return [pod for pod in pods if node in (None, pod["spec"].get("nodeName"))]

    def pool(self) -> dict:
        return self.lab.json("pool", "show", "web")

    def autoscale(self) -> dict:
        decisions = self.pool()["automation"]["decisions"]
        return next((it for it in decisions if it["automation"] == "autoscale"), {})

    def start(self, *request):
        start = lambda: self.lab.json(*request, "--yes", "--confirm", "web", "--no-wait")["run"]["id"]
        type(self).run_id = eventually("the run is accepted", start, 60)

    def show(self) -> str:
        return self.lab.pooldeck("run", "show", self.run_id)

    def await_state(self, state: str, timeout: int):
        has_state = lambda: self.lab.json("run", "show", self.run_id)["state"] == state
        eventually(f"the run is {state}", has_state, timeout, interval=2)

    def assert_spare_is_not_added(self):
        self.assertIn("pooldeck/startup", self.kubectl(f"get node {SPARE} -o jsonpath={{.spec.taints[*].key}}"))
        self.assertIsNone(self.lab.json("run", "show", self.run_id)["outcome"])

    def test_1_scale_up_ignores_pods_that_wait_for_a_volume(self):
        request = ("pool", "create", "web", "--control-plane-server", "s01", "--server", FIRST, SECOND)
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--wait")
        self.lab.pooldeck("fleet", "set", "--reserve-spares", 0, "--ready-timeout", f"{READY_TIMEOUT}s")
        claim = {"storageClassName": "fast", "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.create("v1", "PersistentVolumeClaim", "records", spec=claim)
        self.deploy("records", 6, cpu="500m", claim="records")
        eventually("six pods wait for a volume", lambda: "6 wait for a volume" in self.lab.pooldeck("pool", "show", "web"))
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "propose", "--scale-down-utilization", 0)
        self.assertEqual(eventually("autoscale decides", self.autoscale)["state"], "idle")

        self.deploy("hungry", 6, cpu="400m")
        eventually("growth is proposed", lambda: self.autoscale().get("state") == "proposed")
        hungry = sum("nodeName" not in pod["spec"] for pod in self.pods("hungry"))
        self.assertRegex(self.autoscale()["reason"], rf"^{hungry} pods? cannot be scheduled: add {SPARE}")
        self.assertEqual(self.pool()["pending_causes"], {"capacity": hungry, "volume": 6, "scheduling_gate": 0, "other": 0})
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "off")
        self.kubectl("delete deployment records hungry")

    def test_2_only_the_strict_budget_blocks_crashing_pods(self):
        self.kubectl(f"cordon {FIRST}")
        for name, policy in (("broken", "IfHealthyBudget"), ("lenient", "AlwaysAllow")):
            self.deploy(name, 2, "exit 1")
            spec = {"minAvailable": 1, "unhealthyPodEvictionPolicy": policy, "selector": {"matchLabels": {"app": name}}}
            self.create("policy/v1", "PodDisruptionBudget", name, spec=spec)

        def backing_off():
            # The next restart, which makes a pod Ready for a moment, is then 40 seconds away.
            pods = self.pods("broken", SECOND) + self.pods("lenient", SECOND)
            containers = [it for pod in pods for it in pod["status"].get("containerStatuses", [])]
            return sum(it["restartCount"] >= 3 and not it["ready"] for it in containers) == 4

        eventually("four pods are crash-looping", backing_off, 180)
        self.kubectl(f"uncordon {FIRST}")
        preview = lambda: self.lab.pooldeck(*REMOVE, "--plan-only")
        eventually("the preview says that waiting will not help", lambda: "unhealthy" in preview(), 30)
        rows = {row["name"]: row for row in self.lab.json(*REMOVE, "--plan-only")["workloads"]}
        self.assertEqual(rows["default/broken"]["blocked_by"], ["default/broken"])
        self.assertEqual(rows["default/lenient"]["blocked_by"], [])
        self.assertNotIn("PDB default/lenient", preview())

        broken = lambda: {pod["metadata"]["uid"] for pod in self.pods("broken", SECOND)}
        before = broken()
        self.start(*REMOVE)
        is_blocked = lambda: not self.pods("lenient", SECOND) and "PDB default/broken" in self.show()
        eventually("only the strict PDB blocks the drain", is_blocked, 60)
        self.assertIn("waiting will not help", self.show())
        self.assertEqual(broken(), before)

        self.lab.pooldeck("run", "cancel", self.run_id, "--yes")
        cordoned = lambda: self.kubectl(f"get node {SECOND} -o jsonpath={{.spec.unschedulable}}")
        eventually(f"{SECOND} is uncordoned", lambda: not cordoned(), 30)
        self.await_state("cancelled", 30)
        self.assertIn(SECOND, self.lab.members("web"))
        self.kubectl("delete deployment,pdb broken lenient")

    def test_3_join_quotes_the_webhook_and_pauses(self):
        # For the next test. A later change would wake the DaemonSet controller, which `run resume` must do itself.
        self.kubectl("-n kube-flannel patch daemonset kube-flannel-ds -p", json.dumps({"spec": SLOW_FLANNEL}))
        outside_kube_system = {"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"]}
        webhook = {
            "name": WEBHOOK,
            "failurePolicy": "Fail",
            "sideEffects": "None",
            "timeoutSeconds": 2,
            "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"namespace": "default", "name": "policy-engine", "path": "/check"}},
            "namespaceSelector": {"matchExpressions": [outside_kube_system]},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        }
        self.create("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "site-policy", webhooks=[webhook])
        configuration = lambda: self.kubectl("get validatingwebhookconfiguration site-policy -o json")
        before = configuration()
        eventually("pods are rejected", lambda: self.kubectl("run canary --image=none --dry-run=server", code=1) == "", 30)

        self.start("pool", "resize", "web", "--add", SPARE)
        eventually(f"{SPARE} registers", lambda: SPARE in self.lab.nodes("s01"), 300, interval=2)
        self.await_state("paused", 180)
        for text in (WEBHOOK, f"run resume {self.run_id}", f"run cancel {self.run_id}"):
            self.assertIn(text, self.show())
        self.assertNotIn("journalctl", self.show())
        self.assert_spare_is_not_added()
        self.assertEqual(configuration(), before)

    def test_4_resume_waits_for_a_slow_cni_pod_until_the_ready_timeout(self):
        self.kubectl("delete validatingwebhookconfiguration site-policy")
        resumed = time.monotonic()
        self.lab.pooldeck("run", "resume", self.run_id, "--yes")
        eventually("the DaemonSet creates its pod", lambda: self.pods("flannel", SPARE), 45)
        self.await_state("paused", READY_TIMEOUT + 60)
        self.assertGreaterEqual(time.monotonic() - resumed, READY_TIMEOUT)
        self.assertIn("is starting", self.show())
        self.assert_spare_is_not_added()

    def test_5_resume_finishes_the_join(self):
        self.lab.sh(SPARE, f"touch {GATE}")
        self.lab.pooldeck("run", "resume", self.run_id, "--yes")
        self.await_state("succeeded", 180)
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(("s01", FIRST, SECOND, SPARE), True))


if __name__ == "__main__":
    unittest.main(verbosity=2)
