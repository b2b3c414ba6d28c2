#!/usr/bin/env python3
"""Component upgrades under load, gates, waiting for a Job, and a maintenance window.

containerd moves to the next series, and Flannel to a later patch release. `upgrades/` pins the versions that the mirror lacks.
"""

import datetime
import json
import os
import signal
import unittest

from harness.lab import ARTIFACTS, IMAGES, Scenario, eventually, run
from reboot import PUBLISH_UPDATES

CONTROL_PLANE, WORKERS = "s01", ["s02", "s03"]
PREVIOUS_FLANNEL, NEXT_FLANNEL = "previous.example/flannel:v0.28.4", f"{IMAGES}/flannel:v0.28.11"
PREVIOUS_CONTAINERD, NEXT_CONTAINERD = "2.3.8", "2.4.3"
BUSYBOX = f"{IMAGES}/busybox:1"

# The client runs on the control plane's node, which is drained too, so it belongs to a DaemonSet.
WORKLOADS = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: page}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: page}}}}
  template:
    metadata: {{labels: {{app: page}}}}
    spec:
      terminationGracePeriodSeconds: 6
      containers:
        - name: page
          image: {BUSYBOX}
          command: [httpd, -f, -h, /www]
          readinessProbe: {{httpGet: {{port: 80}}, periodSeconds: 1, timeoutSeconds: 5}}
          lifecycle: {{preStop: {{exec: {{command: [sleep, "5"]}}}}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{name: page}}
spec: {{minAvailable: 1, selector: {{matchLabels: {{app: page}}}}}}
---
apiVersion: v1
kind: Service
metadata: {{name: page}}
spec: {{selector: {{app: page}}, ports: [{{port: 80}}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: client}}
spec:
  selector: {{matchLabels: {{app: client}}}}
  template:
    metadata: {{labels: {{app: client}}}}
    spec:
      nodeSelector: {{kubernetes.io/hostname: {CONTROL_PLANE}}}
      tolerations: [{{operator: Exists}}]
      volumes: [{{name: out, hostPath: {{path: /var/tmp}}}}]
      containers:
        - name: client
          image: {BUSYBOX}
          volumeMounts: [{{name: out, mountPath: /out}}]
          command: [sh, -c, 'while sleep 0.3; do timeout 5 wget -qO- "http://$PAGE_SERVICE_HOST/" || echo failed; done >>/out/requests 2>&1']
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: storageclusters.lab.example}}
spec:
  group: lab.example
  scope: Namespaced
  names: {{plural: storageclusters, singular: storagecluster, kind: StorageCluster}}
  versions: [{{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {{name: check}}
spec:
  schedule: "0 0 * * *"
  suspend: true
  jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, containers: [{{name: check, image: "{BUSYBOX}", command: ["true"]}}]}}}}}}}}
"""
JOB = f"""
apiVersion: batch/v1
kind: Job
metadata: {{name: train}}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {{kubernetes.io/hostname: {WORKERS[0]}}}
      containers: [{{name: train, image: "{BUSYBOX}", command: [sh, -c, 'until [ -e /www/done ]; do sleep 1; done']}}]
