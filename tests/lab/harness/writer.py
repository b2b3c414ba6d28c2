"""A client that creates a ConfigMap through a pool's endpoint ten times a second.

    with Writer(lab, "web") as writer:
        ...
    writer.lost()           # acknowledged writes that the cluster no longer has
    writer.longest_gap()    # seconds without an acknowledged write
"""

import base64
import http.client
import json
import pathlib
import queue
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import uuid

import yaml

PATH = "/api/v1/namespaces/default/configmaps"


class Writer:
    """Runs the client in the lab's network, with the kubeconfig that pooldeck issues at the start."""

    def __init__(self, lab, pool: str):
        self.lab, self.pool, self.id = lab, pool, uuid.uuid4().hex[:8]
        self.acknowledged: dict[str, float] = {}
        self.stopped = None

    def spawn(self, mode: str):
        kubeconfig = self.lab.admin_kubeconfig(self.pool)
        command = [*self.lab.command()[:2], sys.executable, __file__, mode, self.id]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=self.lab.environment())
        print(json.dumps(yaml.safe_load(kubeconfig)), file=process.stdin, flush=True)
        return process

    def __enter__(self):
        self.process = self.spawn("write")
        self.record(self.process.stdout.readline())
        self.reader = threading.Thread(target=lambda: [*map(self.record, self.process.stdout)], daemon=True)
        self.reader.start()
        return self

    def record(self, line: str):
        name, at = line.split()
        self.acknowledged[name] = float(at)

    def __exit__(self, *_):
        self.stopped = time.monotonic()
        self.process.stdin.close()
        self.process.wait(30)
        self.reader.join()
        self.process.stdout.close()

    def longest_gap(self, since=0.0) -> float:
        """Considers the gaps that end after the `time.monotonic()` value `since`."""
        times = sorted([*self.acknowledged.copy().values(), self.stopped or time.monotonic()])
        return max((end - start for start, end in zip(times, times[1:]) if end > since), default=0.0)

    def lost(self, until=float("inf")) -> list[str]:
        """Returns the writes acknowledged before the `time.monotonic()` value `until` that are missing now."""
        expected = {name for name, at in self.acknowledged.copy().items() if at < until}
        with self.spawn("list") as process:
            present = set(process.stdout.read().split())
        assert process.returncode == 0, "failed to list the ConfigMaps"
        return sorted(expected - present)


def connector(kubeconfig: dict):
    cluster, user = kubeconfig["clusters"][0]["cluster"], kubeconfig["users"][0]["user"]
    context = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    # Such a kubeconfig connects to an address and names the certificate separately.
    context.check_hostname = "tls-server-name" not in cluster
    with tempfile.TemporaryDirectory() as directory:
        pem = pathlib.Path(directory, "client.pem")
        pem.write_bytes(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
        context.load_cert_chain(pem)
    server = urllib.parse.urlsplit(cluster["server"]).netloc
    return lambda timeout: http.client.HTTPSConnection(server, context=context, timeout=timeout)


def write(connect, writer: str):
    """Prints `NAME TIME` for each acknowledged write, until stdin closes. A slow request delays no other."""
    idle, output = queue.LifoQueue(), threading.Lock()

    def create(name: str):
        try:
            connection = idle.get_nowait()
        except queue.Empty:
            connection = connect(3)
        try:
            body = json.dumps({"metadata": {"name": name, "labels": {"writer": writer}}})
            connection.request("POST", PATH, body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            response.read()
            if response.status == 201:
                with output:
                    print(name, time.monotonic(), flush=True)
                idle.put(connection)
                return
        except (OSError, http.client.HTTPException):
            pass
        connection.close()

    stop = threading.Thread(target=sys.stdin.read)
    stop.start()
    # At most two hours, in case the scenario is stuck.
    for number in range(72_000):
        threading.Thread(target=create, args=(f"write-{writer}-{number}",)).start()
        stop.join(0.1)
        if not stop.is_alive():
            break


def list_names(connect, writer: str):
    connection = connect(60)
    connection.request("GET", f"{PATH}?labelSelector=writer%3D{writer}")
    for item in json.load(connection.getresponse())["items"]:
        print(item["metadata"]["name"])


if __name__ == "__main__":
    {"write": write, "list": list_names}[sys.argv[1]](connector(json.loads(sys.stdin.readline())), sys.argv[2])
