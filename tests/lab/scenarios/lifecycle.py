#!/usr/bin/env python3
"""Creates, resizes and destroys pools through the CLI and checks real workloads in them."""

import json
import re
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness.lab import FIXTURES, IMAGES, Scenario, eventually

SLEEP = {"name": "sleep", "image": f"{IMAGES}/busybox:1", "command": ["sleep", "1000000"]}
# The fields of a pod whose emptyDir counts as data.
WITH_DATA = {
    "volumes": [{"name": "v", "emptyDir": {}}],
    "containers": [SLEEP | {"volumeMounts": [{"name": "v", "mountPath": "/data"}]}],
}


# A foreign link and firewall rule that resemble those of Kubernetes.
FOREIGN_NETWORK = (
    "ip link add veth1234abcd type veth peer name theirs0; "
    "iptables -A INPUT -p tcp --dport 9999 -m comment --comment 'for -j KUBE-SERVICES' -j ACCEPT"
)


class Lifecycle(Scenario):
    def assert_nodes_ready(self, pool: str):
        members = self.lab.members(pool)
        nodes = self.lab.nodes(self.lab.control_planes()[pool])
        self.assertEqual(set(nodes), members, "nodes match claims")
        self.assertEqual([name for name, ready in nodes.items() if not ready], [], "every node is Ready")

    def clients(self, plane: str) -> list[tuple[str, str]]:
        """Returns (pod, node) for each running client pod."""
        pods = json.loads(self.lab.kubectl(plane, "get", "pods", "-l", "app=client", "-o", "json"))["items"]
        return [
            (pod["metadata"]["name"], pod["spec"]["nodeName"]) for pod in pods if pod["status"]["phase"] == "Running"
        ]

    def assert_connectivity(self, pool: str):
        """Checks that every node reaches the Service and the external host by DNS name."""
        plane = self.lab.control_planes()[pool]
        self.lab.kubectl(plane, "rollout", "status", "deployment/page", "daemonset/client", "--timeout=300s")
        nodes = set(self.lab.nodes(plane))
        # Pods of a removed node stay listed for about a minute, until they are garbage-collected.
        everywhere = lambda found: {node for _, node in found} == nodes and found
        clients = eventually(
            "a client runs on every node and nowhere else", lambda: everywhere(self.clients(plane)), 150
        )
        for pod, node in clients:
            for url, part in (
                ("http://page.default.svc.cluster.local", "hello"),
                ("http://external.lab", "external host"),
            ):
                fetch = lambda: part in self.lab.kubectl(plane, "exec", pod, "--", "timeout", "3", "wget", "-qO-", url)
                eventually(f"{url} is reachable from {node}", fetch, 300)

    def assert_clean(self, *servers: str):
        for server in servers:
            self.assertEqual(self.lab.leftovers(server), [])

    def test_01_server_list_reports_capacity(self):
        def known():
            servers = {item["name"]: item for item in self.lab.json("server", "list")["servers"]}
            return len(servers) == 6 and all(item["capacity"] for item in servers.values()) and servers

        servers = eventually("all servers are probed", known)
        self.assertEqual(
            {name: item["capacity"]["cores"] for name, item in servers.items()},
            {"s01": 2, "s02": 2, "s03": 1, "s04": 1, "s05": 2, "s06": 1},
        )
        self.assertEqual(
            {name: round(item["capacity"]["memory_bytes"] / 2**30) for name, item in servers.items()},
            {"s01": 4, "s02": 4, "s03": 16, "s04": 8, "s05": 4, "s06": 4},
        )

    def test_02_preview_changes_nothing(self):
        text = self.lab.pooldeck("pool", "create", "web", "--cores", 1, "--memory", "15GiB", "--plan-only")
        self.assertIn("s03", text)
        self.assertEqual(self.lab.claims(), {})

    def test_03_create_pool(self):
        self.lab.pooldeck("pool", "create", "web", "--cores", 1, "--memory", "15GiB", "--yes", "--wait")
        self.assertIn("s03", self.lab.members("web"))
        self.assert_nodes_ready("web")

    def test_04_service_dns_and_egress_work(self):
        plane = self.lab.control_planes()["web"]
        self.lab.kubectl(
            plane, "apply", "-f", "-", stdin=(FIXTURES / "workload.yaml").read_text().replace("IMAGES", IMAGES)
        )
        self.assert_connectivity("web")

    def test_05_create_second_pool(self):
        self.lab.pooldeck("pool", "create", "lab", "--cores", 1, "--memory", "3GiB", "--yes", "--wait")
        self.assert_nodes_ready("lab")
        self.assertEqual(self.lab.members("web") & self.lab.members("lab"), set())
        self.assert_nodes_ready("web")

    def test_06_state_backups_are_readable_and_have_no_secrets(self):
        has_backup = lambda server: self.lab.sh(server, "ls /var/lib/pooldeck/copy.json 2>/dev/null || true")
        holders = sorted(self.lab.control_planes().values())
        eventually("each pool has a state backup", lambda: all(has_backup(server) for server in holders))
        backups = [self.lab.sh(server, "cat /var/lib/pooldeck/copy.json") for server in holders]
        self.assertEqual({json.loads(text)["state"]["name"] for text in backups}, {"web", "lab"})
        copy = self.lab.dir / "copies.json"
        copy.write_text("".join(backups))
        own = [file for file in self.lab.state.rglob("*") if file.is_file()]
        self.assertIn("captain.log", [file.name for file in own])
        for file in [copy, *own]:
            for secret in (rb"PRIVATE KEY", rb"client-key-data", rb"\b[a-z0-9]{6}\.[a-z0-9]{16}\b"):
                self.assertIsNone(re.search(secret, file.read_bytes()), file)

    def test_07_doctor_reports_orphaned_unit(self):
        output = lambda: self.lab.pooldeck("doctor", code=None)
        eventually("doctor reports no findings", lambda: "all checks passed" in output(), 120)
        server, claim = next(iter(self.lab.claims().items()))
        unit = f"pooldeck-{claim['fleet']}-812-3-1-apply"
        self.lab.sh(server, f"systemd-run --quiet --unit={unit} sleep 600")
        self.lab.pooldeck("server", "check", server)
        eventually("doctor reports the unit", lambda: unit in output(), 60)
        self.lab.sh(server, f"systemctl stop {unit}")
        self.lab.pooldeck("server", "check", server)
        eventually("doctor reports no findings", lambda: unit not in output(), 60)

    def test_08_pools_survive_reboot_of_all_servers(self):
        with ThreadPoolExecutor() as executor:
            list(executor.map(lambda server: self.lab.ctl("reboot", server), self.lab.servers()))
        for pool in ("web", "lab"):
            # The kubelet retries with backoff, so this takes three minutes or more.
            eventually(
                f"the nodes of {pool} are Ready again",
                lambda: all(self.lab.nodes(self.lab.control_planes()[pool]).values()),
                900,
            )
        self.assert_connectivity("web")

    def test_09_pools_survive_network_outage(self):
        for fault in ("disconnect", "reconnect"):
            for server in self.lab.servers():
                self.lab.ctl(fault, server)
            # Long enough for systemd-networkd to drop the link's addresses.
            time.sleep(8 if fault == "disconnect" else 0)
        self.assert_connectivity("web")
        all_reachable = lambda: not any(item["since"] for item in self.lab.json("server", "list")["servers"])
        eventually("all servers are reachable", all_reachable, 300)

    def test_10_grow_pool(self):
        before = self.lab.members("web")
        self.lab.pooldeck("pool", "resize", "web", "--cores", "+1", "--memory", "+7GiB", "--yes", "--wait")
        self.assertEqual(self.lab.members("web") - before, {"s04"})
        self.assert_nodes_ready("web")
        self.assert_connectivity("web")

    def test_11_add_cores_while_removing_memory(self):
        self.lab.pooldeck(
            "pool", "resize", "web", "--cores", "+1", "--memory", "-4GiB", "--confirm", "web", "--yes", "--wait"
        )
        self.assertNotIn("s04", self.lab.members("web"))
        self.assert_nodes_ready("web")
        self.assert_connectivity("web")
        self.assert_clean("s04")

    def test_12_maintenance_drains_and_uncordons(self):
        plane = self.lab.control_planes()["web"]
        worker = min(self.lab.members("web") - {plane, "s03"})
        self.lab.pooldeck(
            "server", "maintain", worker, "--until", "2h", "--reason", "new disk", "--confirm", "web", "--yes", "--wait"
        )
        node = json.loads(self.lab.kubectl(plane, "get", "node", worker, "-o", "json"))
        self.assertTrue(node["spec"].get("unschedulable"))
        pods = json.loads(
            self.lab.kubectl(plane, "get", "pods", "-A", f"--field-selector=spec.nodeName={worker}", "-o", "json")
        )["items"]
        owners = {owner["kind"] for pod in pods for owner in pod["metadata"].get("ownerReferences", [])}
        self.assertLessEqual(owners, {"DaemonSet"}, "the node is drained")
        self.assertIn("maintenance", self.lab.pooldeck("server", "show", worker))
        self.lab.pooldeck("server", "return", worker, "--yes", "--wait")
        node = json.loads(self.lab.kubectl(plane, "get", "node", worker, "-o", "json"))
        self.assertFalse(node["spec"].get("unschedulable"))
        self.assert_nodes_ready("web")

    def test_13_local_volume_loss_requires_confirmation(self):
        plane = self.lab.control_planes()["web"]
        worker = min(self.lab.members("web") - {plane, "s03"})
        self.lab.sh(worker, "mkdir -p /srv/ledger")
        self.lab.kubectl(plane, "apply", "-f", "-", stdin=json.dumps(local_volume_workload(worker)))
        self.lab.kubectl(plane, "rollout", "status", "deployment/ledger", "--timeout=60s")
        remove = ("pool", "resize", "web", "--remove", worker)
        expected = "data of 1 pod, which stays on the server: default/ledger-"
        eventually("the preview names the volume", lambda: expected in self.lab.pooldeck(*remove, "--plan-only", "-v"), 60)
        # Data loss requires typed confirmation.
        self.assertIn("--confirm web", self.lab.pooldeck(*remove, "--yes", "--wait", code=1))
        self.assertEqual(self.ledger(plane), [("Running", worker)])

    def ledger(self, plane: str) -> list[tuple[str, str | None]]:
        pods = json.loads(self.lab.kubectl(plane, "get", "pods", "-l", "app=ledger", "-o", "json"))["items"]
        return [(pod["status"]["phase"], pod["spec"].get("nodeName")) for pod in pods]

    def test_14_shrink_pool_with_pdb_override(self):
        before = self.lab.members("web")
        plane = self.lab.control_planes()["web"]
        removed = before - {"s03", plane}
        out = [part for server in sorted(removed) for part in ("--remove", server)]
        # A PodDisruptionBudget blocks one drain until the operator overrides it.
        blocked_server, budget = min(removed), "default/kept"
        self.lab.kubectl(plane, "apply", "-f", "-", stdin=json.dumps(pdb_workload(blocked_server)))
        # These pods lose data, so the preview must name them.
        self.lab.kubectl(plane, "apply", "-f", "-", stdin=json.dumps(ephemeral_workloads(blocked_server)))
        for name in ("kept", "scratch"):
            self.lab.kubectl(plane, "rollout", "status", f"deployment/{name}", "--timeout=120s")
        preview = lambda: self.lab.pooldeck("pool", "resize", "web", *out, "--plan-only", "-v")
        expected = (
            "ephemeral data of 1 pod: default/scratch-",
            f"without a controller: default/alone ({blocked_server})",
            f"PodDisruptionBudget {budget} allows no disruptions",
        )
        eventually("the preview lists data loss and the PDB", lambda: all(part in preview() for part in expected))
        run = str(self.lab.json("pool", "resize", "web", *out, "--confirm", "web", "--yes", "--no-wait")["run"]["id"])
        blocked = lambda: [pod["cause"]["name"] for item in self.lab.json("run", "show", run)["blocked"] for pod in item["pods"]]
        self.assertEqual(eventually("the PDB blocks the drain", blocked), [budget])
        evict = ("run", "resolve", run, blocked_server, "force", "--pdb", budget)
        self.assertIn("does not match", self.lab.pooldeck(*evict, "--confirm", "default/other", code=1))
        self.lab.pooldeck(*evict, "--confirm", f"web {blocked_server}")
        self.lab.pooldeck("run", "show", run, "--wait")
        # The override applies to one run; the PDB would also block the destroy.
        self.lab.kubectl(plane, "delete", "deployment/kept", "pdb/kept", "--timeout=60s")
        self.assertEqual(before - self.lab.members("web"), removed)
        pods = json.loads(self.lab.kubectl(plane, "get", "pods", "-o", "json"))["items"]
        self.assertNotIn("alone", {pod["metadata"]["name"] for pod in pods})
        self.assertEqual(self.ledger(plane), [("Pending", None)], "the pod cannot start without its volume")
        self.lab.kubectl(plane, "rollout", "status", "deployment/scratch", "--timeout=120s")
        self.assert_nodes_ready("web")
        self.assert_clean(*removed)
        self.assert_nodes_ready("lab")

    def test_15_destroy_requires_typed_confirmation(self):
        before = self.lab.claims()
        self.assertIn("--confirm web", self.lab.pooldeck("pool", "destroy", "web", "--yes", "--wait", code=1))
        self.assertEqual(self.lab.claims(), before)

    def test_16_add_foreign_network_configuration(self):
        self.lab.sh(
            "s03",
            f"{FOREIGN_NETWORK}; sed -i '/pooldeck-end endpoint/d' /etc/hosts; echo '10.99.0.1 theirs' >>/etc/hosts",
        )

    def test_17_destroy_cleans_servers_and_keeps_foreign_configuration(self):
        # This pod is rescheduled onto the cordoned node at once. The drain must still finish.
        self.lab.kubectl(self.lab.control_planes()["web"], "apply", "-f", "-", stdin=json.dumps(pinned_workload("s03")))
        with ThreadPoolExecutor() as executor:
            list(
                executor.map(
                    lambda pool: self.lab.pooldeck("pool", "destroy", pool, "--confirm", pool, "--yes", "--wait"),
                    ("web", "lab"),
                )
            )
        self.assert_clean(*self.lab.servers())
        self.assertEqual(self.lab.claims(), {})
        foreign = self.lab.sh("s03", "ip -br link show veth1234abcd; iptables-save; cat /etc/hosts")
        for part in ("veth1234abcd", "--dport 9999", "10.99.0.1 theirs"):
            self.assertIn(part, foreign)


