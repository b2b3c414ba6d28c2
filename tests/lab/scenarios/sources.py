#!/usr/bin/env python3
"""A pool with overrides moves to another registry, grows, and keeps its kubelet settings in an upgrade."""

import base64
import json
import textwrap
import unittest

from harness.lab import IMAGES, Scenario, eventually, run

PASSWORD = "registry-canary"
AUTH = base64.b64encode(f"ops:{PASSWORD}".encode()).decode()


class Sources(Scenario):
    servers = 3
    plane, worker, spare = "s01", "s02", "s03"

    def configure(self, settings: str, registry=IMAGES):
        """Adds to `pooldeck_kubernetes`. The next command starts a captain that has read it."""
        self.stop_captain()
        file, key = self.lab.inventory / "hosts.yaml", "pooldeck_kubernetes:"
        settings = textwrap.indent(textwrap.dedent(settings), " " * 10)
        file.write_text(file.read_text().replace(IMAGES, registry).replace(key, key + settings))
        self.lab.pooldeck("server", "check")

    def pool(self, *args):
        return self.lab.pooldeck("pool", *args, "--yes", "--wait", "-v")

    def kubectl(self, command: str):
        return self.lab.kubectl(self.plane, *command.split())

    def test_1_overrides_reach_the_cluster(self):
        self.configure("""
            cluster_configuration: {apiServer: {extraArgs: [{name: event-ttl, value: 2h}]}}
            kubelet_configuration: {maxPods: 77}
            kube_proxy_configuration: {iptables: {syncPeriod: 41s}}""")
        self.pool("create", "web", "--control-plane-server", self.plane, "--server", self.worker)
        self.assertIn("--event-ttl=2h", self.lab.sh(self.plane, "pgrep -a kube-apiserver"))
        self.assertIn("syncPeriod: 41s", self.kubectl("-n kube-system get configmap kube-proxy -o yaml"))
        self.assertEqual(self.kubectl("get nodes -o jsonpath={..capacity.pods}"), "77 77")

    def test_2_kubelet_settings_survive_kubeadm_upgrade(self):
        self.lab.sh(self.worker, "kubeadm upgrade node --ignore-preflight-errors=SystemVerification")
        self.lab.sh(self.worker, "systemctl restart kubelet")
        configz = lambda: json.loads(self.kubectl(f"get --raw /api/v1/nodes/{self.worker}/proxy/configz"))
        config = eventually("the kubelet responds", configz)["kubeletconfig"]
        self.assertEqual((config["maxPods"], config["systemReserved"]["cpu"]), (77, "100m"))

    def test_3_registry_moves(self):
        password_file = self.lab.dir / "registry-password"
        password_file.write_text(PASSWORD)
        settings = f"""
            registry_mirrors: {{moved.invalid: "http://{IMAGES}"}}
            registry_credentials: {{moved.invalid: {{username: ops, password_file: {password_file}}}}}"""
        self.configure(settings, "moved.invalid")
        etcd = self.lab.sh(self.plane, "pgrep -x etcd")
        self.assertIn(f"from {IMAGES} to moved.invalid", self.pool("set-sources", "web"))
        self.assertEqual(self.lab.json("pool", "show", "web")["settings"]["images"], "moved.invalid")
        images = self.kubectl("get daemonsets,deployments -A -o jsonpath={..image}").split()
        self.assertEqual({image.split("/")[0] for image in images}, {"moved.invalid"})
        for namespace in ("kube-system", "kube-flannel"):
            self.kubectl(f"-n {namespace} rollout status daemonsets,deployments --timeout=120s")
        self.assertEqual(self.lab.sh(self.plane, "pgrep -x etcd"), etcd)

    def test_4_pool_grows_from_the_new_registry(self):
        self.lab.ctl("install", self.spare, "curl")
        self.pool("resize", "web", "--add", self.spare)
        images = self.lab.sh(self.spare, "ctr -n k8s.io images ls -q")
        self.assertNotIn(IMAGES, images)
        self.assertNotIn("kube-apiserver", images)

    def test_5_password_is_only_in_the_containerd_configuration(self):
        run("grep", "-rlE", f"{PASSWORD}|{AUTH}", self.lab.state, code=1)
        search = f"grep -rlE '{PASSWORD}|{AUTH}' /etc /var/lib/pooldeck /var/log /run/pooldeck | xargs stat -c '%a %n'"
        for server in (self.worker, self.spare):
            # `server repair` restores the file from the second one.
            expected = [f"600 {prefix}/etc/containerd/config.toml" for prefix in ("", "/var/lib/pooldeck/installed")]
            self.assertEqual(self.lab.sh(server, search).splitlines(), expected)


if __name__ == "__main__":
    unittest.main(verbosity=2)
