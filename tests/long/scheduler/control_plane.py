"""A control plane on loopback, whose nodes are simulated by kwok."""

import contextlib
import http.client
import json
import secrets
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ARTIFACTS = Path(__file__).resolve().parents[2] / "lab/artifacts"


def wait_for(description, condition, timeout=90):
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {description}")
        time.sleep(0.03)
    return result


class Api:
    def __init__(self, port, token, kubeconfig):
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=ssl._create_unverified_context())
        self.token, self.kubeconfig = token, kubeconfig

    def clone(self):
        """Returns a client with its own connection, for another thread."""
        return Api(self.connection.port, self.token, self.kubeconfig)

    def call(self, method, path, body=None):
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": media}
        self.connection.request(method, path, body and json.dumps(body), headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status >= 400 and (method, response.status) != ("DELETE", 404):
            raise RuntimeError(f"{method} {path}: {text.decode()}")
        return text

    @staticmethod
    def path(kind, namespace=None):
        groups = {"Deployment": "apps", "ReplicaSet": "apps", "DaemonSet": "apps", "PodDisruptionBudget": "policy", "PriorityClass": "scheduling.k8s.io"}
        prefix = f"/apis/{groups[kind]}/v1" if kind in groups else "/api/v1"
        plural = kind.lower() + ("es" if kind.endswith("s") else "s")
        return f"{prefix}/namespaces/{namespace}/{plural}" if namespace else f"{prefix}/{plural}"

    def url(self, item):
        return f"{self.path(item['kind'], item['metadata'].get('namespace'))}/{item['metadata']['name']}"

    def create(self, item):
        self.call("POST", self.url(item).rpartition("/")[0], item)

    def delete(self, item):
        self.call("DELETE", self.url(item) + "?gracePeriodSeconds=0")

    def list(self, kind):
        return [{"kind": kind, **item} for item in json.loads(self.call("GET", self.path(kind)))["items"]]

    def is_ready(self):
        try:
            return self.call("GET", "/readyz")
        except (OSError, RuntimeError):
            self.connection.close()
            return False


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def output(*command, **options):
    return subprocess.check_output(command, text=True, **options).strip()


@contextlib.contextmanager
def control_plane(controllers=True):
    """Yields an Api. Without `controllers`, only kwok acts on its objects. On an error, prints the end of each component's log."""
    kubernetes, kwok = (Path(output(ARTIFACTS / "compile", module)) for module in ("kubernetes", "kwok"))
    source = json.loads(output("go", "mod", "download", "-json", "sigs.k8s.io/kwok", cwd=ARTIFACTS / "kubernetes/kwok"))["Dir"]
    stages = ["node/fast/node-initialize", "pod/fast/pod-ready", "pod/fast/pod-delete"]
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def start(program, *flags):
            with open(work / f"{program.name}.log", "w") as log:
                process = subprocess.Popen([program, *" ".join(flags).split()], cwd=work, stdout=log, stderr=log, env={"HOME": str(work), "GOGC": "400"})
            stack.callback(process.wait)
            stack.callback(process.kill)

        port, *etcd_ports = free_ports(3)
        client, peer = (f"http://127.0.0.1:{it}" for it in etcd_ports)
        token = secrets.token_hex()
        (work / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        (work / "key").write_text(output("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout"))
        kubeconfig = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{port}", "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": token}}],
        }
        (work / "kubeconfig").write_text(json.dumps(kubeconfig))
        try:
            start(kubernetes / "etcd", f"--unsafe-no-fsync --listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer}")
            start(
                kubernetes / "kube-apiserver",
                f"--etcd-servers={client} --secure-port={port} --bind-address=127.0.0.1 --cert-dir=. --token-auth-file=tokens",
                "--advertise-address=192.0.2.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24",
                "--service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=test",
                # Only a controller removes the taint that TaintNodesByCondition gives a new node.
                "--disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection" + ("" if controllers else ",TaintNodesByCondition"),
            )
            api = Api(port, token, work / "kubeconfig")
            wait_for("the API server", api.is_ready)
            common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --kube-api-qps=1000 --kube-api-burst=1000"
            if controllers:
                start(kubernetes / "kube-scheduler", common)
                start(kubernetes / "kube-controller-manager", common, "--controllers=deployment,replicaset,statefulset,job,daemonset,disruption,nodelifecycle --node-monitor-grace-period=1h")
            start(kwok / "kwok", "--kubeconfig=kubeconfig --manage-all-nodes --cidr=10.244.0.0/16", *(f"--config={source}/kustomize/stage/{it}.yaml" for it in stages))
            yield api
        except Exception:
            subprocess.run(["tail", "-n", "5", *work.glob("*.log")], stdout=sys.stderr, check=False)
            raise
