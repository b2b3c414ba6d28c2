"""A scenario with CloudNativePG: three instances on local volumes, one on each worker."""

import pathlib

from .drains import DrainScenario, is_ready
from .lab import ARTIFACTS, IMAGES, LAB_SOURCE, eventually, run
from .manifests import in_namespace, local, manifest, namespace, persistent_volume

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


class DatabaseScenario(DrainScenario):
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

    def serve_database_images(self):
        run(ARTIFACTS / "cloudnativepg/images", "serve", env=self.lab.env)
        self.lab.configure({"registry_mirrors": {"ghcr.io": [REGISTRY]}})

    def deploy_database(self):
        """Installs the operator, and creates the database with the table `orders`."""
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