def deployment(name: str, node: str, **more) -> dict:
    """A single-replica Deployment that prefers `node`."""
    labels = {"app": name}
    affinity = {
        "nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [
                {
                    "weight": 100,
                    "preference": {
                        "matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]
                    },
                }
            ]
        }
    }
    pod = {"affinity": affinity, "terminationGracePeriodSeconds": 1, "containers": [SLEEP]} | more
    spec = {
        "replicas": 1,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def ephemeral_workloads(node: str) -> dict:
    """A Deployment with an emptyDir, and a pod without a controller."""
    bare_pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "alone"},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [SLEEP]},
    }
    return {
        "apiVersion": "v1",
        "kind": "List",
        "items": [deployment("scratch", node, **WITH_DATA), bare_pod],
    }


def local_volume_workload(node: str) -> dict:
    """A Deployment with a local PersistentVolume on `node`."""
    size, selector = {"storage": "1Mi"}, {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    common = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume = {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": "ledger"},
        "spec": common
        | {
            "capacity": size,
            "local": {"path": "/srv/ledger"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [selector]}]}},
        },
    }
    claim = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "ledger"},
        "spec": common | {"resources": {"requests": size}, "volumeName": "ledger"},
    }
    pod = deployment("ledger", node, volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "ledger"}}])
    return {"apiVersion": "v1", "kind": "List", "items": [volume, claim, pod]}


def pdb_workload(node: str) -> dict:
    """A Deployment with a PodDisruptionBudget that allows no evictions."""
    budget = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "kept"},
        "spec": {"maxUnavailable": 0, "selector": {"matchLabels": {"app": "kept"}}},
    }
    return {"apiVersion": "v1", "kind": "List", "items": [deployment("kept", node), budget]}


def pinned_workload(node: str) -> dict:
    """A Deployment with an emptyDir that is pinned to `node` and tolerates all taints."""
    pod = {
        "nodeSelector": {"kubernetes.io/hostname": node},
        "tolerations": [{"operator": "Exists"}],
        "terminationGracePeriodSeconds": 1,
        **WITH_DATA,
    }
    labels = {"app": "pinned"}
    spec = {
        "replicas": 1,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "pinned"}, "spec": spec}


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
