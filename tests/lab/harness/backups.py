"""What the backup and restore scenarios share: an age key, a workload with a Secret, and their checks."""

import base64
import json
import pathlib
import shutil
import time

from .lab import FIXTURES, IMAGES, Scenario, eventually, run


def new_key(file: pathlib.Path) -> str:
    """Writes a private key with the reference implementation of age, and returns its public key."""
    if not shutil.which("age-keygen"):
        run("apt-get", "-qq", "-y", "install", "age", env={"DEBIAN_FRONTEND": "noninteractive"})
    run("age-keygen", "-o", file)
    return run("age-keygen", "-y", file)[0].strip()


class BackupScenario(Scenario):
    """Tests of the pool `web`."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.key = cls.lab.work / "backup.key"
        cls.recipient = new_key(cls.key)

    def members(self, role: str) -> list[str]:
        return sorted(it["name"] for it in self.lab.json("pool", "show", "web")["servers"] if it["role"] == role)

    def kubectl(self, *args, **options) -> str:
        return self.lab.kubectl(self.members("control-plane")[0], *args, **options)

    def deploy(self):
        manifest = (FIXTURES / "workload.yaml").read_text().replace("IMAGES", IMAGES)
        self.kubectl("apply", "-f", "-", stdin=manifest)
        self.kubectl("create", "secret", "generic", "password", "--from-literal=word=swordfish")
        self.assert_workloads_run()

    def restore(self, *args, confirm="web") -> str:
        started = time.monotonic()
        output = self.lab.pooldeck("pool", "restore", "web", *args, "--confirm", confirm, "--wait", timeout=1800)
        print(f"restored in {time.monotonic() - started:.0f} s", flush=True)
        return output

    def wait_for_probes(self, *servers: str):
        self.lab.pooldeck("server", "check", *servers, code=None)

    def assert_workloads_run(self):
        plane = self.members("control-plane")[0]
        kubectl = lambda *args: self.lab.kubectl(plane, *args)

        def every_node_reaches_the_service():
            pods = json.loads(kubectl("get", "pods", "-l", "app=client", "-o", "json"))["items"]
            for pod in pods:
                kubectl("exec", pod["metadata"]["name"], "--", "timeout", "5", "wget", "-qO-", "http://page")
            return {pod["spec"].get("nodeName") for pod in pods} == set(self.lab.nodes(plane))

        eventually("a pod on every node reaches the Service", every_node_reaches_the_service, 300, interval=3)

    def assert_restored(self, control_planes: list[str], workers: list[str]):
        self.assertEqual((self.members("control-plane"), self.members("worker")), (control_planes, workers))
        self.assertEqual(self.lab.nodes(control_planes[0]), dict.fromkeys(control_planes + workers, True))
        word = self.kubectl("get", "secret", "password", "-o", "jsonpath={.data.word}")
        self.assertEqual(base64.b64decode(word), b"swordfish")
        self.assert_workloads_run()
        for plane in control_planes:
            self.assertEqual(self.lab.sh(plane, "ls -d /var/lib/pooldeck/restore* /var/lib/etcd/before-* 2>/dev/null || true"), "")
