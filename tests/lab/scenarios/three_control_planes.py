#!/usr/bin/env python3
"""Three control planes rotate the key of Secrets under load, lose servers as `what-if` predicts, and are restored."""

import base64
import itertools
import json
import os
import re
import signal
import threading
import time
import unittest

from harness.backups import BackupScenario
from harness.lab import IMAGES, CheckFailed, eventually

CONTROL_PLANES, WORKERS, SPARE = ["s11", "s12", "s13"], ["s14", "s15"], "s16"
FAILED = [CONTROL_PLANES[2], WORKERS[1]]
CONFIGURATION = "/etc/kubernetes/apiserver/encryption.yaml"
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


class ThreeControlPlanes(BackupScenario):
    servers, named_servers = 0, (*CONTROL_PLANES, *WORKERS, SPARE)
    prediction: dict

    def kubectl(self, *args, **options) -> str:
        return self.lab.kubectl(CONTROL_PLANES[0], *args, **options)

    def deploy_on(self, only_on: str, *workloads: dict):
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

    def keys(self, plane: str) -> list[str]:
        return re.findall(r"name: (\w+)", self.lab.sh(plane, f"cat {CONFIGURATION}"))

    def stored_keys(self) -> dict[str, str]:
        """Returns the name of the key of each Secret in etcd."""
        files = "/etc/kubernetes/pki/etcd"
        etcdctl = f"etcdctl --cacert={files}/ca.crt --cert={files}/server.crt --key={files}/server.key"
        command = f"-n kube-system exec etcd-{CONTROL_PLANES[0]} -- {etcdctl} get --prefix /registry/secrets/ -w json"
        entries = json.loads(self.kubectl(*command.split()))["kvs"]
        return {base64.b64decode(entry["key"]).decode(): base64.b64decode(entry["value"]).split(b":")[4].decode() for entry in entries}

    def use_secrets(self, stop: threading.Event, errors: list):
        """Writes a Secret through each API server in turn, and reads all of them from etcd through the next."""
        for number in itertools.count():
            writer, reader = (f"--server=https://{self.addresses[(number + offset) % 3]}:6443" for offset in (0, 1))
            try:
                self.lab.kubectl(CONTROL_PLANES[0], writer, "create", "secret", "generic", f"live-{number}", "--from-literal=a=b")
                self.lab.kubectl(CONTROL_PLANES[0], reader, "get", "secret", f"live-{number}", "password")
                self.count("secrets_written")
            except CheckFailed as error:
                errors.append(str(error))
            if stop.wait(2):
                return

    def test_1_create(self):
        self.create("--control-plane-server", *CONTROL_PLANES, "--server", *WORKERS)
        self.kubectl("create", "secret", "generic", "password", "--from-literal=word=swordfish")
        secret = lambda number: {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"old-{number}"}, "immutable": True}
        self.kubectl("create", "-f", "-", stdin="\n".join(json.dumps(secret(number)) for number in range(60)))
        self.lab.pooldeck("pool", "backup", "web", "--to", self.lab.state, "--recipient", self.recipient, "--yes", "--wait")
        self.assertEqual(set(self.stored_keys().values()), {"key1"})

    def test_2_rotation_survives_a_killed_captain(self):
        listed = dict(line.split()[:2] for line in self.lab.ctl("list").splitlines())
        self.addresses = [listed[plane] for plane in CONTROL_PLANES]
        api_servers = lambda: [self.lab.sh(plane, "pgrep -x kube-apiserver") for plane in CONTROL_PLANES]
        stop, errors, before, started = threading.Event(), [], api_servers(), time.monotonic()
        client = threading.Thread(target=self.use_secrets, args=(stop, errors))
        client.start()
        try:
            self.lab.pooldeck("pool", "rotate-encryption-key", "web", "--yes")
            eventually("the new key is promoted", lambda: self.keys(CONTROL_PLANES[0])[0] != "key1", 400)
            os.kill(self.captain_pid(), signal.SIGKILL)
            self.lab.pooldeck("run", "show", self.lab.json("run", "list")["runs"][0]["id"], "--wait")
        finally:
            stop.set()
            client.join()
        self.count("rotation_seconds", round(time.monotonic() - started))
        self.assertEqual(errors, [])
        self.assertEqual(api_servers(), before)
        [new] = self.keys(CONTROL_PLANES[0])
        self.assertNotEqual(new, "key1")
        self.assertEqual([self.keys(plane) for plane in CONTROL_PLANES], [[new]] * 3)
        stored = self.stored_keys()
        self.assertGreater(len(stored), 61)
        self.assertEqual(set(stored.values()), {new})
        secret = re.search(r'secret: "(.*?)"', self.lab.sh(CONTROL_PLANES[0], f"cat {CONFIGURATION}"))[1].encode()
        for file in self.lab.state.iterdir():
            self.assertFalse(file.is_file() and secret in file.read_bytes(), file)

    def test_3_workloads_are_deployed(self):
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "propose", "--heal-after", "10s")
        self.deploy_on(WORKERS[0], workload("Deployment", "resident", cpu="1"))
        self.deploy_on(
            WORKERS[1],
            workload("Deployment", "movable"),
            workload("Deployment", "large", cpu="1"),
            workload("Deployment", "picky", nodeSelector={"kubernetes.io/hostname": WORKERS[1]}),
            workload("Deployment", "sticky", tolerations=[{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}]),
            workload("StatefulSet", "stateful"),
        )

    def test_4_predict(self):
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

    def test_5_power_off(self):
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

    def test_6_timeline_shows_the_outage_and_its_end(self):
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

    def test_7_backup_with_the_old_key_is_restorable(self):
        self.restore("--from", next(self.lab.state.rglob("*.age")), "--identity", self.key)
        word = self.kubectl("get", "secret", "password", "-o", "jsonpath={.data.word}")
        self.assertEqual(base64.b64decode(word), b"swordfish")


if __name__ == "__main__":
    unittest.main(verbosity=2)
