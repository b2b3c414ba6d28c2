"""A scenario with a container as the control plane and a VM as the worker."""

import json
import time

from .lab import IMAGES, Scenario, eventually

PLANE, VM = "s01", "v01"


class VmScenario(Scenario):
    servers, named_servers = 1, (VM,)
    plane = PLANE

    def go(self, *args) -> str:
        """Runs a request to its end, as soon as it can be planned. The first SSH probe of a busy VM can time out."""
        eventually("the request can be planned", lambda: self.lab.pooldeck(*args, "--plan-only"), 300, interval=5)
        started = time.monotonic()
        output = self.lab.pooldeck(*args, "--yes", "--confirm", "web", "--wait", timeout=2400)
        print(f"[{' '.join(args[:2])}: {time.monotonic() - started:.0f} s]", end=" ", flush=True)
        return output

    def k(self, *args, **options) -> str:
        return self.lab.kubectl(self.plane, *args, **options)

    def create(self):
        self.go("pool", "create", "web", "--control-plane-server", PLANE, "--server", VM)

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
        self.start_pod("server", VM, "echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp")
        self.k("expose", "pod", "server", "--port=8080", "--type=NodePort")
        self.k("wait", "--for=condition=Ready", "pod/server", "--timeout=400s")
        self.start_pod("client", PLANE, "until timeout 5 wget -qO- http://server.default.svc.cluster.local:8080 | grep hello; do sleep 1; done")
        self.assertEqual(self.await_exit("client"), "Completed")
        port = self.k("get", "service", "server", "-o", "jsonpath={.spec.ports[0].nodePort}")
        address = self.k("get", "pod", "server", "-o", "jsonpath={.status.hostIP}")
        eventually("the NodePort answers", lambda: "hello" in self.lab.ctl("inside", "curl", "-sm5", "--noproxy", "*", f"http://{address}:{port}"))
        self.k("delete", "pod/server", "pod/client", "service/server")
