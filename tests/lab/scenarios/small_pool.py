#!/usr/bin/env python3
"""Pools without workers, and changes to the labels and taints of existing nodes."""

import json
import unittest

import yaml

from harness.lab import IMAGES, Scenario, eventually

SERVERS = ("s01", "s02", "s07")


class SmallPool(Scenario):
    servers, named_servers = 2, SERVERS[2:]

    def kubectl(self, command: str) -> str:
        return self.lab.kubectl("s01", *command.split())

    def change(self, *request):
        eventually("the change can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--confirm", "web", "--wait")

    def deploy(self):
        self.kubectl(f"create deployment app --replicas 3 --image {IMAGES}/busybox:1 -- httpd -f")
        self.kubectl('patch deployment app -p {"spec":{"template":{"spec":{"terminationGracePeriodSeconds":1}}}}')
        self.kubectl("rollout status deployment app --timeout 120s")

    def set_marks(self, labels: dict, taints: list) -> tuple[dict, set]:
        """Changes s02 in the inventory and applies that. Returns its Node's labels and the keys of its taints."""
        hosts = self.lab.inventory / "hosts.yaml"
        inventory = yaml.safe_load(hosts.read_text())
        inventory["all"]["children"]["rack"]["hosts"]["s02"] |= {"pooldeck_labels": labels, "pooldeck_taints": taints}
        hosts.write_text(yaml.safe_dump(inventory))
        request = ("pool", "set-scheduling", "web")
        eventually("the preview lists s02", lambda: "taint team" in self.lab.pooldeck(*request, "--plan-only"))
        self.change(*request)
        node = json.loads(self.kubectl("get node s02 -o json"))
        return node["metadata"]["labels"], {it["key"] for it in node["spec"].get("taints", [])}

    def test_1_one_server_runs_a_pod(self):
        self.change("pool", "create", "web", "--control-plane-server", "s01", "--schedule-on-control-planes")
        self.deploy()
        self.kubectl("-n kube-system rollout status deployment coredns --timeout 60s")
        self.change("pool", "destroy", "web")
        self.assertEqual(self.lab.leftovers("s01"), [])

    def test_2_three_servers_reboot_within_a_disruption_budget(self):
        create = ("pool", "create", "web", "--control-planes", 3, "--cores", 3)
        self.assertIn("--schedule-on-control-planes", self.lab.pooldeck(*create, "--plan-only", code=1))
        self.change(*create, "--schedule-on-control-planes")
        self.deploy()
        self.kubectl("create pdb app --selector app=app --min-available 2")

        boot_ids = lambda: {self.lab.sh(it, "cat /proc/sys/kernel/random/boot_id") for it in SERVERS}
        before, fewest = boot_ids(), 3
        eventually("a reboot can be planned", lambda: self.lab.pooldeck("pool", "reboot", "web", "--plan-only"))
        run = self.lab.json("pool", "reboot", "web", "--confirm", "web", "--no-wait")["run"]["id"]

        def outcome():
            nonlocal fewest
            # Counts processes, because the API server may not know yet that a node is down.
            counts = [self.lab.sh(it, "pgrep -cx httpd", code=None) for it in SERVERS]
            fewest = min(fewest, sum(int(it) for it in counts if it.isdigit()))
            return next(it["outcome"] for it in self.lab.json("run", "list")["runs"] if it["id"] == run)

        self.assertEqual(eventually("the reboot ends", outcome, 900, 2), "succeeded")
        self.assertEqual(before & boot_ids(), set())
        self.assertGreaterEqual(fewest, 2)
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(SERVERS, True))
        self.assertEqual(self.kubectl("get nodes -o jsonpath={..spec.unschedulable}"), "")

    def test_3_only_managed_labels_and_taints_change(self):
        self.kubectl("label node s02 owner=site")
        self.kubectl("taint node s02 owner=site:PreferNoSchedule")
        labels, taints = self.set_marks({"tier": "gold"}, ["team=ml:NoSchedule"])
        self.assertEqual((labels["tier"], taints), ("gold", {"owner", "team"}))
        labels, taints = self.set_marks({}, [])
        self.assertEqual((labels.get("tier"), labels["owner"], taints), (None, "site", {"owner"}))


if __name__ == "__main__":
    unittest.main(verbosity=2)
