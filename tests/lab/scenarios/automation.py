#!/usr/bin/env python3
"""Auto-heal and autoscale, with no operator action between a fault and its repair."""

import json
import time
import unittest

from harness.lab import IMAGES, Scenario, eventually
from harness.observe import processes
from harness.webhook import WebhookSink

# Identifies the StatefulSet's process, which the lab's host sees even on a partitioned server.
WRITER = ["sleep", "424242"]
GRACE_SECONDS = 10


def workload(kind: str, name: str, replicas: int, command: list[str], cpu: str) -> str:
    container = {"name": name, "image": f"{IMAGES}/busybox:1", "command": command}
    container["resources"] = {"requests": {"cpu": cpu}}
    template = {
        "metadata": {"labels": {"app": name}},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]},
    }
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return json.dumps({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})


class Automation(Scenario):
    # Six servers of the same size.
    servers, named_servers = 2, ("s07", "s08", "s09", "s10")

    def kubectl(self, command: str, stdin=None) -> str:
        return self.lab.kubectl("s01", *command.split(), stdin=stdin)

    def workers(self) -> list[str]:
        return sorted(set(self.lab.nodes("s01")) - {"s01"})

    def runs(self) -> list[dict]:
        return self.lab.json("run", "list")["runs"]

    def alerts(self) -> set[str]:
        return {alert["id"] for alert in self.lab.json("alert", "list", code=None)["alerts"]}

    def await_run(self, title: str):
        outcome = lambda: next((run["outcome"] for run in self.runs() if title in run["title"]), None)
        self.assertEqual(eventually(f"`{title}` ends", outcome, 400, 1), "succeeded")

    def await_decision(self, text: str):
        decisions = lambda: self.lab.json("pool", "show", "web")["automation"]["decisions"]
        eventually(f"a decision says `{text}`", lambda: any(text in it["reason"] for it in decisions()), 240, 1)

    def await_state(self, server: str, state: str):
        eventually(f"{server} is {state}", lambda: self.lab.json("server", "show", server)["availability"] == state, 240, 1)

    def reinstate(self, server: str):
        self.lab.pooldeck("server", "power", server, "on", "--yes")
        self.await_state(server, "quarantined")
        self.assertEqual(self.lab.leftovers(server), [])
        self.lab.pooldeck("server", "return", server)
        self.await_state(server, "spare")

    def test_1_create(self):
        file, key = self.lab.inventory / "hosts.yaml", "pooldeck_kubernetes:"
        arguments = "[{name: node-monitor-grace-period, value: 25s}]"
        setting = f"\n          cluster_configuration: {{controllerManager: {{extraArgs: {arguments}}}}}"
        file.write_text(file.read_text().replace(key, key + setting))
        self.lab.ctl("bmc")
        type(self).desk = WebhookSink(self.lab)
        ticket = {"url": self.desk.url, "template": '{"summary": {{ title }}, "server": {{ target }}}'}
        configuration = {"hold_seconds": 5, "receivers": {"desk": {"ticket": ticket}}}
        (self.lab.state / "notifications.yaml").write_text(json.dumps(configuration))
        servers = ("--control-plane-server", "s01", "--server", "s02", "--server", "s07")
        self.lab.pooldeck("pool", "create", "web", *servers, "--yes", "--wait")
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", f"{GRACE_SECONDS}s", "--yes")

    def test_2_unreachable_worker_is_replaced_with_one_ticket(self):
        started = time.monotonic()
        self.lab.ctl("disconnect", "s02")
        self.await_run("remove replaced s02")
        self.count("seconds_to_replace", round(time.monotonic() - started))
        self.assertNotIn("s02", self.workers())
        self.assertEqual(list(self.lab.nodes("s01").values()), [True] * 3)
        self.reinstate("s02")
        self.assertEqual([request["body"]["server"] for request in self.desk.requests()], ["s02"])

    def test_3_statefulset_pod_moves_only_after_fencing(self):
        def writers() -> set[int]:
            found = {pid for pid, args in processes().items() if args[:2] == WRITER}
            self.assertLessEqual(len(found), 1, "the pod runs twice")
            return found

        self.kubectl("apply -f -", workload("StatefulSet", "db", 1, WRITER, "10m"))
        original = eventually("the pod starts", writers)
        node_of_pod = lambda: self.kubectl("get pod db-0 -o jsonpath={.spec.nodeName}")
        worker = node_of_pod()
        self.lab.ctl("bmc-down", worker)
        self.lab.ctl("disconnect", worker)
        eventually("auto-heal alerts", lambda: writers() and f"{worker}/heal-blocked" in self.alerts(), 400, 1)
        self.assertEqual(len(self.workers()), 3)
        time.sleep(2 * GRACE_SECONDS)
        self.assertEqual((writers(), node_of_pod()), (original, worker))

        self.lab.ctl("bmc-up", worker)
        eventually("the pod restarts", lambda: writers() - original, 240, 0.1)
        self.assertNotEqual(node_of_pod(), worker)
        self.assertRegex(self.lab.ctl("list"), f"{worker} .* off")
        self.await_run(f"remove replaced {worker}")
        self.reinstate(worker)

    def test_4_kubelet_is_restarted_then_the_server_rebooted(self):
        workers = self.workers()
        # A server that was already replaced within the hour would skip the repairs.
        worker = next(name for name in workers if name != "s02")
        for remedy in ("restart its kubelet", "reboot it"):
            self.lab.sh(worker, "systemctl stop kubelet")
            self.await_run(f"repair {worker} in web: {remedy}")
            self.assertTrue(self.lab.nodes("s01")[worker])
        self.assertEqual(self.workers(), workers)

    def test_5_burst_grows_the_pool_and_it_shrinks_afterwards(self):
        limits = ("--min-cores", 4, "--max-cores", 8)
        delays = ("--scale-down-unneeded-time", "10s", "--scale-down-delay-after-add", "20s")
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "auto", *limits, *delays, "--yes")
        self.kubectl("apply -f -", workload("Deployment", "burst", 3, ["sleep", "1000000"], "1100m"))
        self.await_run("grow web by 1 server")
        self.kubectl("rollout status deployment/burst --timeout=60s")
        self.kubectl("delete deployment burst")
        self.await_run("shrink web by 1 server")
        self.await_decision("the minimum is 4 cores")
        self.assertEqual(len(self.workers()), 2)

    def test_6_powered_off_worker_is_powered_on(self):
        self.lab.pooldeck("fleet", "set", "--max-repairs-per-hour", 10)
        workers = self.workers()
        self.lab.ctl("off", workers[1])
        self.await_decision(f"{workers[1]} is powered off: power it on")
        self.await_state(workers[1], "ok")
        self.assertEqual(self.workers(), workers)

    def test_7_cutting_half_the_servers_triggers_no_repair(self):
        workers, before = self.workers(), len(self.runs())
        spares = sorted(set(self.lab.servers()) - {"s01", *workers})
        for server in (workers[0], *spares[:2]):
            self.lab.ctl("disconnect", server)
        self.await_decision("3 of 6 servers")
        time.sleep(3 * GRACE_SECONDS)
        self.assertIn("web/heal-blocked", self.alerts())
        self.assertEqual(len(self.runs()), before)
        self.assertNotIn(" off", self.lab.ctl("list"))


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
