#!/usr/bin/env python3
"""Previews and drains of workloads that cannot simply move, and a join that waits for a webhook and a slow CNI pod."""

import json
import time
import unittest

from harness.lab import IMAGES, Scenario, eventually

# The tests remove s03 and add the spare.
KEPT, SPARE = "s04", "s02"
REMOVE = ("pool", "resize", "web", "--remove", "s03", "--shrink")
ON_S03 = {"nodeSelector": {"disk": "ssd"}}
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


class Workloads(Scenario):
    servers = 4

    def kubectl(self, command: str, *args, **options):
        return self.lab.kubectl("s01", *command.split(), *args, **options)

    def create(self, api: str, kind: str, name: str, **fields):
        manifest = {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("apply -f -", stdin=json.dumps(manifest))

    def deploy(self, name: str, replicas=1, ports=(), finalizers=(), **spec):
        container = {"name": "c", "image": f"{IMAGES}/busybox:1", "command": ["sleep", "1000000"], "ports": ports}
        template = {
            "metadata": {"labels": {"app": name}, "finalizers": finalizers},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **spec},
        }
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        self.create("apps/v1", "Deployment", name, spec=spec)
        self.kubectl(f"rollout status deploy/{name} --timeout=120s")

    def deploy_script(self, name: str, replicas: int, script="sleep 1000000", cpu="0", claim=None):
        """Unlike `deploy`, does not wait for the pods."""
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

    def causes(self) -> dict[str, str]:
        drains = self.lab.json("run", "show", self.run_id)["blocked"]
        return {pod["owner"].split()[1]: pod["cause"]["kind"] for drain in drains for pod in drain["pods"]}

    def resolve(self, *args, **options):
        return self.lab.pooldeck("run", "resolve", self.run_id, "s03", *args, **options)

    def assert_uncordons(self, action: str):
        cordoned = lambda: self.kubectl("get node s03 -o jsonpath={.spec.unschedulable}")
        eventually("s03 is cordoned", cordoned)
        started = time.monotonic()
        self.resolve(action, "--yes")
        eventually("s03 is uncordoned", lambda: not cordoned(), 15, 0.2)
        print(f"{action} uncordoned after {time.monotonic() - started:.1f} s", flush=True)
        eventually("the run ends", lambda: self.lab.json("run", "show", self.run_id)["outcome"])

    def test_01_scale_up_ignores_pods_that_wait_for_a_volume(self):
        request = ("pool", "create", "web", "--control-plane-server", "s01", "--server", KEPT, "s03")
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--wait")
        self.lab.pooldeck("fleet", "set", "--reserve-spares", 0, "--ready-timeout", f"{READY_TIMEOUT}s")
        claim = {"storageClassName": "fast", "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.create("v1", "PersistentVolumeClaim", "records", spec=claim)
        self.deploy_script("records", 6, cpu="500m", claim="records")
        eventually("six pods wait for a volume", lambda: "6 wait for a volume" in self.lab.pooldeck("pool", "show", "web"))
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "propose", "--scale-down-utilization", 0)
        # Autoscale first waits to observe the result of the create.
        eventually("autoscale has nothing to do", lambda: self.autoscale().get("state") == "idle")

        self.deploy_script("hungry", 6, cpu="400m")
        eventually("growth is proposed", lambda: self.autoscale().get("state") == "proposed")
        hungry = sum("nodeName" not in pod["spec"] for pod in self.pods("hungry"))
        self.assertRegex(self.autoscale()["reason"], rf"^{hungry} pods? cannot be scheduled: add {SPARE}")
        self.assertEqual(self.pool()["pending_causes"], {"capacity": hungry, "volume": 6, "scheduling_gate": 0, "other": 0})
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "off")
        self.kubectl("delete deployment records hungry")

    def test_02_only_the_strict_budget_blocks_crashing_pods(self):
        self.kubectl(f"cordon {KEPT}")
        for name, policy in (("broken", "IfHealthyBudget"), ("lenient", "AlwaysAllow")):
            self.deploy_script(name, 2, "exit 1")
            spec = {"minAvailable": 1, "unhealthyPodEvictionPolicy": policy, "selector": {"matchLabels": {"app": name}}}
            self.create("policy/v1", "PodDisruptionBudget", name, spec=spec)

        def backing_off():
            # The next restart, which makes a pod Ready for a moment, is then 40 seconds away.
            pods = self.pods("broken", "s03") + self.pods("lenient", "s03")
            containers = [it for pod in pods for it in pod["status"].get("containerStatuses", [])]
            return sum(it["restartCount"] >= 3 and not it["ready"] for it in containers) == 4

        eventually("four pods are crash-looping", backing_off, 180)
        self.kubectl(f"uncordon {KEPT}")
        preview = lambda: self.lab.pooldeck(*REMOVE, "--plan-only")
        eventually("the preview says that waiting will not help", lambda: "unhealthy" in preview(), 30)
        rows = {row["name"]: row for row in self.lab.json(*REMOVE, "--plan-only")["workloads"]}
        self.assertEqual(rows["default/broken"]["blocked_by"], ["default/broken"])
        self.assertEqual(rows["default/lenient"]["blocked_by"], [])
        self.assertNotIn("PDB default/lenient", preview())

        broken = lambda: {pod["metadata"]["uid"] for pod in self.pods("broken", "s03")}
        before = broken()
        self.start(*REMOVE)
        is_blocked = lambda: not self.pods("lenient", "s03") and "PDB default/broken" in self.show()
        eventually("only the strict PDB blocks the drain", is_blocked, 60)
        self.assertIn("waiting will not help", self.show())
        self.assertEqual(broken(), before)

        self.lab.pooldeck("run", "cancel", self.run_id, "--yes")
        cordoned = lambda: self.kubectl("get node s03 -o jsonpath={.spec.unschedulable}")
        eventually("s03 is uncordoned", lambda: not cordoned(), 30)
        self.await_state("cancelled", 30)
        self.assertIn("s03", self.lab.members("web"))
        self.kubectl("delete deployment,pdb broken lenient")
        eventually("the pods are gone", lambda: not self.kubectl("get pods -o name"), 60)

    def test_03_preview_matches_the_scheduler(self):
        self.kubectl("label node s03 disk=ssd")
        term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "apart"}}}
        self.deploy("apart", 2, affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}})
        self.deploy("picky", **ON_S03)
        self.deploy("port", 2, ports=[{"containerPort": 80, "hostPort": 8088}])
        self.deploy("pinned", nodeName="s03")
        self.kubectl(f"cordon {KEPT}")
        self.deploy("twice", 2)
        self.kubectl(f"uncordon {KEPT}")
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
        self.start(*REMOVE)
        pending = lambda: self.kubectl("get pods --field-selector=status.phase=Pending -o jsonpath={..labels.app}")

        # The pods that cannot return stay while another eviction is refused.
        self.assertEqual(eventually("it is blocked", self.causes), {"twice": "multiple-pdbs"})
        self.assertIn("overlapping PDBs default/one and default/two", self.lab.pooldeck("alert", "list", code=None))
        self.assertEqual(pending(), "")

        self.kubectl("delete deployment twice")
        eventually("the other pods are evicted", lambda: self.causes() == {"pinned": "recreated"}, 120, 2)
        self.assertEqual(pending(), "apart picky port")

    def test_04_pinned_pod_is_evicted_once(self):
        created = self.kubectl("get events --field-selector=reason=SuccessfulCreate")
        self.assertEqual(created.count("Created pod: pinned-"), 2, created)

    def test_05_pod_from_a_stale_scheduler_is_evicted(self):
        """Binds a pod to the cordoned node, as kube-scheduler does until its watch has delivered the cordon."""
        self.deploy_script("late", 1, claim="missing")
        pods = lambda: self.kubectl("get pods -l app=late -o jsonpath={.items[*].metadata.name}").split()
        (pod,) = eventually("its pod is Pending", pods, 30)
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod}, "target": {"name": "s03"}}
        self.lab.kubectl("s01", "create", f"--raw=/api/v1/namespaces/default/pods/{pod}/binding", "-f", "-", stdin=json.dumps(binding))
        eventually("the pod is evicted", lambda: pod not in pods(), 120)

    def test_06_wait_cancel_and_skip(self):
        self.resolve("wait", "--yes")
        self.assert_uncordons("cancel")
        self.kubectl("delete deployment apart late picky port")
        self.start(*REMOVE)
        self.assert_uncordons("skip")

    def test_07_force_overrides_each_cause(self):
        self.deploy("final", finalizers=["example.com/hold"], **ON_S03)
        self.deploy("slow", terminationGracePeriodSeconds=3600, **ON_S03)
        self.deploy("tolerant", tolerations=[{"operator": "Exists"}], **ON_S03)
        for name in ("hooked", "single", "twice"):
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
        self.start(*REMOVE)
        expected = {"final": "finalizers", "slow": "grace-period", "hooked": "webhook", "single": "pdb"}
        expected |= {"twice": "multiple-pdbs", "pinned": "recreated", "tolerant": "recreated"}

        # Pods are evicted in stages, and each stage reports its own causes.
        forced, previews = {}, ""
        while forced.keys() != expected.keys():
            forced.update(eventually("it is blocked", lambda: self.causes().items() - forced.items(), 120, 2))
            previews += self.resolve("force", "--yes", code=1)
            self.resolve("force", "--confirm", "web s03")
        print(previews)
        self.assertEqual(forced, expected)
        self.assertIn("1 pod (finalizer example.com/hold): finalizers are removed", previews)
        self.lab.pooldeck("run", "show", self.run_id, "--wait", timeout=150)
        self.assertEqual(self.lab.leftovers("s03"), [])
        self.kubectl("delete deployment,pdb,validatingwebhookconfiguration --all")

    def test_08_join_quotes_the_webhook_and_pauses(self):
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

    def test_09_resume_waits_for_a_slow_cni_pod_until_the_ready_timeout(self):
        self.kubectl("delete validatingwebhookconfiguration site-policy")
        resumed = time.monotonic()
        self.lab.pooldeck("run", "resume", self.run_id, "--yes")
        eventually("the DaemonSet creates its pod", lambda: self.pods("flannel", SPARE), 45)
        self.await_state("paused", READY_TIMEOUT + 60)
        self.assertGreaterEqual(time.monotonic() - resumed, READY_TIMEOUT)
        self.assertIn("is starting", self.show())
        self.assert_spare_is_not_added()

    def test_10_resume_finishes_the_join(self):
        self.lab.sh(SPARE, f"touch {GATE}")
        self.lab.pooldeck("run", "resume", self.run_id, "--yes")
        self.await_state("succeeded", 180)
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(("s01", KEPT, SPARE), True))


if __name__ == "__main__":
    unittest.main(verbosity=2)
