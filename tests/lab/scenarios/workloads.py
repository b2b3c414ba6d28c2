#!/usr/bin/env python3
"""Previews and drains of workloads that cannot simply move."""

import json
import time
import unittest

from harness.lab import IMAGES, Scenario, eventually

REMOVE = ("pool", "resize", "web", "--remove", "s03")
ON_S03 = {"nodeSelector": {"disk": "ssd"}}


class Workloads(Scenario):
    servers = 3

    def kubectl(self, command: str):
        return self.lab.kubectl("s01", *command.split())

    def create(self, api: str, kind: str, name: str, **fields):
        manifest = {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}
        self.lab.kubectl("s01", "apply", "-f", "-", stdin=json.dumps(manifest))

    def deploy(self, name: str, replicas=1, ports=(), finalizers=(), **spec):
        container = {"name": "c", "image": f"{IMAGES}/busybox:1", "command": ["sleep", "1000000"], "ports": ports}
        template = {
            "metadata": {"labels": {"app": name}, "finalizers": finalizers},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **spec},
        }
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        self.create("apps/v1", "Deployment", name, spec=spec)
        self.kubectl(f"rollout status deploy/{name} --timeout=120s")

    def assert_preview(self, expected: dict[str, tuple[str, str]]):
        """`expected` has each workload's result and a part of its reason."""

        def matches():
            rows = self.lab.json(*REMOVE, "--plan-only")["workloads"]
            return all(
                any((row["name"], row["result"]) == (f"default/{name}", result) and reason in str(row) for row in rows)
                for name, (result, reason) in expected.items()
            )

        try:
            eventually(f"the preview has {expected}", matches, 30)
        finally:
            print(self.lab.pooldeck(*REMOVE, "--plan-only"))

    def start_removal(self):
        start = lambda: self.lab.json(*REMOVE, "--confirm", "web", "--no-wait")["run"]["id"]
        type(self).removal = eventually("the removal is accepted", start, 30)

    def causes(self) -> dict[str, str]:
        drains = self.lab.json("run", "show", self.removal)["blocked"]
        return {pod["owner"].split()[1]: pod["cause"]["kind"] for drain in drains for pod in drain["pods"]}

    def resolve(self, *args, **options):
        return self.lab.pooldeck("run", "resolve", self.removal, "s03", *args, **options)

    def assert_uncordons(self, action: str):
        cordoned = lambda: self.kubectl("get node s03 -o jsonpath={.spec.unschedulable}")
        eventually("s03 is cordoned", cordoned)
        started = time.monotonic()
        self.resolve(action, "--yes")
        eventually("s03 is uncordoned", lambda: not cordoned(), 15, 0.2)
        print(f"{action} uncordoned after {time.monotonic() - started:.1f} s", flush=True)
        eventually("the run ends", lambda: self.lab.json("run", "show", self.removal)["outcome"])

    def test_1_preview_matches_the_scheduler(self):
        self.lab.pooldeck(*"pool create web --control-plane-server s01 --server s02 s03 --yes --wait".split())
        self.kubectl("label node s03 disk=ssd")
        term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "apart"}}}
        self.deploy("apart", 2, affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}})
        self.deploy("picky", **ON_S03)
        self.deploy("port", 2, ports=[{"containerPort": 80, "hostPort": 8088}])
        self.deploy("pinned", nodeName="s03")
        self.kubectl("cordon s02")
        self.deploy("twice", 2)
        self.kubectl("uncordon s02")
        for name in ("one", "two"):
            self.kubectl(f"create pdb {name} --selector=app=twice --max-unavailable=1")
        self.assert_preview(
            {
                "apart": ("unschedulable", "anti-affinity"),
                "picky": ("unschedulable", "disk=ssd"),
                "port": ("unschedulable", "8088"),
                "pinned": ("unschedulable", "nodeName"),
                "twice": ("blocked", "default/two"),
            }
        )
        self.start_removal()
        self.assertEqual(eventually("it is blocked", self.causes), {"pinned": "recreated", "twice": "multiple-pdbs"})
        pending = self.kubectl("get pods --field-selector=status.phase=Pending -o jsonpath={..labels.app}")
        self.assertEqual(pending, "apart picky port")

    def test_2_pinned_pod_is_evicted_once(self):
        created = self.kubectl("get events --field-selector=reason=SuccessfulCreate")
        self.assertEqual(created.count("Created pod: pinned-"), 2, created)

    def test_2_pod_from_a_stale_scheduler_is_evicted(self):
        """Binds a pod to the cordoned node, as kube-scheduler does until its watch has delivered the cordon."""
        pods = lambda: self.kubectl("get pods -l app=picky -o jsonpath={.items[*].metadata.name}").split()
        (pod,) = pods()
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod}, "target": {"name": "s03"}}
        self.lab.kubectl("s01", "create", f"--raw=/api/v1/namespaces/default/pods/{pod}/binding", "-f", "-", stdin=json.dumps(binding))
        eventually("the pod is evicted", lambda: pod not in pods(), 120)

    def test_3_wait_cancel_and_skip(self):
        self.assertIn("overlapping PDBs default/one and default/two", self.lab.pooldeck("alert", "list", code=None))
        self.resolve("wait", "--yes")
        self.assert_uncordons("cancel")
        self.kubectl("delete deployment apart picky port")
        self.start_removal()
        self.assert_uncordons("skip")

    def test_4_force_overrides_each_cause(self):
        self.deploy("final", finalizers=["example.com/hold"], **ON_S03)
        self.deploy("slow", terminationGracePeriodSeconds=3600, **ON_S03)
        self.deploy("tolerant", tolerations=[{"operator": "Exists"}], **ON_S03)
        for name in ("hooked", "single"):
            self.deploy(name, **ON_S03)
        self.kubectl("create pdb single --selector=app=single --min-available=1")
        webhook = {
            "name": "down.example.com",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"url": "https://127.0.0.1:9"},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/eviction"]}],
            "matchConditions": [{"name": "hooked", "expression": "request.name.startsWith('hooked')"}],
        }
        self.create("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "down", webhooks=[webhook])
        self.start_removal()
        expected = {"final": "finalizers", "slow": "grace-period", "hooked": "webhook", "single": "pdb"}
        expected |= {"twice": "multiple-pdbs", "pinned": "recreated", "tolerant": "recreated"}
        self.assertEqual(eventually("it is blocked", self.causes), expected)
        preview = self.resolve("force", "--yes", code=1)
        print(preview)
        self.assertIn("1 pod (finalizer example.com/hold): finalizers are removed", preview)
        self.resolve("force", "--confirm", "web s03")
        self.lab.pooldeck("run", "show", self.removal, "--wait", timeout=150)
        self.assertEqual(self.lab.leftovers("s03"), [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
