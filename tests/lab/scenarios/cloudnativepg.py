#!/usr/bin/env python3
"""Three CloudNativePG instances lose no acknowledged write in a rolling reboot or a removal, and both previews are true."""

import pathlib
import subprocess
import threading
import time
import unittest
from contextlib import contextmanager
from itertools import pairwise

from harness.drains import DrainScenario, condition, is_ready, removal
from harness.lab import ARTIFACTS, IMAGES, LAB_SOURCE, eventually, run
from harness.manifests import in_namespace, local, manifest, namespace, persistent_volume

WORKERS = ("s02", "s03", "s04")
REGISTRY = f"http://{IMAGES.split(':')[0]}:5006"
NAMESPACE, DIRECTORY, PORT = "shop", "/srv/postgresql", 30432
PRIMARY = {"cnpg.io/cluster": "db", "cnpg.io/instanceRole": "primary"}
CLUSTER = {
    "instances": 3,
    "imageName": "ghcr.io/cloudnative-pg/postgresql:15",
    "storage": {"storageClass": "local", "size": "1Gi"},
    "postgresql": {"synchronous": {"method": "any", "number": 1}, "pg_hba": ["host app app all trust"]},
}
SERVICE = {"type": "NodePort", "selector": PRIMARY, "ports": [{"port": 5432, "nodePort": PORT}]}
STORAGE_CLASS = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
# A server that reboots does not close the connections that it forwards.
TIMEOUTS = "connect_timeout=2 tcp_user_timeout=4000 keepalives_idle=2 keepalives_interval=1"


class Writer(threading.Thread):
    """Inserts five rows a second from outside the cluster, and reconnects after each error."""

    # A sequence could assign the key of a lost row again, which would hide the loss.
    SCRIPT = "INSERT INTO orders VALUES (gen_random_uuid()) RETURNING id \\watch 0.2\n"

    def __init__(self, psql: list, environment: dict[str, str]):
        super().__init__(daemon=True)
        self.psql, self.environment = psql, environment
        self.stopped = threading.Event()
        # When each key was acknowledged.
        self.acknowledged: dict[str, float] = {}

    def run(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        while not self.stopped.wait(1):
            # Leaving this block closes the output, which ends psql.
            with subprocess.Popen(self.psql, env=self.environment, text=True, **pipes) as psql:
                psql.stdin.write(self.SCRIPT)
                psql.stdin.close()
                for line in psql.stdout:
                    if self.stopped.is_set():
                        break
                    if key := line.strip():
                        self.acknowledged[key] = time.monotonic()

    def await_writes(self):
        goal = len(self.acknowledged) + 5
        eventually("writes are acknowledged", lambda: len(self.acknowledged) >= goal)

    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in pairwise(self.acknowledged.values()))


