"""A scenario that compares previews and drains of the pool `web` with what kubectl shows."""

import json
from contextlib import contextmanager

from .health import HealthScenario
from .lab import CheckFailed, eventually
from .manifests import custom_resource_definition, with_namespace
from .reboots import RebootScenario

DATA = "4711 orders"


def condition(item: dict, kind: str) -> str | None:
    """Returns the status of one of an object's conditions."""
    return next((entry["status"] for entry in item.get("status", {}).get("conditions", []) if entry["type"] == kind), None)


def is_ready(pod: dict) -> bool:
    return condition(pod, "Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def is_released(pod: dict) -> bool:
    """Returns whether a drain has taken the pod from its ReplicaSet, so that its replacement starts first."""
    return "pooldeck/released" in pod["metadata"].get("annotations", {})


def qualified_name(item: dict) -> str:
    return f"{item['metadata']['namespace']}/{item['metadata']['name']}"


def removal(server: str) -> tuple[str, ...]:
    return ("pool", "resize", "web", "--remove", server, "--shrink")


class DrainScenario(RebootScenario, HealthScenario):
    def create(self, *args):
        super().create(*args)
        # In a protected pool, even a harmless removal needs the pool's name.
        self.lab.pooldeck("pool", "set", "web", "--unprotected", "--yes", "--confirm", "web")

    def apply(self, *objects: dict):
        self.k("apply", "--server-side", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def get(self, *args) -> list[dict]:
        return json.loads(self.k("get", *args, "-o", "json"))["items"]

    def ready_nodes(self, namespace: str) -> list[str]:
        """Returns the node of each Ready pod."""
        return sorted(pod["spec"]["nodeName"] for pod in self.get("pods", "-n", namespace) if is_ready(pod))

    def released_pods(self) -> list[str]:
        return [qualified_name(pod) for pod in self.get("pods", "-A") if is_released(pod)]

    def generations(self) -> dict[str, int]:
        """Returns each Deployment's generation, which changes with its spec and its replica count."""
        return {qualified_name(item): item["metadata"]["generation"] for item in self.get("deployments", "-A")}

    @contextmanager
    def scheduling_onto(self, server: str):
        """Cordons the other nodes, so that new pods run on `server` without being tied to it."""
        others = f"kubernetes.io/hostname!={server}"
        self.k("cordon", "-l", others)
        try:
            yield
        finally:
            self.k("uncordon", "-l", others)

    def deploy(self, namespace: str, server: str, *objects: dict, pods=1):
        """Creates objects in a new namespace, and waits until their pods are Ready on `server`."""
        with self.scheduling_onto(server):
            self.apply(*with_namespace(namespace, *objects))
            eventually(f"{namespace} runs on {server}", lambda: self.ready_nodes(namespace) == [server] * pods, interval=2)

    def define(self, group: str, kind: str):
        """Adds a custom resource that has no operator."""
        self.apply(custom_resource_definition(group, kind))
        eventually(f"{kind} is served", lambda: self.get(f"{kind}.{group}") is not None, 30)

    def write_data(self, namespace: str, pod: str):
        self.k("exec", "-n", namespace, pod, "--", "sh", "-c", f"echo {DATA} >/data/orders")

    def has_data(self, namespace: str, pod: str) -> bool:
        return self.k("exec", "-n", namespace, pod, "--", "sh", "-c", "cat /data/orders || true").strip() == DATA

    def predictions(self, *request) -> dict[str, dict]:
        """Returns the workloads of a preview by namespace."""
        return {row["name"].split("/")[0]: row for row in self.lab.json(*request, "--plan-only")["workloads"]}

    def preview(self, *request) -> str:
        """Prints a preview, and returns it without line breaks."""
        text = eventually("the request can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 60, 2)
        print(text, flush=True)
        return " ".join(text.split())

    def await_prediction(self, request: tuple, namespace: str, result: str) -> dict:
        """Returns a workload's row as soon as the captain has observed enough for `result`."""

        def matching_row():
            row = self.predictions(*request).get(namespace)
            if not row or row["result"] != result:
                raise CheckFailed(row)
            return row

        return eventually(f"the result for {namespace} is {result}", matching_row, 60, 2)

    def assert_needs_confirmation(self, *request):
        before = self.last_run()["id"]
        self.assertIn("--confirm web", self.lab.pooldeck(*request, "--yes", "--no-wait", code=None))
        self.assertEqual(self.last_run()["id"], before)

    def start(self, *request):
        self.lab.pooldeck(*request, "--yes", "--confirm", "web", "--no-wait")

    def await_stop_or_end(self, number: int) -> dict:
        """Returns a run once it has ended, paused, or stopped a drain."""

        def settled():
            run = self.lab.json("run", "show", number, code=None)
            has_stopped = any(drain["uncordoned"] for drain in run["blocked"])
            return run if run["outcome"] or run["state"] == "paused" or has_stopped else None

        return eventually("the run stops or ends", settled, 900, 4)

    def assert_succeeds(self):
        """Fails at once if the run needs the operator."""
        self.assertEqual(self.await_stop_or_end(self.last_run()["id"])["state"], "succeeded")
        super().assert_succeeds()

    def await_stop(self, server: str) -> str:
        """Checks that the last run stops with `server` back in service. Returns what `run show` says."""
        run = self.await_stop_or_end(self.last_run()["id"])
        text = self.lab.pooldeck("run", "show", run["id"], code=None)
        print(text, flush=True)

        self.assertEqual([drain["server"] for drain in run["blocked"]], [server])
        eventually("no node is cordoned", lambda: not self.cordoned(), 30)
        self.assertTrue(self.lab.nodes(self.admin)[server])
        self.assertIn(server, self.lab.members("web"))
        return " ".join(text.split())

    def force(self, server: str) -> dict:
        """Continues the last run although its drain has stopped. Returns the run once it stops again or ends."""
        number = self.last_run()["id"]
        self.lab.pooldeck("run", "resolve", number, server, "force", "--confirm", server)
        return self.await_stop_or_end(number)
