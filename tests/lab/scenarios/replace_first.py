#!/usr/bin/env python3
"""A drain starts a Deployment's new pod first and keeps a webhook working, and no failure or crash leaves an extra pod."""

import os
import signal
import unittest
from contextlib import contextmanager

from harness import admission
from harness.clients import Target, sending
from harness.drains import DrainScenario, is_ready, removal
from harness.lab import IMAGES, eventually
from harness.manifests import (
    HOSTNAME,
    IMAGE,
    PORT,
    RECREATE,
    WEB_SERVER,
    controller,
    dead_webhook,
    deployment,
    pdb,
    pod_affinity,
    server,
    service,
    with_namespace,
)
from harness.pod_history import recording_pods

DRAINED, OTHER = "s03", "s04"
MAINTAIN = ("server", "maintain", DRAINED, "--until", "1h", "--reason", "firmware")
# Unlike maintenance of half the workers, this needs the pool's name only if a workload is harmed.
REBOOT = ("pool", "reboot", "web", "--server", DRAINED)
NODE_PORT = 30080
# Only the drained server has this image.
LOCAL_IMAGE = f"{IMAGES}/built-here:1"
NODE_NAME = {"env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]}
RELAY = f"nc -ll -p {PORT} -e nc {IMAGES.split(':')[0]} {admission.PORT}"


class ReplaceFirst(DrainScenario):
    servers, named_servers = 1, (DRAINED, OTHER)

    def pod_names(self, namespace: str) -> list[str]:
        return [pod["metadata"]["name"] for pod in self.get("pods", "-n", namespace)]

    def await_outcome(self) -> str:
        return eventually("the run ends", lambda: self.last_run()["outcome"], 400, 2)

    def maintain(self):
        self.start(*MAINTAIN)
        self.assertEqual(self.await_stop_or_end(self.last_run()["id"])["state"], "succeeded")

    def cancel(self):
        self.lab.pooldeck("run", "cancel", self.last_run()["id"], "--yes")
        self.assertEqual(self.await_outcome(), "cancelled")

    def clean_up(self, *namespaces: str):
        """Deletes the workloads of these namespaces, and ends the maintenance if it has begun."""
        self.assertEqual(self.released_pods(), [])
        for namespace in namespaces:
            self.k("delete", "-n", namespace, "deployments,daemonsets,statefulsets,services,pdb,pods", "--all")
        self.lab.pooldeck("server", "return", DRAINED, "--yes", "--wait", code=None)
        self.assertEqual(self.cordoned(), [])

    @contextmanager
    def without_failed_requests(self):
        """Sends ten requests a second to NODE_PORT during the block. Also checks that no Deployment is changed."""
        generations = self.generations()
        with sending(self.lab, {"app": Target(self.address(self.admin), NODE_PORT)}) as figures:
            yield
        self.assertEqual(figures["app"].errors, {})
        self.assertEqual(self.generations(), generations)
        self.count("requests", figures["app"].requests)

    def assert_is_restored(self, namespace: str, pod_name: str):
        """Checks that the ReplicaSet has adopted its old pod again, and has deleted the new one."""
        self.assertEqual(self.released_pods(), [])
        eventually("only the old pod is left", lambda: self.pod_names(namespace) == [pod_name], 60, 2)

        (pod,) = self.get("pods", "-n", namespace)
        self.assertTrue(is_ready(pod))
        self.assertIn("pod-template-hash", pod["metadata"]["labels"])
        self.assertEqual([owner["kind"] for owner in pod["metadata"]["ownerReferences"] if owner.get("controller")], ["ReplicaSet"])

    def add_webhook(self, certificate: str, *namespaces: str):
        """Makes the Service in `policy` a fail-closed webhook for new pods in these namespaces."""
        configuration = dead_webhook("policy", "Fail")
        covered = {"key": "kubernetes.io/metadata.name", "operator": "In", "values": namespaces}
        configuration["webhooks"][0] |= {
            "name": "pods.example.org",
            "namespaceSelector": {"matchExpressions": [covered]},
            "clientConfig": {"caBundle": certificate, "service": {"namespace": "policy", "name": "app", "port": 80}},
        }
        self.apply(configuration)
        eventually("the webhook admits pods", lambda: self.k("run", "try", "-n", "shop", f"--image={IMAGE}", "--dry-run=server"), 60, 2)

    def test_01_create(self):
        self.create("--control-plane-server", "s01", "--server", DRAINED, OTHER)

    def test_02_only_pod_serves_until_its_replacement_is_ready(self):
        self.deploy("single", DRAINED, server(start_seconds=15), service(NODE_PORT), pdb(minAvailable=1))
        self.assertEqual(self.await_prediction(MAINTAIN, "single", "reschedules")["verdict"], "ok")
        self.assertIn("Reschedules; its new pod starts first", self.preview(*MAINTAIN))

        with self.without_failed_requests(), recording_pods(self.lab, self.admin) as history:
            self.maintain()
        self.assertIn("single", history.released)
        self.assertEqual(self.ready_nodes("single"), [OTHER])
        self.clean_up("single")

    def test_03_pool_setting_switches_it_off(self):
        self.deploy("plain", DRAINED, server(), service())
        self.lab.pooldeck("pool", "set", "web", "--replace-first", "false", "--yes")
        self.assertEqual(self.await_prediction(REBOOT, "plain", "interrupted")["verdict"], "warning")
        preview = self.preview(*REBOOT)
        self.assertIn("Down until its new pod is Ready", preview)
        self.assertIn("Service app loses its last endpoint", preview)

        # An interruption needs no typed consent.
        with recording_pods(self.lab, self.admin) as history:
            self.lab.pooldeck(*REBOOT, "--yes", "--wait")
        self.assertNotIn("plain", history.released)
        self.assertIn("plain", history.outages)

        self.lab.pooldeck("pool", "set", "web", "--replace-first", "true", "--yes")
        self.clean_up("plain")

    def test_04_budget_that_forbids_all_disruption_is_not_passed(self):
        budgets = {"allows-none": pdb(maxUnavailable=0), "needs-all": pdb(minAvailable="100%")}
        for namespace, budget in budgets.items():
            self.deploy(namespace, DRAINED, deployment(), budget)
            self.await_prediction(MAINTAIN, namespace, "blocked")

        def blocking_budgets() -> set[str]:
            drains = self.lab.json("run", "show", self.last_run()["id"], code=None)["blocked"]
            return {pod["cause"].get("name") for drain in drains for pod in drain["pods"]}

        with recording_pods(self.lab, self.admin) as history:
            self.start(*MAINTAIN)
            eventually("both budgets block the drain", lambda: blocking_budgets() == {f"{name}/app" for name in budgets}, 120, 2)
            self.cancel()
        self.assertEqual(budgets.keys() & {*history.released, *history.evicted}, set())
        self.clean_up(*budgets)

    def test_05_webhook_admits_its_own_replacement(self):
        certificate = admission.start_responder(self, "app.policy.svc")
        self.deploy("policy", DRAINED, server(RELAY), service())
        self.deploy("shop", DRAINED, deployment(2), pods=2)
        self.add_webhook(certificate, "policy", "shop")
        self.await_prediction(MAINTAIN, "policy", "reschedules")

        self.maintain()
        self.assertEqual((self.ready_nodes("policy"), self.ready_nodes("shop")), ([OTHER], [OTHER] * 2))
        self.assertEqual([event["message"] for event in self.get("events", "-A") if "pods.example.org" in event.get("message", "")], [])

        self.k("delete", "validatingwebhookconfiguration", "policy")
        self.clean_up("policy", "shop")

    def test_06_webhook_that_must_stop_is_evicted_last(self):
        certificate = admission.start_responder(self, "app.policy.svc")
        self.deploy("policy", DRAINED, server(RELAY, spec=RECREATE), service())
        self.deploy("shop", DRAINED, deployment(2), pods=2)

        # Nothing would admit its own new pod.
        self.add_webhook(certificate, "policy", "shop")
        self.assertEqual(self.await_prediction(MAINTAIN, "policy", "rejected")["verdict"], "fails")
        self.assertIn("pods.example.org", self.preview(*MAINTAIN))
        self.assert_needs_confirmation(*REBOOT)

        self.add_webhook(certificate, "shop")
        self.await_prediction(MAINTAIN, "policy", "interrupted")
        self.assertIn("pods.example.org", self.preview(*MAINTAIN))
        with recording_pods(self.lab, self.admin) as history:
            self.maintain()
        self.assertEqual(history.evicted[-1], "policy")
        self.assertNotIn("shop", history.outages)

        self.k("delete", "validatingwebhookconfiguration", "policy")
        self.clean_up("policy", "shop")

    def test_07_maintenance_fails_if_the_new_pod_has_no_image(self):
        self.lab.sh(DRAINED, f"ctr -n k8s.io images tag --force {IMAGE} {LOCAL_IMAGE}")
        self.deploy("no-image", DRAINED, server(container={"image": LOCAL_IMAGE}), service(NODE_PORT))
        self.await_prediction(MAINTAIN, "no-image", "reschedules")
        (old,) = self.pod_names("no-image")

        with self.without_failed_requests():
            output = self.go(*MAINTAIN, code=1)
            self.assert_is_restored("no-image", old)
        self.assertIn("no-image/Deployment/app", output)
        self.assertIn("cannot pull its image", output)
        self.clean_up("no-image")

    def test_08_cancelled_run_returns_the_pod(self):
        # The new pod stays in its start for longer than the test takes.
        self.deploy("cancelled", DRAINED, server(f"[ $NODE = {DRAINED} ] || sleep 3600; {WEB_SERVER}", 0, NODE_NAME), service(NODE_PORT))
        self.await_prediction(MAINTAIN, "cancelled", "reschedules")
        (old,) = self.pod_names("cancelled")

        with self.without_failed_requests():
            self.start(*MAINTAIN)
            eventually("the pod is released", lambda: f"cancelled/{old}" in self.released_pods(), interval=1)
            self.cancel()
            self.assert_is_restored("cancelled", old)
        self.clean_up("cancelled")

    def test_09_next_captain_finishes_the_replacement(self):
        self.deploy("orphaned", DRAINED, server(start_seconds=15), service(NODE_PORT))
        self.await_prediction(MAINTAIN, "orphaned", "reschedules")
        (old,) = self.pod_names("orphaned")

        with self.without_failed_requests():
            self.start(*MAINTAIN)
            number = self.last_run()["id"]
            eventually("the pod is released", lambda: f"orphaned/{old}" in self.released_pods(), interval=1)
            os.kill(self.captain_pid(), signal.SIGKILL)
            self.assertEqual(self.ready_nodes("orphaned"), [DRAINED])
            self.lab.pooldeck("run", "show", number, "--wait")
        self.assertEqual([pod["spec"]["nodeName"] for pod in self.get("pods", "-n", "orphaned")], [OTHER])
        self.clean_up("orphaned")

    def test_10_reboot_names_who_waits_for_the_server(self):
        request = (*REBOOT, "--server", OTHER)
        one_per_node = controller("StatefulSet", {"replicas": 2}, affinity=pod_affinity("podAntiAffinity", HOSTNAME))
        self.apply(*with_namespace("pair", one_per_node))
        self.deploy("agent", DRAINED, controller("DaemonSet", nodeSelector={HOSTNAME: DRAINED}), service())
        eventually("each worker has a replica", lambda: self.ready_nodes("pair") == [DRAINED, OTHER], interval=2)

        self.assertEqual(self.await_prediction(request, "pair", "waits")["verdict"], "warning")
        self.assertIn("agent/app", self.preview(*request))

        # Waiting needs no typed consent.
        with recording_pods(self.lab, self.admin) as history:
            self.lab.pooldeck(*request, "--yes", "--wait")
        self.assertNotIn("pair", history.outages)
        self.assertEqual(self.ready_nodes("pair"), [DRAINED, OTHER])
        self.clean_up("pair", "agent")

    def test_11_removal_keeps_the_old_pod_of_a_crashing_one_until_it_is_forced(self):
        self.deploy("crashing", DRAINED, server(f"[ $NODE = {DRAINED} ] && {WEB_SERVER}", 0, NODE_NAME), service(NODE_PORT))
        self.await_prediction(removal(DRAINED), "crashing", "reschedules")
        (old,) = self.pod_names("crashing")

        with self.without_failed_requests():
            # By default, the run would keep the server and end.
            self.start(*removal(DRAINED), "--if-blocked", "wait")
            number = self.last_run()["id"]
            show = lambda: " ".join(self.lab.pooldeck("run", "show", number, code=None).split())
            eventually("the drain stops", lambda: "new pod of crashing/Deployment/app did not become Ready" in show(), 400, 4)
            self.assert_is_restored("crashing", old)

        self.lab.pooldeck("run", "resolve", number, DRAINED, "force", "--confirm", DRAINED)
        self.await_outcome()
        self.assertNotIn(old, self.pod_names("crashing"))
        self.assertNotIn(DRAINED, self.lab.nodes(self.admin))


if __name__ == "__main__":
    unittest.main(verbosity=2)