class CloudNativePG(DrainScenario):
    servers = 4

    @classmethod
    def setUpClass(cls):
        cls.images = pathlib.Path(run(ARTIFACTS / "cloudnativepg/images", "build", timeout=1800)[0].strip())
        super().setUpClass()

    def psql(self) -> list:
        """Returns the argv of a client on the lab's host, which reaches the primary through any worker."""
        connection = f"host={','.join(map(self.address, WORKERS))} port={PORT} user=app sslmode=disable {TIMEOUTS}"
        return [LAB_SOURCE / "lab", "inside", "chroot", self.images / "postgresql", "/usr/lib/postgresql/15/bin/psql", "-XAtq", connection]

    def sql(self, statement: str) -> list[str]:
        return run(*self.psql(), "-c", statement, env=self.lab.env, timeout=60)[0].split()

    def instances(self) -> list[dict]:
        return self.get("pods", "-n", NAMESPACE, "-l", "cnpg.io/podRole=instance")

    def placement(self) -> dict[str, str]:
        """Maps each Ready instance to its server."""
        return {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in self.instances() if is_ready(pod)}

    def primary(self) -> str:
        return self.get("clusters", "-n", NAMESPACE)[0]["status"]["currentPrimary"]

    def timeline(self) -> int:
        """Returns the number that PostgreSQL increments at each promotion."""
        return int(self.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")[0][:8], 16)

    def prediction(self, *request) -> dict:
        self.preview(*request)
        return self.predictions(*request)[NAMESPACE]

    @contextmanager
    def under_writes(self, change: str):
        """Writes before, during and after the block, and checks that the database has every acknowledged row."""
        writer = Writer(self.psql(), self.lab.environment())
        writer.start()
        try:
            writer.await_writes()
            yield
            writer.await_writes()
        finally:
            writer.stopped.set()
            writer.join(10)

        self.assertEqual(writer.acknowledged.keys() - self.sql("SELECT id FROM orders"), set())
        self.count(f"writes_during_the_{change}", len(writer.acknowledged))
        self.count(f"longest_pause_of_the_{change}_in_seconds", round(writer.longest_pause()))

    def test_1_create(self):
        run(ARTIFACTS / "cloudnativepg/images", "serve", env=self.lab.env)
        self.lab.configure({"registry_mirrors": {"ghcr.io": [REGISTRY]}})
        self.create("--control-plane-server", "s01", "--server", *WORKERS)

    def test_2_three_instances_replicate_synchronously(self):
        # The first such line is the operator's limit, which is too low for an unoptimized build.
        operator = (self.images / "operator.yaml").read_text().replace(" cpu: 100m\n", " cpu: 1\n", 1)
        self.k("apply", "--server-side", "-f", "-", stdin=operator)
        self.apply(namespace(NAMESPACE), manifest("storage.k8s.io/v1", "StorageClass", "local", **STORAGE_CLASS))
        for server in WORKERS:
            self.lab.sh(server, f"mkdir -p {DIRECTORY}")
            self.apply(persistent_volume(server, "local", local(server, DIRECTORY)))
        self.k("rollout", "status", "deployment", "-n", "cnpg-system", "--timeout=180s")

        cluster = manifest("postgresql.cnpg.io/v1", "Cluster", "db", spec=CLUSTER)
        objects = in_namespace(NAMESPACE, cluster, manifest("v1", "Service", "primary", spec=SERVICE))
        eventually("the operator's webhook admits the cluster", lambda: self.apply(*objects) is None, 60, 2)
        eventually("three instances are Ready", lambda: len(self.placement()) == 3, 400, 4)
        self.sql("CREATE TABLE IF NOT EXISTS orders (id uuid PRIMARY KEY)")
        self.assertEqual(self.sql("SHOW synchronous_standby_names")[:2], ["ANY", "1"])

    def test_3_rolling_reboot(self):
        request = ("pool", "reboot", "web")
        row = self.prediction(*request)
        placement, timeline, boot_ids = self.placement(), self.timeline(), self.boot_ids()

        with self.under_writes("reboot"):
            self.start(*request)
            self.assert_succeeds()
            # The run must not end before the last instance is back.
            self.assertEqual(self.placement(), placement)
        self.assertEqual(self.rebooted(boot_ids), set(boot_ids))
        self.assertGreater(self.timeline(), timeline)

        # The operator released the primary's PDB with a switchover, and each instance waited for its server.
        self.assertEqual((row["verdict"], row["pods"]), ("unknown", 3), row)
        self.assertIn("waits", row["results"])

    def test_4_removal_of_the_primarys_server(self):
        primary, remaining = self.primary(), self.placement()
        server = remaining.pop(primary)
        row = self.prediction(*removal(server))

        with self.under_writes("removal"):
            self.start(*removal(server))
            self.assert_succeeds()
            self.assertEqual(self.placement(), remaining)
        self.assertNotIn(server, self.lab.nodes(self.admin))
        self.assertIn(self.primary(), remaining)
        pending = lambda: [pod["metadata"]["name"] for pod in self.instances() if condition(pod, "PodScheduled") == "False"]
        eventually("the former primary is unschedulable", lambda: pending() == [primary], 60, 2)

        self.assertEqual((row["verdict"], row["result"], row["pods"]), ("fails", "unschedulable", 1), row)
        self.assertNotIn("blocked", row["results"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
