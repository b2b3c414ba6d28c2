#!/usr/bin/env python3
"""`what-if` for a control plane and a worker matches what happens when they lose power, and the timeline shows it."""

import json
import unittest

from harness.lab import IMAGES, Scenario, eventually

CONTROL_PLANES, WORKERS, SPARE = ["s11", "s12", "s13"], ["s14", "s15"], "s16"
FAILED = [CONTROL_PLANES[2], WORKERS[1]]
# Shortens the five minutes after which Kubernetes evicts pods from an unreachable node.
QUICK_EVICTION = [
    {"key": f"node.kubernetes.io/{taint}", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5}
    for taint in ("unreachable", "not-ready")
]


def workload(kind: str, name: str, cpu="10m", **spec) -> dict:
    labels = {"app": name}
    container = {"name": name, "image": f"{IMAGES}/busybox:1", "command": ["sleep", "1d"], "resources": {"requests": {"cpu": cpu}}}
    pod = {"containers": [container], "tolerations": QUICK_EVICTION, "terminationGracePeriodSeconds": 1} | spec
    template = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": template}


class WhatIf(Scenario):
    servers, named_servers = 0, (*CONTROL_PLANES, *WORKERS, SPARE)
    prediction: dict

    def kubectl(self, *args, **options) -> str:
        return self.lab.kubectl(CONTROL_PLANES[0], *args, **options)

    def deploy(self, only_on: str, *workloads: dict):
        (other,) = set(WORKERS) - {only_on}
        self.kubectl("cordon", other)
        self.kubectl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": workloads}))
        for it in workloads:
            self.kubectl("rollout", "status", f"{it['kind']}/{it['metadata']['name']}", "--timeout=120s")
        self.kubectl("uncordon", other)

    def replacements(self) -> dict[str, str]:
        """Maps each app to the phase of its pod that is not on a failed node."""
        pods = json.loads(self.kubectl("get", "pods", "-o", "json"))["items"]
        return {it["metadata"]["labels"]["app"]: it["status"]["phase"] for it in pods if it["spec"].get("nodeName") not in FAILED}

    def predict(self, *servers: str) -> dict:
        (pool,) = self.lab.json("what-if", "--server", *servers)["pools"]
        return pool

    def test_1_create(self):
        members = [f"--control-plane-server={it}" for it in CONTROL_PLANES] + [f"--server={it}" for it in WORKERS]
        eventually("the pool can be planned", lambda: self.lab.pooldeck("pool", "create", "web", *members, "--plan-only"), 300)
        self.lab.pooldeck("pool", "create", "web", *members, "--yes", "--wait")
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "propose", "--heal-after", "10s")
        self.deploy(WORKERS[0], workload("Deployment", "resident", cpu="1"))
        self.deploy(
            WORKERS[1],
            workload("Deployment", "movable"),
            workload("Deployment", "large", cpu="1"),
            workload("Deployment", "picky", nodeSelector={"kubernetes.io/hostname": WORKERS[1]}),
            workload("Deployment", "sticky", tolerations=[{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}]),
            workload("StatefulSet", "stateful"),
        )

    def test_2_predict(self):
        def results(pool):
            return {it["name"].removeprefix("default/"): it["result"] for it in pool["workloads"] or [] if it["name"].startswith("default/")}

        expected = dict.fromkeys(["large", "picky", "sticky"], "unschedulable") | dict.fromkeys(["movable", "stateful"], "reschedules")
        eventually("every workload is predicted", lambda: results(self.predict(*FAILED)) == expected and self.predict(*FAILED)["keeps_quorum"])
        type(self).prediction = self.predict(*FAILED)
        text = self.lab.pooldeck("what-if", "--server", *FAILED)
        print(text, flush=True)
        self.assertRegex(text, "default/stateful .* Waits until the Node is deleted")
        self.assertEqual(self.prediction["etcd_voters"], 2)
        self.assertIs(self.predict(*CONTROL_PLANES[1:])["keeps_quorum"], False)
        self.assertEqual(self.lab.json("pool", "show", "web")["resilience"]["survives"], "server")

    def test_3_power_off(self):
        for name in FAILED:
            self.lab.ctl("off", name)
        expected = {"resident": "Running", "movable": "Running", "large": "Pending", "picky": "Pending"}
        eventually("the pods end up as predicted", lambda: self.replacements() == expected, 240, 3)
        self.kubectl("create", "configmap", "written-with-quorum")
        eventually("etcd has two voters left", lambda: "2 of 3 voters healthy" in self.lab.pooldeck("pool", "show", "web"))

        def decisions():
            found = {it["server"]: it for it in self.lab.json("pool", "show", "web")["automation"]["decisions"]}
            return all(found.get(it, {}).get("state") in ("proposed", "blocked") for it in FAILED) and found

        found, healing = eventually("auto-heal decides", decisions, 120, 3), self.prediction["healing"]
        self.assertEqual((healing["spares"], healing["unreplaced"]), ([SPARE], [FAILED[1]]))
        # Each proposal is made as if it were the first, so both name the only spare.
        self.assertEqual([found[it]["command"].split("--with ")[1] for it in FAILED], [SPARE, SPARE])
        # The StatefulSet's pod and the tolerant pod still have no replacement.
        self.assertEqual(self.replacements(), expected)

    def test_4_timeline_shows_the_outage_and_its_end(self):
        def outages():
            entries = self.lab.json("timeline", "--since", "1h", "--pool", "web")["timeline"]
            return {it["server"]: it["ended_at"] for it in entries if it["type"] == "outage"}

        self.assertEqual(outages(), dict.fromkeys(FAILED))
        self.stop_captain()
        for name in FAILED:
            self.lab.ctl("on", name)
        eventually("the pool is healthy", lambda: self.lab.json("pool", "show", "web")["state"] == "ready", 300, 3)
        eventually("both outages have ended", lambda: outages().keys() == {*FAILED} and all(outages().values()), 120, 3)
        print(self.lab.pooldeck("timeline", "--since", "1h", "--pool", "web"), flush=True)


if __name__ == "__main__":
    unittest.main(verbosity=2)
