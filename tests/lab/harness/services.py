"""A scenario whose pool runs real software and small web applications, each with one replica, and clients that use them."""

import json
import pathlib
from contextlib import contextmanager

from . import database
from .clients import Figures, Target, sending
from .database import WORKERS, DatabaseScenario
from .drains import is_ready, qualified_name
from .lab import ARTIFACTS, IMAGES, CheckFailed, eventually, run
from .manifests import HOSTNAME, RECREATE, autoscaler, in_namespace, manifest, namespace, pdb, requests, server, service, with_namespace

CERT_MANAGER_REGISTRY = f"http://{IMAGES.split(':')[0]}:5007"
# Traefik's add-on has two replicas by default, but its chart has one.
ADDONS = ("traefik", "metrics-server")
ADDON_SETTINGS = ("traefik.replicas=1", "traefik.service_type=NodePort", "traefik.redirect_to_https=false")

BACKEND = {"service": {"name": "app", "port": {"number": 80}}}
ROUTE = {"host": "app.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": BACKEND}]}}
ISSUER = manifest("cert-manager.io/v1", "Issuer", spec={"selfSigned": {}})
CERTIFICATE = manifest("cert-manager.io/v1", "Certificate", spec={"secretName": "tls", "dnsNames": ["app.test"], "issuerRef": {"name": "app"}})

# The objects of each namespace, apart from its Service.
APPLICATIONS = {
    "routed": [server(), manifest("networking.k8s.io/v1", "Ingress", spec={"rules": [ROUTE]})],
    "guarded": [server(), pdb(minAvailable=1)],
    "autoscaled": [server(container=requests("100m")), autoscaler()],
    "recreated": [server(spec=RECREATE)],
}
NODE_PORTS = {name: port for port, name in enumerate(APPLICATIONS, 30080)}

# The workloads that each client needs, as a preview names them.
NEEDS = {name: [f"{name}/app"] for name in APPLICATIONS} | {
    "traefik": ["traefik/traefik", "routed/app"],
    "cert-manager": ["cert-manager/cert-manager-webhook"],
    "metrics-server": ["kube-system/metrics-server"],
    "postgresql": [f"{database.NAMESPACE}/db"],
}


class ServicesScenario(DatabaseScenario):
    @classmethod
    def setUpClass(cls):
        run(ARTIFACTS / "compile", "metrics-server", timeout=3600)
        cls.cert_manager = pathlib.Path(run(ARTIFACTS / "cert-manager/images", "build", timeout=3600)[0].strip())
        super().setUpClass()

    def create_pool(self):
        self.serve_database_images()
        run(ARTIFACTS / "cert-manager/images", "serve", env=self.lab.env)
        self.lab.configure({"registry_mirrors": {"quay.io": [CERT_MANAGER_REGISTRY]}})
        for addon in ADDONS:
            self.lab.configure(self.lab.serve_addon(addon))

        settings = [f"--set={setting}" for setting in ADDON_SETTINGS]
        self.create("--control-plane-server", self.admin, "--server", *WORKERS, "--addon", *ADDONS, *settings)

    def deploy_services(self):
        self.apply(namespace("cert-manager"))
        self.k("apply", "--server-side", "-f", "-", stdin=(self.cert_manager / "cert-manager.yaml").read_text())
        for name, objects in APPLICATIONS.items():
            self.apply(*with_namespace(name, *objects, service(NODE_PORTS[name])))
        self.deploy_database()

        # This needs all three programs of cert-manager.
        objects = in_namespace("routed", ISSUER, CERTIFICATE)
        eventually("cert-manager's webhook admits a certificate", lambda: self.apply(*objects) is None, 180, 2)
        self.k("wait", "-n", "routed", "certificate/app", "--for=condition=Ready", "--timeout=180s")
        self.await_workloads()

    def await_workloads(self):
        def all_ready():
            if waiting := [qualified_name(pod) for pod in self.get("pods", "-A") if not is_ready(pod) and pod["status"]["phase"] != "Succeeded"]:
                raise CheckFailed(f"not Ready: {waiting}")
            return True

        eventually("every pod is Ready", all_ready, 400, 4)

    def gather_on_primary(self) -> str:
        """Moves every Deployment's only pod to the server of the primary database, and returns that server."""
        server = self.placement()[self.primary()]
        others = ("nodes", "-l", f"{HOSTNAME}!={server}")

        # A cordon would make the operator choose another primary.
        self.k("taint", *others, "example.org/full:NoSchedule")
        movable = ("--field-selector", f"spec.nodeName!={server}", "-l", "pod-template-hash,k8s-app!=kube-dns")
        self.k("delete", "pods", "-A", *movable)
        self.await_workloads()
        self.k("taint", *others, "example.org/full-")
        return server

    def targets(self) -> dict[str, Target]:
        """Every request enters at the control plane, which stays up."""
        entry = self.address(self.admin)
        traefik = json.loads(self.k("get", "service", "-n", "traefik", "traefik", "-o", "json"))["spec"]["ports"][0]["nodePort"]

        certificate = self.lab.work / "client.pem"
        certificate.touch(mode=0o600)
        certificate.write_text(self.lab.sh(self.admin, "awk '/client-(certificate|key)-data/ {print $2}' /etc/kubernetes/admin.conf | base64 -d"))
        api = {"host": entry, "port": 6443, "rate": 2, "certificate": str(certificate)}

        return {name: Target(entry, port) for name, port in NODE_PORTS.items()} | {
            "traefik": Target(entry, traefik, virtual_host=ROUTE["host"]),
            "cert-manager": Target(**api, path="/apis/cert-manager.io/v1/namespaces/default/issuers?dryRun=All", body=ISSUER),
            "metrics-server": Target(**api, path="/apis/metrics.k8s.io/v1beta1/nodes"),
            "postgresql": Target(entry, database.PORT, rate=1, sql="INSERT INTO orders VALUES (gen_random_uuid())"),
        }

    @contextmanager
    def under_load(self, change: str, verdicts: dict[str, str] | None = None):
        """Sends requests during the block, and prints the figures. Yields a dict that has them afterwards."""
        with sending(self.lab, self.targets()) as figures:
            yield figures
        self.report(change, figures, verdicts or {})

    def report(self, change: str, figures: dict[str, Figures], verdicts: dict[str, str]):
        print(f"\n{change.upper():16}{'VERDICT':9}{'REQUESTS':>9}{'FAILED':>8}{'LONGEST GAP':>13}  ERRORS")
        for name, found in figures.items():
            errors = ", ".join(f"{count} {error}" for error, count in found.errors.most_common())
            print(f"{name:16}{verdicts.get(name, '-'):9}{found.requests:9}{found.failures:8}{found.longest_gap:11.1f} s  {errors}", flush=True)
            self.count(f"requests_in_the_{change}", found.requests)
            self.count(f"failures_of_{name}_in_the_{change}", found.failures)
