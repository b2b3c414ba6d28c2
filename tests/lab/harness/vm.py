"""A scenario with a container as the control plane and a VM as the worker."""

import itertools
import json
import time

from .lab import IMAGES, CheckFailed, Scenario, eventually

PLANE, VM = "s01", "v01"
MAX_RESUMES = 2


class VmScenario(Scenario):
    servers, named_servers = 1, (VM,)
    plane, worker = PLANE, VM

    def go(self, *args):
        """Runs a request until it succeeds.

        Emulation can stall an SSH probe or a pod beyond its timeout. This therefore retries the preview, and resumes a
        run that a timeout has paused. The scenario's summary counts each resume.
        """
        eventually("the request can be planned", lambda: self.lab.pooldeck(*args, "--plan-only"), 300, interval=5)
        started = time.monotonic()
        command = args
        for resumes in itertools.count():
            try:
                self.lab.pooldeck(*command, "--yes", "--confirm", "web", "--wait", timeout=2400)
                break
            except CheckFailed:
                if resumes == MAX_RESUMES or not (run_id := self.timed_out_run()):
                    raise
            self.count("resumes_after_a_timeout")
            command = ("run", "resume", run_id)
        print(f"[{' '.join(args[:2])}: {time.monotonic() - started:.0f} s]", end=" ", flush=True)

    def timed_out_run(self) -> int | None:
        """Returns the ID of an open run whose steps have failed only with timeouts."""
        for run in self.lab.json("run", "list", code=None)["runs"]:
            if not run["outcome"]:
                steps = self.lab.json("run", "show", run["id"], code=None)["steps"]
                if {step["error"]["kind"] for step in steps if step["state"] == "failed"} == {"timeout"}:
                    return run["id"]
        return None

    def k(self, *args, **options) -> str:
        return self.lab.kubectl(self.plane, *args, **options)

    def create(self):
        self.go("pool", "create", "web", "--control-plane-server", PLANE, "--server", self.worker)

    def is_off(self, server: str) -> bool:
        return any(line.split()[::2] == [server, "off"] for line in self.lab.ctl("list").splitlines())

    def start_pod(self, name: str, node: str, script: str, volume: dict | None = None, **container):
        """Starts a BusyBox pod with the label `app=NAME`. The volume is mounted at /data."""
        container |= {"name": name, "image": f"{IMAGES}/busybox:1", "command": ["sh", "-c", script]}
        spec = {"nodeName": node, "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container]}
        if volume:
            spec["volumes"], container["volumeMounts"] = [{"name": "data", **volume}], [{"name": "data", "mountPath": "/data"}]
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}
        self.k("create", "-f", "-", stdin=json.dumps(pod))

    def await_exit(self, pod: str) -> str:
        """Waits until the pod has ended, and returns the reason, such as `Completed`."""
        query = "jsonpath={.status.containerStatuses[0].state.terminated.reason}"
        return eventually(f"{pod} ends", lambda: self.k("get", "pod", pod, "-o", query), 400, interval=3)

    def assert_traffic(self):
        """Requests a pod on the VM from a pod on the control plane, and through its NodePort from outside the cluster."""
        self.start_pod("server", self.worker, "echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp")
        self.k("expose", "pod", "server", "--port=8080", "--type=NodePort")
        self.k("wait", "--for=condition=Ready", "pod/server", "--timeout=400s")
        self.start_pod("client", PLANE, "until timeout 5 wget -qO- http://server.default.svc.cluster.local:8080 | grep hello; do sleep 1; done")
        self.assertEqual(self.await_exit("client"), "Completed")
        port = self.k("get", "service", "server", "-o", "jsonpath={.spec.ports[0].nodePort}")
        address = self.k("get", "pod", "server", "-o", "jsonpath={.status.hostIP}")
        eventually("the NodePort answers", lambda: "hello" in self.lab.ctl("inside", "curl", "-sm5", "--noproxy", "*", f"http://{address}:{port}"))
        self.k("delete", "pod/server", "pod/client", "service/server")