"""


class Patching(Scenario):
    servers = 3

    def kubectl(self, *args, **options) -> str:
        return self.lab.kubectl(CONTROL_PLANE, *args, **options)

    def last_run(self) -> dict:
        return self.lab.json("run", "show", max(it["id"] for it in self.lab.json("run", "list")["runs"]))

    def start(self, *request):
        eventually("the run starts", lambda: self.lab.pooldeck("pool", *request, "--confirm", "web", "--no-wait"), 90, 3)

    def await_wait(self, text: str):
        eventually(f"the run waits for {text}", lambda: text in str(self.last_run()["waiting_for"]), 240, 2)

    def assert_succeeds(self):
        self.assertEqual(eventually("the run ends", lambda: self.last_run()["outcome"], 600, 4), "succeeded")
        self.assertEqual(self.cordoned(), [])

    def cordoned(self) -> list[str]:
        return self.kubectl("get", "nodes", "-o", "jsonpath={.items[?(@.spec.unschedulable==true)].metadata.name}").split()

    def on_all(self, script: str) -> dict[str, str]:
        return {name: self.lab.sh(name, script) for name in [CONTROL_PLANE, *WORKERS]}

    def boot_ids(self) -> dict[str, str]:
        return self.on_all("cat /proc/sys/kernel/random/boot_id")

    def publish_containerd(self, version: str | None = None):
        """Adds the mirror's containerd.io to the pool's repository, or a package of the earlier `version`."""
        (package,) = (self.lab.dir / "www/containerd/pool").glob("*.deb")
        repository, tree = self.lab.dir / "www/containerd-releases", self.lab.dir / f"containerd-{version}"
        repository.mkdir(exist_ok=True)
        run("dpkg-deb", "-R", package, tree)
        if version:
            programs = run(ARTIFACTS / "compile", "containerd-previous", timeout=1800)[0].strip()
            run("cp", "-rT", programs, tree / "usr/bin")
            run("sed", "-i", f"s/^Version: .*/Version: {version}-1/", tree / "DEBIAN/control")
        run("dpkg-deb", "-Znone", "--root-owner-group", "--build", tree, repository)
        run("sh", "-c", 'cd "$0" && apt-ftparchive packages . >Packages', repository)

    def runtimes(self) -> set[str]:
        return set(self.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.containerRuntimeVersion}").split())

    def flannel_programs(self) -> set[str]:
        return set(self.on_all("sha256sum </proc/$(pgrep -xo flanneld)/exe").values())

    def set_storage_health(self, health: str):
        storage = {"apiVersion": "lab.example/v1", "kind": "StorageCluster", "metadata": {"name": "main"}}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(storage | {"status": {"health": health}}))

    def test_1_create(self):
        self.publish_containerd(PREVIOUS_CONTAINERD)
        registry = run(ARTIFACTS / "previous-flannel", env=self.lab.env, timeout=1800)[0].strip()
        self.lab.configure({
            "containerd_packages": f"http://{IMAGES.split(':')[0]}:8080/containerd-releases",
            "containerd_packages_key": None,
            "containerd_packages_key_fingerprint": None,
            "allow_unsigned_packages": True,
            "flannel_image": PREVIOUS_FLANNEL,
            "registry_mirrors": {"previous.example": [f"http://{registry}"]},
        })
        # The distribution's mirrors are unreachable from the lab.
        self.on_all("rm -f /etc/apt/sources.list.d/*; : >/etc/apt/sources.list")
        servers = ("--control-plane-server", CONTROL_PLANE, "--server", WORKERS[0], "--server", WORKERS[1])
        eventually("the pool can be planned", lambda: self.lab.pooldeck("pool", "create", "web", *servers, "--plan-only"), 300)
        self.lab.pooldeck("pool", "create", "web", *servers, "--yes", "--wait")
        self.kubectl("apply", "-f", "-", stdin=WORKLOADS)
        self.kubectl("rollout", "status", "deployment/page", "--timeout=120s")

    def test_2_containerd_and_flannel_are_upgraded_without_a_failed_request(self):
        self.publish_containerd()
        self.lab.configure({"flannel_image": NEXT_FLANNEL})

        def offers():
            components = self.lab.json("pool", "upgrade", "web", "--list")["components"]
            found = {it["name"]: [choice["version"] for choice in it["available"]] for it in components}
            return found["Flannel"] and found

        offered = eventually("the upgrades are listed", offers, 120, 3)
        (containerd,) = offered["containerd"]
        self.assertEqual((containerd, offered["Kubernetes"]), (f"{NEXT_CONTAINERD}-1", []))
        runtimes, flannel_programs = self.runtimes(), self.flannel_programs()
        before = self.on_all("pgrep -xo containerd; pgrep -xo flanneld")
        eventually("the client is served", lambda: self.lab.sh(CONTROL_PLANE, "tail -n 3 /var/tmp/requests | grep -c hello") == "3")
        self.lab.sh(CONTROL_PLANE, ": >/var/tmp/requests")

        self.start("upgrade", "web", "--containerd", containerd, "--flannel")
        markers = self.lab.dir / f"servers/{WORKERS[0]}/var-lib/pooldeck/made"
        eventually("the canary installs containerd", lambda: "containerd-upgrade" in markers.read_text(), 400, 0.2)
        os.kill(eventually("a captain is running", self.captain_pid), signal.SIGKILL)
        self.assert_succeeds()

        responses = self.lab.sh(CONTROL_PLANE, "cat /var/tmp/requests").splitlines()
        self.count("requests", len(responses))
        self.assertEqual(set(responses), {"hello"})
        self.assertGreater(len(responses), 100)
        self.assertEqual(set(self.on_all("dpkg-query -W -f '${Version} ${db:Status-Want}' containerd.io").values()), {f"{containerd} hold"})
        for name, pids in self.on_all("pgrep -xo containerd; pgrep -xo flanneld").items():
            self.assertEqual({*pids.split()} & {*before[name].split()}, set(), name)
        self.assertEqual(self.runtimes() - runtimes, {f"containerd://{NEXT_CONTAINERD}"})
        self.assertEqual(self.flannel_programs() & flannel_programs, set())
        flannel = ("-n", "kube-flannel", "get")
        self.assertEqual(self.kubectl(*flannel, "pods", "-o", "jsonpath={.items[*].spec.containers[0].image}").split(), [NEXT_FLANNEL] * 3)
        self.assertEqual(self.kubectl(*flannel, "daemonsets", "-o", "jsonpath={.items[*].spec.updateStrategy.type}"), "RollingUpdate")
        eventually("nothing is left to upgrade", lambda: "already runs" in self.lab.pooldeck("pool", "upgrade", "web", "--containerd", containerd, "--plan-only"))

    def test_3_reboot_waits_at_a_gate_and_for_a_job(self):
        self.set_storage_health("degraded")
        self.kubectl("apply", "-f", "-", stdin=JOB)
        self.lab.pooldeck(
            *("pool", "set", "web", "--gate-timeout", "40s", "--wait-for", "batch.kubernetes.io/job-name=train"),
            *("--gate", "storagecluster/main -n default --for jsonpath={.status.health}=ok"),
            *("--gate", "job --from cronjob/check -n default"),
        )
        request = ("reboot", "web", "--server", WORKERS[0])
        eventually("the preview lists the Job's pod", lambda: "default/train-" in self.lab.pooldeck("pool", *request, "--plan-only"))
        before = self.boot_ids()
        self.start(*request)
        self.await_wait("storagecluster/main (degraded, not ok)")
        eventually("the run pauses", lambda: self.last_run()["state"] == "paused", 120, 2)
        self.assertEqual(self.cordoned(), [])

        self.set_storage_health("ok")
        self.lab.pooldeck("run", "resume", self.last_run()["id"], "--yes")
        self.await_wait("pod default/train-")
        self.assertEqual((self.cordoned(), self.boot_ids()), ([WORKERS[0]], before))
        self.kubectl("exec", "job/train", "--", "touch", "/www/done")
        self.assert_succeeds()
        self.assertEqual(self.kubectl("get", "job", "train", "-o", "jsonpath={.status.succeeded}/{.status.failed}"), "1/")
        self.assertEqual(self.kubectl("get", "jobs", "-o", "name").split(), ["job.batch/train"])
        self.assertEqual(before.items() - self.boot_ids().items(), {(WORKERS[0], before[WORKERS[0]])})

    def test_4_window_patches_only_the_worker_that_needs_it(self):
        self.lab.sh(WORKERS[1], PUBLISH_UPDATES)
        self.lab.pooldeck("pool", "upgrade", "web", "--list")
        updates = lambda: {it["name"]: it["os_updates"] for it in self.lab.json("server", "list")["servers"]}
        self.assertEqual(updates(), {CONTROL_PLANE: 0, WORKERS[0]: 0, WORKERS[1]: 1})
        before, previous = self.boot_ids(), self.last_run()["id"]
        now = datetime.datetime.now(datetime.timezone.utc)
        opens = (now + datetime.timedelta(seconds=75)).replace(second=0, microsecond=0)
        window = f"{opens:%a %H:%M}-{opens + datetime.timedelta(minutes=5):%H:%M} UTC"
        self.lab.pooldeck("pool", "set", "web", "--gate", "", "--wait-for", "", "--window", window, "--auto-patch", "auto", "--yes")

        eventually("auto-patch starts a run", lambda: self.last_run()["id"] > previous, 180, 1)
        self.assertGreaterEqual(datetime.datetime.now(datetime.timezone.utc), opens)
        self.assert_succeeds()
        self.assertEqual(before.items() - self.boot_ids().items(), {(WORKERS[1], before[WORKERS[1]])})
        self.assertEqual(self.lab.sh(WORKERS[1], "dpkg-query -W example"), "example\t2")
        eventually("no update is pending", lambda: set(updates().values()) == {0}, 120, 2)


if __name__ == "__main__":
    unittest.main(verbosity=2)
