"""Checks `pool usage` and `pool logs` on a running pool. Each check removes what it creates."""

import csv
import io
import json
import pathlib
import stat
import tarfile
import tempfile
from contextlib import contextmanager

from .lab import IMAGES, Scenario, eventually, run

NAMESPACE = "usage-check"
IMAGE = f"{IMAGES}/busybox:1"
MIB = 1 << 20
# metrics-server needs two scrapes of a pod, and the captain samples every 30 seconds.
SAMPLE_TIMEOUT = 300
NODE_LOGS = ("kubelet", "containerd", "kernel", "denials", "packages")
# A container's journal has no kernel messages.
EMPTY_LOGS = ("kernel.log", "denials.log")
CONTROL_PLANE_LOGS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd")


def check_usage_without_metrics(test: Scenario, pool: str):
    """Call this while metrics-server is not enabled."""

    def report_without_metrics():
        report = test.lab.json("pool", "usage", pool)
        return (report["metrics_error"] or {}).get("kind") == "not-found" and report

    report = eventually("the metrics API is absent", report_without_metrics, SAMPLE_TIMEOUT, 5)
    test.assertIn(f"addon enable {pool} metrics-server", report["metrics_error"]["hint"])
    test.assertIsNone(report["total"]["cpu_used_millicores"]["current"])
    test.assertIsNone(report["total"]["memory_used_bytes"]["current"])
    test.assertGreater(_group(report, "kube-system")["cpu_requested_millicores"]["current"], 0)
    test.assertIsNotNone(test.lab.json("pool", "show", pool)["workers"]["ready"])


def check_usage(test: Scenario, pool: str):
    """Compares the report with known pods and claims. Needs metrics-server, and leaves the usage label at `team`."""
    lab = test.lab
    with _workloads(test, pool):
        lab.pooldeck("pool", "set", pool, "--usage-label", "example.com/owner")
        try:

            def measured_report():
                report = lab.json("pool", "usage", pool)
                group = _group(report, NAMESPACE)
                is_current = report["label"] == "example.com/owner" and group and group["pods"] == 2
                is_measured = is_current and not group["unmeasured_pods"]
                return is_measured and (group["cpu_used_millicores"]["current"] or 0) >= 20 and report

            report = eventually("both pods are measured", measured_report, SAMPLE_TIMEOUT, 5)
            by_label = lab.json("pool", "usage", pool, "--by", "label")
            exported = run(*lab.command("pool", "usage", pool, "-o", "csv"), stdin="", env=lab.env)[0]
        finally:
            lab.pooldeck("pool", "set", pool, "--usage-label", "team")
        top = _kubectl(test, pool, "-n", NAMESPACE, "top", "pods", "--no-headers")

    test.assertEqual(_requests(_group(report, NAMESPACE)), (30, 48 * MIB, 3072 * MIB))
    test.assertEqual(_requests(_group(by_label, "ann")), (10, 16 * MIB, 1024 * MIB))
    test.assertEqual(_requests(_group(by_label, "bob")), (20, 32 * MIB, 2048 * MIB))
    group = _group(report, NAMESPACE)
    used, expected = group["cpu_used_millicores"]["current"], sum(int(it.split()[1][:-1]) for it in top.splitlines())
    print(f"kubectl top {expected}m, pool usage {used}m", flush=True)
    # The two readings can cover different scrapes.
    test.assertTrue(expected / 4 <= used <= expected * 4, f"{used}m, but kubectl shows:\n{top}")
    test.assertTrue(0 < group["memory_used_bytes"]["current"] < 48 * MIB, group["memory_used_bytes"])
    test.assertGreaterEqual(next(it["pods"] for it in report["images"] if it["image"] == IMAGE), 2)
    test.assertEqual({it["node"] for it in report["nodes"]}, lab.members(pool))
    test.assertEqual(sum(it["pods"] for it in report["nodes"]), report["total"]["pods"])
    test.assertGreaterEqual(report["startup"]["pods"], 2)
    records = [it for it in csv.DictReader(io.StringIO(exported)) if it["namespace"] == NAMESPACE]
    test.assertGreater(int(records[-1]["cpu_requested_millicores"]), 0)


def check_logs(test: Scenario, pool: str):
    """Needs every member to be up, and a pool that was created within the last six hours."""
    lab, control_plane = test.lab, test.lab.control_planes()[pool]
    token = "abcdef.0123456789abcdef"
    event = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": "logs-check", "namespace": "default"},
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "logs-check"},
        "type": "Warning",
        "reason": "LogsCheck",
        "message": f"first line\ntoken {token}",
    }
    _kubectl(test, pool, "create", "-f", "-", stdin=json.dumps(event))
    written = "find /var/lib/pooldeck/applied /run/pooldeck/kubectl /root/.kube -newer /run/logs-check 2>/dev/null || true"
    lab.sh(control_plane, "touch /run/logs-check")
    try:
        report, files = _collect(test, pool, "--since", "6h")
        test.assertEqual(lab.sh(control_plane, written), "")
    finally:
        lab.sh(control_plane, "rm /run/logs-check")
        _kubectl(test, pool, "-n", "default", "delete", "event", "logs-check")

    test.assertEqual(report["missing"], [])
    test.assertEqual(set(files), _expected_files(test, pool))
    for path, text in files.items():
        test.assertTrue(text or path.endswith(EMPTY_LOGS), f"{path} is empty")
        test.assertLessEqual(len(text), report["limit_bytes"], path)
    test.assertIn(rb'LogsCheck default Pod/logs-check x1 "first line\ntoken abcdef.(redacted)"', files["events.log"])

    report, files = _collect(test, pool, "--since", "6h", "--limit-bytes", 2048, "--server", control_plane)
    test.assertLessEqual(max(map(len, files.values())), 2048)
    test.assertIn(f"{control_plane}/kubelet.log", [it["path"] for it in report["files"] if it["truncated"]])
    _, recent = _collect(test, pool, "--since", "1s", "--server", control_plane)
    test.assertNotIn(b"Serving securely", recent[f"{control_plane}/kube-apiserver.log"])


