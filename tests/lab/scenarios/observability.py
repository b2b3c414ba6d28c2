#!/usr/bin/env python3
"""Logs arrive at a collector outside the cluster, and alerts at two Alertmanagers."""

import json
import pathlib
import re
import unittest

import yaml

from harness.lab import ARTIFACTS, FIXTURES, IMAGES, LAB_SOURCE, Scenario, eventually, run

PLANE, WORKER = "s01", "s90"  # Debian 12 and 13, whose journalctl differs
HOST = IMAGES.split(":")[0]
ENDPOINT, TOKEN = f"https://{HOST}:4318/v1/logs", "swordfish"
ALERTMANAGERS = {9093: "", 9095: "/site/alerts"}  # port and path prefix


class Observability(Scenario):
    servers, named_servers = 1, (WORKER,)

    def kubectl(self, command: str, *args, **options) -> str:
        return self.lab.kubectl(PLANE, *command.split(), *args, **options)

    def change(self, *request):
        eventually("the change can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 120, 2)
        self.lab.pooldeck(*request, "--yes", "--confirm", "web", "--wait")

    def on_host(self, *command):
        """Calls a function of host.sh."""
        run("bash", "-c", '. "$0"; "$@"', LAB_SOURCE / "tool/host.sh", *command, env=self.lab.env)

    def start_receiver(self):
        """Starts a collector that requires TLS and a token, and appends what it receives to a file."""
        work = self.lab.work
        tls = {"cert_file": f"{work}/tls.crt", "key_file": f"{work}/tls.key"}
        http = {"endpoint": f"{HOST}:4318", "tls": tls, "auth": {"authenticator": "bearertokenauth"}}
        config = {
            "extensions": {"bearertokenauth": {"token": TOKEN}},
            "receivers": {"otlp": {"protocols": {"http": http}}},
            "exporters": {"file": {"path": f"{work}/received.jsonl", "append": True}},
            "service": {"extensions": ["bearertokenauth"], "pipelines": {"logs": {"receivers": ["otlp"], "exporters": ["file"]}}},
        }
        (work / "receiver.yaml").write_text(yaml.safe_dump(config))
        directory = run(ARTIFACTS / "compile", "collector")[0].strip()
        self.on_host("serve", "receiver", f"{directory}/collector", f"--config={work}/receiver.yaml")

    def received(self, text="", **resource) -> list[str]:
        """Returns the records that contain `text` and have these resource attributes, with `_` for `.`."""
        path, found = self.lab.work / "received.jsonl", []
        for line in path.read_text().split("\n")[:-1] if path.exists() else []:
            for group in json.loads(line)["resourceLogs"]:
                attributes = {it["key"].replace(".", "_"): it["value"]["stringValue"] for it in group["resource"]["attributes"]}
                if resource.items() <= attributes.items():
                    found += [it["body"].get("stringValue", "") for scope in group["scopeLogs"] for it in scope["logRecords"]]
        return [it for it in found if text in it]

    def await_record(self, text: str, **resource) -> list[str]:
        arrived = lambda: self.received(text, k8s_cluster_name="web", **resource)
        return eventually(f"{text!r} arrives from {resource}", arrived, 120, 2)

    def print_line(self, pod: str):
        """Runs a pod that prints `hello from POD`."""
        script = f"echo hello from {pod}; exec sleep 3600"
        self.kubectl(f"run {pod} --image {IMAGES}/busybox:1 --command -- sh -c", script)
        eventually("the pod prints", lambda: self.kubectl(f"logs {pod}"))

    def extract(self, package: str) -> pathlib.Path:
        """Unpacks a Debian package, and returns the directory of its programs."""
        repository = pathlib.Path(run(ARTIFACTS / "debian-packages", "bookworm", package)[0].strip())
        run("dpkg-deb", "--extract", next(repository.glob(f"{package}_*.deb")), self.lab.work / package)
        return self.lab.work / package / "usr/bin"

    def test_1_pool_is_created_with_prometheus(self):
        logs, prometheus = map(self.lab.serve_addon, ("logs", "prometheus"))
        self.lab.configure(prometheus | {"registry_mirrors": logs["registry_mirrors"] | prometheus["registry_mirrors"]})
        self.change("pool", "create", "web", "--control-plane-server", PLANE, "--server", WORKER, "--addon", "prometheus")

    def test_2_credentials_in_a_url_are_rejected_and_not_stored(self):
        for addon, key in (("logs", "endpoint"), ("prometheus", "alertmanager")):
            for url in (f"https://user:{TOKEN}@{HOST}/v1/logs", f"https://{HOST}/v1/logs?token={TOKEN}"):
                output = self.lab.pooldeck("addon", "enable", "web", addon, f"--set={key}={url}", "--yes", code=None)
                self.assertIn("without credentials", output)
        self.assertEqual([it.name for it in self.lab.state.iterdir() if it.is_file() and TOKEN.encode() in it.read_bytes()], [])

    def test_3_container_kubelet_and_audit_logs_arrive(self):
        key, certificate = self.lab.work / "tls.key", self.lab.work / "tls.crt"
        subject = ["-subj", "/CN=receiver", "-addext", f"subjectAltName=IP:{HOST}"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, *subject)
        self.start_receiver()
        self.kubectl("create namespace log-collector")
        values = [f"--from-literal=authorization=Bearer {TOKEN}", f"--from-literal=ca.crt={certificate.read_text()}"]
        self.kubectl("-n log-collector create secret generic receiver", *values)
        self.change("addon", "enable", "web", "logs", f"--set=endpoint={ENDPOINT}", "--set=auth_secret=receiver", "--set=ca_secret=receiver")
        self.print_line("first")
        origin = {"k8s_node_name": WORKER, "k8s_namespace_name": "default", "k8s_pod_name": "first", "k8s_container_name": "first"}
        self.assertEqual(self.await_record("hello", **origin), ["hello from first"])
        self.await_record('pod="default/first"', service_name="kubelet", k8s_node_name=WORKER)
        events = self.await_record('"name":"first"', service_name="kube-apiserver-audit", k8s_node_name=PLANE)
        self.assertIn("create", [json.loads(it)["verb"] for it in events])

    def test_4_queue_and_positions_survive_an_outage_and_a_restart(self):
        kubelet_start = self.await_record("Started kubelet", service_name="kubelet", k8s_node_name=WORKER)
        self.on_host("kill_cgroup", "service-receiver")
        self.print_line("outage")
        queued = "grep -rl 'hello from outage' /var/lib/kubelet/pooldeck-logs"
        eventually("the line is in the queue", lambda: self.lab.sh(WORKER, queued))
        # Only the queue has the line now.
        self.lab.sh(WORKER, "rm /var/log/pods/default_outage_*/outage/*")
        self.kubectl("-n log-collector delete pods --all")
        self.kubectl("-n log-collector rollout status daemonset log-collector --timeout 120s")
        self.assertEqual(self.received("hello from outage"), [])
        self.start_receiver()
        self.await_record("hello from outage", k8s_pod_name="outage")
        self.print_line("recovered")
        self.await_record("hello from recovered", k8s_pod_name="recovered")
        self.await_record('pod="default/recovered"', service_name="kubelet")
        self.assertEqual(self.received("hello", k8s_pod_name="first"), ["hello from first"])
        self.assertEqual(self.received("Started kubelet", service_name="kubelet", k8s_node_name=WORKER), kubelet_start)
        self.assertEqual(self.received(k8s_namespace_name="log-collector"), [])

    def test_5_shipping_resumes_after_a_reboot(self):
        started = lambda: self.received("Started kubelet", service_name="kubelet", k8s_node_name=WORKER)
        before = len(started())
        self.lab.ctl("off", WORKER)
        self.lab.ctl("on", WORKER)
        eventually("the new boot's journal arrives", lambda: len(started()) > before, 180, 3)
        self.print_line("rebooted")
        self.await_record("hello from rebooted", k8s_pod_name="rebooted")

    def test_6_sources_can_be_turned_off(self):
        self.change("addon", "enable", "web", "logs", "--set=kubelet=false", "--set=audit=false")
        self.print_line("quiet")
        self.await_record("hello from quiet", k8s_pod_name="quiet")
        self.assertEqual([it for source in ("kubelet", "kube-apiserver-audit") for it in self.received("quiet", service_name=source)], [])

    def test_7_rules_pass_their_unit_tests_and_use_real_metrics(self):
        rules = self.kubectl(r"-n monitoring get configmap prometheus -o jsonpath={.data.rules\.yml}")
        (self.lab.work / "rules.yml").write_text(rules)
        run("cp", FIXTURES / "prometheus-rules-test.yaml", self.lab.work / "rules-test.yaml")
        run(self.extract("prometheus") / "promtool", "test", "rules", self.lab.work / "rules-test.yaml")
        # These exist only with a StatefulSet, a CSI volume, a waiting container or a Job.
        absent = ("kube_statefulset_", "kubelet_volume_", "kube_pod_container_status_waiting_", "kube_job_")
        used = {it for it in re.findall(r"\b(?:kube|kubelet|node)_\w+", rules) if not it.startswith(absent)}
        path = "/api/v1/namespaces/monitoring/services/prometheus:9090/proxy/api/v1/label/__name__/values"
        eventually(f"Prometheus has {used}", lambda: used <= {*json.loads(self.kubectl("get --raw", path))["data"]}, 120, 3)

    def test_8_failed_job_fires_into_every_alertmanager(self):
        program, config = self.extract("prometheus-alertmanager") / "prometheus-alertmanager", self.lab.work / "alertmanager.yaml"
        config.write_text("{route: {receiver: none}, receivers: [{name: none}]}")
        urls = [f"http://{HOST}:{port}{prefix}" for port, prefix in ALERTMANAGERS.items()]
        for port, url in zip(ALERTMANAGERS, urls):
            options = [f"--web.listen-address={HOST}:{port}", f"--web.external-url={url}", "--cluster.listen-address="]
            self.on_host("serve", f"alertmanager-{port}", program, f"--config.file={config}", f"--storage.path={self.lab.work}/{port}", *options)
        pod = {"restartPolicy": "Never", "containers": [{"name": "fail", "image": f"{IMAGES}/busybox:1", "command": ["false"]}]}
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "report"}, "spec": {"backoffLimit": 0, "template": {"spec": pod}}}
        self.kubectl("apply -f -", stdin=json.dumps(job))
        self.change("addon", "enable", "web", "prometheus", f"--set=alertmanager={','.join(urls)}")
        for url in urls:
            alerts = lambda: json.loads(self.lab.ctl("inside", "curl", "-fsS", "--noproxy", "*", f"{url}/api/v2/alerts?filter=alertname=JobFailed"))
            [alert] = eventually(f"{url} has the alert", alerts, 180, 3)
            self.assertEqual((alert["labels"]["cluster"], alert["annotations"]["summary"]), ("web", "Job default/report failed"))

    def test_9_destroy_removes_the_queue(self):
        self.change("pool", "destroy", "web")
        for server in (PLANE, WORKER):
            self.assertEqual(self.lab.leftovers(server), [])
            self.lab.sh(server, "test ! -e /var/lib/kubelet/pooldeck-logs")


if __name__ == "__main__":
    unittest.main(verbosity=2)
