#!/usr/bin/env python3
"""A pool with three control planes is shut down and started through both BMC emulators, and survives a total outage."""

import json
import os
import signal
import time
import unittest

from harness.health import HealthScenario
from harness.lab import IMAGES, eventually

CONTROL_PLANES, WORKER, SPARE = ("s01", "s02", "s05"), "s07", "s08"
MEMBERS = (*CONTROL_PLANES, WORKER)
# Records each start and each graceful stop in an emptyDir, which an eviction would delete.
JOURNAL = "trap 'sleep 2; echo stop >>/data/log; exit' TERM; echo start >>/data/log; while :; do sleep 1; done"


class Shutdown(HealthScenario):
    servers, named_servers = 2, ("s05", WORKER, SPARE)

    def off(self) -> set[str]:
        return {line.split()[0] for line in self.lab.ctl("list").splitlines() if line.split()[-1] == "off"}

    def identity(self) -> dict:
        """Returns the UID of every node, of the pod and of the ConfigMap, and the IDs of the etcd members."""
        items = json.loads(self.k("get", "nodes,pods,configmaps", "-o", "json"))["items"]
        pki = "/etc/kubernetes/pki/etcd"
        tls = f"--cacert={pki}/ca.crt", f"--cert={pki}/server.crt", f"--key={pki}/server.key"
        members = self.k("-n", "kube-system", "exec", "etcd-s01", "--", "etcdctl", *tls, "member", "list")
        return {"etcd": sorted(members.splitlines()), **{item["metadata"]["name"]: item["metadata"]["uid"] for item in items}}

    def assert_unchanged(self, *journal: str):
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(MEMBERS, True))
        self.assertEqual(eventually("etcd answers", self.identity), self.before)
        self.assertEqual(self.k("get", "nodes", "--field-selector=spec.unschedulable=true", "-o", "name").split(), ["node/s05"])
        self.assertEqual(self.k("get", "nodes", "-l", "pooldeck/shutdown", "-o", "name"), "")
        read = lambda: self.k("exec", "journal", "--", "cat", "/data/log").split()
        eventually(f"the pod has recorded {journal}", lambda: read() == list(journal))

    def timed(self, name: str, *args) -> str:
        started = time.monotonic()
        output = self.lab.pooldeck(*args, "--wait")
        self.count(f"{name}_seconds", round(time.monotonic() - started))
        return output

    def test_1_create(self):
        self.lab.ctl("bmc")
        self.create("--control-plane-server", *CONTROL_PLANES, "--server", WORKER)
        container = {"name": "journal", "image": f"{IMAGES}/busybox:1", "command": ["sh", "-c", JOURNAL]}
        spec = {"containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}], "volumes": [{"name": "data", "emptyDir": {}}]}
        self.k("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "journal"}, "spec": spec}))
        self.k("create", "configmap", "thesis", "--from-literal=chapter=1")
        self.await_pod("journal")
        self.k("cordon", "s05")
        type(self).before = self.identity()

    def test_2_shutdown_is_graceful_and_raises_no_alert(self):
        output = self.timed("shutdown", "pool", "shutdown", "web", "--confirm", "web")
        self.assertIn("backs up etcd", output.lower())
        self.assertEqual(self.off(), set(MEMBERS))
        # Longer than any fault takes to raise an alert.
        time.sleep(45)
        self.assertEqual((self.state(), self.alerts()), ("shut down", {}))
        self.assertIn("is shut down", self.lab.pooldeck("pool", "resize", "web", "--add", SPARE, "--plan-only", code=1))

    def test_3_start_restores_the_pool(self):
        self.timed("start", "pool", "start", "web", "--yes")
        self.assert_unchanged("start", "stop", "start")

    def test_4_fleet_starts_after_the_captain_and_all_servers_lose_power(self):
        os.kill(self.captain_pid(), signal.SIGKILL)
        for server in (*MEMBERS, SPARE):
            self.lab.ctl("off", server)
        self.timed("outage", "fleet", "start", "--yes")
        self.assertEqual(self.off(), set())
        self.assert_unchanged("start", "stop", "start", "start")

    def test_5_resize_wakes_a_spare_from_standby(self):
        self.k("uncordon", "s05")
        self.lab.pooldeck("fleet", "set", "--reserve-spares", "0", "--standby-after", "1m")
        eventually("the spare is off", lambda: self.off() == {SPARE}, 180, interval=2)
        eventually("its run has ended", lambda: all(run["outcome"] for run in self.lab.json("run", "list")["runs"]))
        self.await_healthy(60)
        self.assertIn(f"wakes {SPARE} from standby", self.go("pool", "resize", "web", "--cores", "+2").lower())
        self.assertTrue(self.lab.nodes("s01")[SPARE])

    def test_6_ups_hook_meets_its_deadline(self):
        self.timed("ups", "fleet", "shutdown", "--deadline", "4m", "--no-backup", "--confirm", "fleet")
        self.assertEqual(self.off(), {*MEMBERS, SPARE})
        self.assertLess(self.counters["ups_seconds"], 240)


if __name__ == "__main__":
    unittest.main(verbosity=2)