def check_logs_with_unreachable_worker(test: Scenario, pool: str):
    """Disconnects one worker for the duration of a collection."""
    lab = test.lab
    worker = max(name for name, it in lab.claims().items() if (it["pool"], it["role"]) == (pool, "worker"))
    expected = _expected_files(test, pool) - {f"{worker}/{log}.log" for log in NODE_LOGS}
    lab.ctl("disconnect", worker)
    try:
        report, files = _collect(test, pool)
    finally:
        lab.ctl("reconnect", worker)
    missing = [(it["server"], source) for it in report["missing"] for source in it["sources"]]
    test.assertCountEqual(missing, [(worker, log) for log in NODE_LOGS])
    test.assertEqual(set(files), expected)
    eventually("the worker is reachable", lambda: not _collect(test, pool, "--server", worker)[0]["missing"], 180, 5)
    eventually("all nodes are Ready", lambda: all(lab.nodes(lab.control_planes()[pool]).values()), 180, 2)


def _kubectl(test: Scenario, pool: str, *args, **options) -> str:
    return test.lab.kubectl(test.lab.control_planes()[pool], *args, **options)


def _group(report: dict, name: str) -> dict | None:
    return next((it for it in report["groups"] if it["name"] == name), None)


def _requests(group: dict) -> tuple[int, ...]:
    metrics = ("cpu_requested_millicores", "memory_requested_bytes", "storage_requested_bytes")
    return tuple(group[metric]["current"] for metric in metrics)


@contextmanager
def _workloads(test: Scenario, pool: str):
    """Creates a pod and a claim labelled `ann`, and a busy pod and a claim that inherit `bob` from the namespace."""

    def resource(kind: str, name: str, owner: str | None, spec: dict) -> dict:
        labels = {"example.com/owner": owner} if owner else {}
        metadata = {"name": name, "namespace": NAMESPACE, "labels": labels}
        return {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}

    def pod(name: str, owner: str | None, size: int, script: str) -> dict:
        resources = {"requests": {"cpu": f"{10 * size}m", "memory": f"{16 * size}Mi"}, "limits": {"cpu": "200m"}}
        container = {"name": "main", "image": IMAGE, "command": ["sh", "-c", script], "resources": resources}
        return resource("Pod", name, owner, {"terminationGracePeriodSeconds": 1, "containers": [container]})

    def claim(name: str, owner: str | None, size: int) -> dict:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{size}Gi"}}}
        return resource("PersistentVolumeClaim", name, owner, {**spec, "storageClassName": ""})

    items = [
        pod("idle", "ann", 1, "sleep 1000000"),
        pod("busy", None, 2, "while :; do :; done"),
        claim("small", "ann", 1),
        claim("large", None, 2),
    ]
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    _kubectl(test, pool, "create", "namespace", NAMESPACE)
    try:
        _kubectl(test, pool, "label", "namespace", NAMESPACE, "example.com/owner=bob")
        # Pods are rejected until the namespace has its default ServiceAccount.
        eventually("the pods exist", lambda: _kubectl(test, pool, "apply", "-f", "-", stdin=manifest))
        yield
    finally:
        _kubectl(test, pool, "delete", "namespace", NAMESPACE)


def _expected_files(test: Scenario, pool: str) -> set[str]:
    paths = {"events.log"}
    for server, claim in test.lab.claims().items():
        if claim["pool"] == pool:
            logs = NODE_LOGS + (CONTROL_PLANE_LOGS if claim["role"] == "control-plane" else ())
            paths |= {f"{server}/{log}.log" for log in logs}
    return paths


def _collect(test: Scenario, pool: str, *flags) -> tuple[dict, dict[str, bytes]]:
    """Returns the JSON output of `pool logs` and the logs in its archive."""
    with tempfile.TemporaryDirectory(dir=test.lab.work) as directory:
        file = pathlib.Path(directory) / "logs.tar.gz"
        report = test.lab.json("pool", "logs", pool, "--file", file, *flags)
        test.assertEqual(stat.S_IMODE(file.stat().st_mode), 0o600)
        with tarfile.open(file) as archive:
            files = {it.name.split("/", 1)[1]: archive.extractfile(it).read() for it in archive}
    test.assertEqual(json.loads(files.pop("manifest.json"))["missing"], report["missing"])
    return report, files
