#!/usr/bin/env python3
"""A pool that hosts an application: load balancer, ingress, monitoring, NetworkPolicy and the secure defaults.

POOLDECK_LAB_MANIFESTS names a directory with the add-ons' upstream manifests, under any file names. Those that it lacks
are downloaded.
"""

import base64
import hashlib
import json
import os
import pathlib
import time
import unittest
import urllib.parse
import urllib.request

import yaml

from harness import usage_checks
from harness.backups import BackupScenario
from harness.lab import ARTIFACTS, FIXTURES, IMAGES, eventually, run

NET = os.environ.get("LAB_NET", "10.77.0")
INGRESS = f"{NET}.210"
PLANE, WORKERS, LATER, SPARES = "s41", ["s42", "s43"], "s44", ["s45", "s46", "s47"]
ADDONS = ["metallb", "traefik", "metrics-server", "prometheus", "network-policy"]
# The add-ons whose images cannot be built here, with their required settings.
UNVERIFIED = {"haproxy-ingress": [], "nfs": ["--set=server=nas.test", "--set=path=/data"], "calico": []}
DENY_ALL = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "deny-all"},
    "spec": {"podSelector": {}, "policyTypes": ["Ingress"]},
}


class Addons(BackupScenario):
    servers, named_servers = 0, (PLANE, *WORKERS, LATER, *SPARES)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        lab = cls.lab
        lab.env["POOLDECK_HELM"] = run(ARTIFACTS / "addon-images", env=lab.env, timeout=7200)[0].strip()
        cls.mirror = lab.work / "addon-mirror"
        hosts = lab.inventory / "hosts.yaml"
        inventory = yaml.safe_load(hosts.read_text())
        inventory["all"]["children"]["rack"]["vars"]["pooldeck_kubernetes"] |= {
            "addon_mirror": str(cls.mirror),
            "registry_mirrors": {it: [f"http://{NET}.1:5002"] for it in ("docker.io", "quay.io", "registry.k8s.io")},
        }
        hosts.write_text(yaml.safe_dump(inventory))
        directory = os.environ.get("POOLDECK_LAB_MANIFESTS")
        files = [it.read_bytes() for it in pathlib.Path(directory).rglob("*.yaml")] if directory else []
        known = {hashlib.sha256(it).hexdigest(): it for it in files}
        for source in lab.json("addon", "sources", *ADDONS, *UNVERIFIED)["sources"]:
            if source["kind"] == "manifest":
                path = cls.mirror / source["mirror_path"]
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(known.get(source["sha256"]) or urllib.request.urlopen(source["source"], timeout=60).read())

    def addon(self, verb: str, *args, code=0) -> str:
        return self.lab.pooldeck("addon", verb, "web", *args, "--yes", "--confirm", "web", "--wait", code=code)

    def states(self) -> dict[str, str]:
        return {it["name"]: it["state"] for it in self.lab.json("addon", "list", "web")["enabled"]["web"]}

    def assert_healthy(self, addons):
        eventually("the add-ons are healthy", lambda: self.states() == dict.fromkeys(addons, "healthy"), 300, interval=3)

    def alerts(self) -> list[str]:
        return [it["id"] for it in self.lab.json("alert", "list", code=None)["alerts"]]

    def get(self, *args):
        return json.loads(self.kubectl("get", *args, "-o", "json"))

    def apply(self, document: dict, code=0) -> str:
        return self.kubectl("apply", "-f", "-", stdin=json.dumps(document), code=code)

    def fetch_page(self) -> bool:
        """Requests the application from outside the cluster, and verifies its certificate."""
        options = ["--cacert", self.lab.work / "tls.crt", "--resolve", f"app.test:443:{INGRESS}", "--noproxy", "*"]
        return self.lab.ctl("inside", "curl", "-fsS", "--max-time", 2, *options, "https://app.test/") == "hello\n"

    def client_reaches_page(self) -> bool:
        script = "timeout 3 wget -qO- http://page || echo blocked"
        return self.kubectl("exec", "client", "--", "sh", "-c", script) == "hello\n"

    def assert_monitored(self, nodes: list[str]):
        def query(expression: str) -> list[dict]:
            path = "/api/v1/namespaces/monitoring/services/prometheus:9090/proxy/api/v1/query?query="
            return json.loads(self.kubectl("get", "--raw", path + urllib.parse.quote(expression)))["data"]["result"]

        def is_scraped() -> bool:
            up = {(it["metric"]["job"], it["metric"]["instance"]) for it in query("up == 1")}
            expected = {(job, node) for job in ("node-exporter", "kubelet", "cadvisor") for node in nodes}
            return expected <= up and {it["metric"]["node"] for it in query("kube_node_info")} == set(nodes)

        def top() -> list[str]:
            lines = self.kubectl("top", "nodes", "--no-headers").splitlines()
            return sorted(line.split()[0] for line in lines if "unknown" not in line)

        eventually("kubectl top has every node", lambda: top() == sorted(nodes), 300, interval=3)
        eventually("Prometheus scrapes every node", is_scraped, 300, interval=3)

    def assert_secret_is_encrypted(self, plane: str):
        key = base64.b64encode(b"/registry/secrets/default/password").decode()
        pki = "/etc/kubernetes/pki/etcd"
        options = f"--certificate-authority={pki}/ca.crt --client-certificate={pki}/healthcheck-client.crt --client-key={pki}/healthcheck-client.key"
        request = f"""echo '{{"key":"{key}"}}' | kubectl --kubeconfig=/dev/null --server=https://127.0.0.1:2379 {options} create --raw /v3/kv/range -f -"""
        stored = base64.b64decode(json.loads(self.lab.sh(plane, request))["kvs"][0]["value"])
        self.assertTrue(stored.startswith(b"k8s:enc:secretbox:"), stored)
        self.assertNotIn(b"swordfish", stored)
        local = ["--server=https://127.0.0.1:6443", "--tls-server-name=kubernetes"]
        word = self.lab.kubectl(plane, *local, "get", "secret", "password", "-o", "jsonpath={.data.word}")
        self.assertEqual(base64.b64decode(word), b"swordfish")

    def create(self, code=0) -> str:
        settings = [f"metallb.addresses={NET}.200-{NET}.209", f"metallb.reserved={INGRESS}-{NET}.211", f"traefik.address={INGRESS}"]
        arguments = ["--control-plane-server", PLANE, "--server", *WORKERS, *(f"--set={it}" for it in settings)]
        return self.lab.pooldeck("pool", "create", "web", *arguments, "--addon", *ADDONS[:-1], "--yes", "--wait", code=code, timeout=1800)

    def test_01_checksum_mismatch_changes_nothing(self):
        self.lab.pooldeck("addon", "set-defaults", ADDONS[-1])
        manifest = next(self.mirror.rglob("metallb-native.yaml"))
        original = manifest.read_bytes()
        manifest.write_bytes(original + b"\n")
        self.assertIn("checksum mismatch", self.create(code=1))
        manifest.write_bytes(original)
        self.assertEqual((self.lab.json("run", "list")["runs"], self.lab.claims()), ([], {}))

    def test_02_one_create_installs_everything_in_parallel(self):
        started = time.monotonic()
        self.create()
        print(f"created in {time.monotonic() - started:.0f} s", flush=True)
        self.assert_healthy(ADDONS)
        # Each of these is applied before any of them is available.
        deployments = [it for it in self.get("deployments", "-A", "-l", "pooldeck/addon")["items"] if it["metadata"]["name"] != "traefik"]
        created = max(it["metadata"]["creationTimestamp"] for it in deployments)
        available = [c["lastTransitionTime"] for it in deployments for c in it["status"]["conditions"] if c["type"] == "Available"]
        self.assertGreaterEqual(sum(created <= it for it in available), len(available) - 1, (created, available))

    def test_03_application_answers_over_https(self):
        key, certificate = self.lab.work / "tls.key", self.lab.work / "tls.crt"
        subject = ["-subj", "/CN=app.test", "-addext", "subjectAltName=DNS:app.test"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, *subject)
        data = {"tls.key": key.read_text(), "tls.crt": certificate.read_text()}
        self.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "app-tls"}, "type": "kubernetes.io/tls", "stringData": data})
        self.kubectl("apply", "-f", "-", stdin=(FIXTURES / "app.yaml").read_text().replace("IMAGES", IMAGES))
        eventually("the application answers", self.fetch_page)
        redirect = self.lab.ctl("inside", "curl", "-s", "--noproxy", "*", "-H", "Host: app.test", "-w", "%{redirect_url}", "-o", "/dev/null", f"http://{INGRESS}/")
        self.assertEqual(redirect, "https://app.test/")

    def test_04_enabling_twice_changes_nothing(self):
        runs = len(self.lab.json("run", "list")["runs"])
        self.assertIn("nothing to do", self.addon("enable", *ADDONS))
        self.assertIn("nothing to do", self.addon("upgrade"))
        self.assertEqual(len(self.lab.json("run", "list")["runs"]), runs)

    def test_05_monitoring_covers_a_node_added_later(self):
        self.assert_monitored([PLANE, *WORKERS])
        self.lab.pooldeck("pool", "resize", "web", "--add", LATER, "--yes", "--wait")
        self.assert_monitored([PLANE, *WORKERS, LATER])

    def test_05_usage_and_logs(self):
        usage_checks.check_usage(self, "web")
        usage_checks.check_logs(self, "web")

    def test_06_only_matching_certificate_requests_are_approved(self):
        def request(name: str, address: str):
            """Makes a request with the credentials of a worker's kubelet, as for a renewal."""
            subject = ["-subj", f"/O=system:nodes/CN=system:node:{LATER}", "-addext", f"subjectAltName=DNS:{LATER},IP:{address}"]
            pem = run("openssl", "req", "-new", "-newkey", "rsa:2048", "-nodes", "-keyout", "/dev/null", *subject)[0]
            spec = {"request": base64.b64encode(pem.encode()).decode(), "signerName": "kubernetes.io/kubelet-serving", "usages": ["digital signature", "server auth"]}
            document = {"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name}, "spec": spec}
            self.lab.ctl("exec", LATER, "kubectl", "--kubeconfig=/etc/kubernetes/kubelet.conf", "create", "--validate=false", "-f", "-", stdin=json.dumps(document))

        address = lambda node: self.get("node", node)["status"]["addresses"][0]["address"]
        request("csr-foreign", address(PLANE))
        request("csr-renewal", address(LATER))
        eventually("the renewal is issued", lambda: self.get("csr", "csr-renewal")["status"].get("certificate"))
        self.assertEqual(self.get("csr", "csr-foreign")["status"], {})
        self.assertIn("web/serving-certificate", self.alerts())
        self.kubectl("delete", "csr", "csr-foreign")

    def test_07_deny_all_policy_blocks_traffic(self):
        eventually("the client reaches the application", self.client_reaches_page)
        self.apply(DENY_ALL)
        eventually("the policy blocks it", lambda: not self.client_reaches_page())
        preview = lambda: self.lab.pooldeck("addon", "disable", "web", "network-policy", "--plan-only")
        eventually("the preview names the policy", lambda: "default/deny-all" in preview(), interval=3)
        self.addon("disable", "network-policy")
        self.assertTrue(self.client_reaches_page(), "no rule is left behind")
        eventually("the unenforced policy is reported", lambda: "web/network-policy" in self.alerts(), interval=3)
        self.addon("enable", "network-policy")
        eventually("the policy blocks it again", lambda: not self.client_reaches_page())
        self.kubectl("delete", "networkpolicy", "deny-all")
        eventually("the application answers", self.fetch_page)

    def test_08_local_helm_chart_keeps_its_volume(self):
        spec = {"capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "manual"}
        spec |= {"persistentVolumeReclaimPolicy": "Delete", "hostPath": {"path": "/tmp/greeter"}}
        self.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "greeter"}, "spec": spec})
        self.lab.pooldeck("addon", "add", FIXTURES / "greeter/addon.yaml")
        greeting = lambda: self.kubectl("-n", "greeter", "exec", "deployment/greeter", "--", "cat", "/data/greeting")
        self.addon("enable", "greeter", "--set", f"image={IMAGES}/busybox:1")
        eventually("it greets", lambda: greeting() == "hello\n")
        self.addon("enable", "greeter", "--set", "greeting=good day")
        eventually("it has the new setting", lambda: greeting() == "good day\n")
        self.assert_healthy([*ADDONS, "greeter"])
        self.addon("disable", "greeter")
        self.assertEqual(self.get("-n", "greeter", "deployments,secrets")["items"], [])
        eventually("the volume is released, not deleted", lambda: self.get("pv", "greeter")["status"]["phase"] == "Released")
        self.assertEqual(self.get("pv", "greeter")["spec"]["persistentVolumeReclaimPolicy"], "Retain")

    def test_09_secure_defaults(self):
        self.kubectl("create", "secret", "generic", "password", "--from-literal=word=swordfish")
        self.assert_secret_is_encrypted(PLANE)
        log = "/var/log/kube-apiserver/audit.log"
        self.lab.sh(PLANE, f"""grep '"verb":"create"' {log} | grep -q '"name":"password"' && ! grep -e swordfish -e c3dvcmRmaXNo {log}""")
        pod = f"run privileged --image={IMAGES}/busybox:1 --privileged --dry-run=server"
        self.assertIn("would violate PodSecurity", self.lab.sh(PLANE, f"kubectl --kubeconfig=/etc/kubernetes/admin.conf {pod} 2>&1"))

    def test_10_application_survives_the_announcing_node(self):
        statuses = lambda: self.get("-n", "metallb-system", "servicel2statuses")["items"]
        announcer = eventually("a node announces the address", statuses)[0]["status"]["node"]
        self.lab.ctl("off", announcer)
        started = time.monotonic()
        eventually("the application answers again", self.fetch_page, 180)
        first = time.monotonic() - started
        eventually("every request is answered", lambda: all(self.fetch_page() for _ in range(10)), 180)
        print(f"first answer after {first:.1f} s, no more errors after {time.monotonic() - started:.0f} s", flush=True)
        self.lab.ctl("on", announcer)
        eventually("the node is back", lambda: all(self.lab.nodes(PLANE).values()), 300, interval=3)
        self.wait_for_probes(announcer)
        self.assert_healthy(ADDONS)

    def test_11_api_server_accepts_the_unverified_addons(self):
        """Their images cannot be built here. Copies without node requirements are applied, fail to start and are removed."""
        for name, settings in UNVERIFIED.items():
            definition = yaml.safe_load(self.lab.pooldeck("addon", "show", name, "--definition"))
            definition |= {"name": f"{name}-copy", "provides": [], "nodes": {}, "nfs_export": None, "timeout_seconds": 1}
            file = self.lab.work / "copy.yaml"
            file.write_text(yaml.safe_dump(definition))
            self.lab.pooldeck("addon", "add", file)
            self.assertIn(f"{name}-copy is not ready", self.addon("enable", f"{name}-copy", *settings, code=3))
            self.assertIn(f"web/addon-{name}-copy", self.alerts())
            if name == "nfs":
                self.assertEqual(self.get("storageclass", "nfs")["reclaimPolicy"], "Retain")
            self.addon("disable", f"{name}-copy")
            self.assertEqual(self.get("deployments,daemonsets", "-A", "-l", f"pooldeck/addon={name}-copy")["items"], [])
        self.assertEqual([it for it in self.alerts() if "addon" in it], [])

    def test_12_secret_and_addons_survive_a_restore_onto_a_spare(self):
        self.addon("disable", "prometheus")
        backups = self.lab.work / "backups"
        backups.mkdir(exist_ok=True)
        self.lab.pooldeck("pool", "backup", "web", "--to", backups, "--recipient", self.recipient, "--yes", "--wait")
        self.lab.ctl("reset", PLANE)
        self.wait_for_probes(PLANE)
        self.restore("--from", backups, "--identity", self.key, "--control-plane-server", SPARES[0])
        self.assert_secret_is_encrypted(SPARES[0])
        self.assert_healthy(set(ADDONS) - {"prometheus"})
        eventually("the application answers", self.fetch_page)

    def test_13_new_control_planes_get_the_encryption_key(self):
        self.addon("disable", "traefik", "metallb", "metrics-server")
        usage_checks.check_usage_without_metrics(self, "web")
        usage_checks.check_logs_with_unreachable_worker(self, "web")
        self.lab.pooldeck("pool", "resize", "web", "--control-planes", 3, "--add", *SPARES[1:], "--yes", "--wait", timeout=1800)
        for plane in SPARES:
            self.assert_secret_is_encrypted(plane)

    def test_14_destroy_leaves_nothing(self):
        self.lab.pooldeck("pool", "destroy", "web", "--without-drain", "--confirm", "web", "--wait")
        self.assertEqual([it for server in self.lab.servers() for it in self.lab.leftovers(server)], [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
