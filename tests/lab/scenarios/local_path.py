#!/usr/bin/env python3
"""Volumes on a node's own disk, and pod traffic with and without Flannel's direct routing."""

import json
import statistics
import unittest

from harness.lab import IMAGES, Scenario, eventually

PLANE, WORKERS = "s01", ("s02", "s07")
FILE_BYTES = 8 << 20
CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "data"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


def workload(kind: str, name: str, volumes=()) -> dict:
    mounts = [{"name": it["name"], "mountPath": "/data"} for it in volumes]
    container = {"name": name, "image": f"{IMAGES}/busybox:1", "command": ["httpd", "-f", "-r", name], "volumeMounts": mounts}
    pod = {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": list(volumes)}
    labels = {"app": name}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


class LocalPath(Scenario):
    servers, named_servers = 2, WORKERS[1:]

    def kubectl(self, command: str, **options) -> str:
        return self.lab.kubectl(PLANE, *command.split(), **options)

    def change(self, *request):
        eventually("the change can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--confirm", "web", "--wait")

    def deploy(self, manifest: dict):
        self.kubectl("apply -f -", stdin=json.dumps(manifest))
        self.kubectl(f"rollout status {manifest['kind']} {manifest['metadata']['name']} --timeout 180s")

    def checksum(self) -> str:
        return self.kubectl("exec deployment/database -- md5sum /data/file")

    def alerts(self) -> set[str]:
        return {it["id"] for it in self.lab.json("alert", "list", code=None)["alerts"]}

    def tunnelled_routes(self) -> list[int]:
        return [self.lab.sh(it, "ip route").count("dev flannel.1") for it in (PLANE, *WORKERS)]

    def measure_throughput(self, routing: str):
        """Runs the servers' iperf3 in the network namespaces of two pods."""
        iperf = "nsenter -n -t $(pgrep -xf 'httpd -f -r peer') iperf3"
        address = self.kubectl(f"get pods -l app=peer --field-selector spec.nodeName={WORKERS[0]} -o jsonpath={{..podIP}}")
        self.lab.sh(WORKERS[0], f"{iperf} --server --daemon")
        client = lambda: json.loads(self.lab.sh(WORKERS[1], f"{iperf} --client {address} --time 5 --json"))["end"]["sum_received"]
        rates = [eventually("iperf3 connects", client)["bits_per_second"] / 1e9 for _ in range(3)]
        self.lab.sh(WORKERS[0], "pkill -x iperf3")
        print(f"[{routing}: median {statistics.median(rates):.1f} Gbit/s, {min(rates):.1f} to {max(rates):.1f}]", end=" ", flush=True)

    def test_1_usage_reports_the_bytes_in_a_volume(self):
        self.lab.configure(self.lab.serve_addon("local-path"))
        servers = [word for it in WORKERS for word in ("--server", it)]
        self.change("pool", "create", "web", "--control-plane-server", PLANE, *servers, "--addon", "local-path")
        self.kubectl("apply -f -", stdin=json.dumps(CLAIM))
        self.deploy(workload("Deployment", "database", [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]))
        self.kubectl(f"exec deployment/database -- dd if=/dev/urandom of=/data/file bs={FILE_BYTES} count=1 iflag=fullblock")
        type(self).node = self.kubectl("get pods -l app=database -o jsonpath={..nodeName}")
        self.lab.sh(self.node, "! runuser -u nobody ls /var/lib/pooldeck-volumes")
        used = lambda: self.lab.json("pool", "usage", "web")["total"]["storage_used_bytes"]["current"] or 0
        eventually("du reports it", lambda: "_default_data" in self.kubectl("-n local-path-storage logs -l app.kubernetes.io/name=volume-usage"), 120, 5)
        eventually("the volume is measured", lambda: FILE_BYTES <= used() < FILE_BYTES + (1 << 20), 120, 5)

    def test_2_previews_name_the_volume(self):
        removal = self.lab.pooldeck("pool", "resize", "web", "--remove", self.node, "--plan-only")
        self.assertIn("local-path volumes of 1 pod", removal)
        self.assertIn(f"1 local-path volume on {self.node}: default/data", removal)
        preview = lambda: self.lab.pooldeck("addon", "disable", "web", "local-path", "--plan-only")
        eventually("the add-on's users are known", lambda: "default/data" in preview())

    def test_3_data_survives_a_reboot(self):
        before = self.checksum()
        self.change("pool", "reboot", "web", "--server", self.node)
        self.assertEqual(eventually("the pod runs again", self.checksum, 180, 3), before)

    def test_4_routing_changes_in_both_directions(self):
        self.deploy(workload("DaemonSet", "peer"))
        for server in WORKERS:
            self.lab.offer_packages(server, "iperf3")
            self.lab.sh(server, "apt-get -qq update; DEBIAN_FRONTEND=noninteractive apt-get -qq -y install iperf3")
        for is_direct in (True, False, True):
            self.lab.configure({"flannel_direct_routing": is_direct})
            request = ("pool", "set-sources", "web")
            eventually("the preview has the change", lambda: "Restarts Flannel" in self.lab.pooldeck(*request, "--plan-only"))
            self.change(*request)
            eventually("the routes change", lambda: self.tunnelled_routes() == [0 if is_direct else 2] * 3, 10)
            self.measure_throughput("direct" if is_direct else "VXLAN")

    def test_5_blocked_direct_route_raises_an_alert(self):
        alert = f"{WORKERS[1]}/pod-network"
        self.assertNotIn(alert, self.alerts())
        cidr = self.kubectl(f"get node {WORKERS[1]} -o jsonpath={{.spec.podCIDR}}")
        rule = f"PREROUTING -t raw ! -i cni0 -d {cidr} -j DROP"
        self.lab.sh(WORKERS[1], f"iptables -I {rule}")
        eventually("the alert fires", lambda: alert in self.alerts(), 240, 3)
        self.lab.sh(WORKERS[1], f"iptables -D {rule}")

    def test_6_volume_of_a_returning_server_is_kept(self):
        self.kubectl("scale deployment database --replicas 0")
        self.lab.ctl("off", self.node)
        eventually("the node is NotReady", lambda: not self.lab.nodes(PLANE)[self.node], 180, 3)
        self.change("pool", "resize", "web", "--remove", self.node)
        self.lab.ctl("on", self.node)
        runs = lambda: [it["outcome"] for it in self.lab.json("run", "list")["runs"] if "keep its volumes" in it["title"]]
        eventually("the server is reset", lambda: runs() == ["succeeded"], 300, 3)
        self.assertEqual(self.lab.sh(self.node, "pgrep -x kubelet; cat /var/lib/pooldeck-volumes/pvc-*/file | wc -c"), str(FILE_BYTES))
        self.lab.pooldeck("server", "clean", self.node, "--yes", "--confirm", self.node, "--wait")
        self.assertEqual(self.lab.leftovers(self.node), [])

    def test_7_destroy_removes_volumes_and_routes(self):
        self.kubectl("delete pvc data")
        self.kubectl("apply -f -", stdin=json.dumps(CLAIM))
        self.kubectl("scale deployment database --replicas 1")
        self.kubectl("rollout status deployment database --timeout 180s")
        self.change("pool", "destroy", "web")
        self.assertEqual([found for it in (PLANE, *WORKERS) for found in self.lab.leftovers(it)], [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
