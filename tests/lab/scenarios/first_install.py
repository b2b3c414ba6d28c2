#!/usr/bin/env python3
"""Wrong sources are named before a server changes; a pool on another VXLAN port; a support bundle."""

import os
import signal
import subprocess
import tarfile
import unittest

from harness.lab import IMAGES, LAB_SOURCE, Scenario, eventually

NET = IMAGES.split(":")[0]
PASSWORD = "registry-canary"
# The bcrypt hash of PASSWORD, for the user `ops`.
HTPASSWD = "$2b$04$TUzZ0EwOF3VAP/5gpPdnzevRndIr0Q9MTyTx8SSI.Q0Yf7GR8Lvfm"
CREATE = ("pool", "create", "web", "--control-plane-server", "s01", "--server", "s02")
# pooldeck's own directory keeps the list of applied steps and the captain's epoch.
FILES = """find /etc /usr /opt /root /var -xdev ! -type d ! -path '/var/lib/pooldeck/*' ! -path '/var/log/journal/*' \
    ! -name lastlog ! -name 'wtmp*' -printf '%p %s %T@\\n' | sort; cat /proc/sys/net/ipv4/ip_forward"""


class FirstInstall(Scenario):
    servers = 2

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        lab = cls.lab
        cls.inventory, cls.password_file = (lab.inventory / "hosts.yaml").read_text(), lab.dir / "password"
        (lab.dir / "htpasswd").write_text(f"ops:{HTPASSWD}\n")
        configuration = (lab.dir / "registry.yaml").read_text().replace(":5000", ":5005")
        (lab.dir / "private.yaml").write_text(f"{configuration}auth: {{htpasswd: {{realm: lab, path: {lab.dir}/htpasswd}}}}\n")
        command = [LAB_SOURCE / "lab", "inside", "docker-registry", "serve", lab.dir / "private.yaml"]
        registry = subprocess.Popen(command, env=lab.environment(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        cls.addClassCleanup(registry.wait)
        cls.addClassCleanup(registry.kill)
        eventually("the registry listens", lambda: lab.ctl("inside", "curl", "-si", f"http://{NET}:5005/v2/"))

    def configure(self, settings: dict):
        """Replaces the earlier settings. The next command starts a captain that has read them."""
        self.stop_captain()
        (self.lab.inventory / "hosts.yaml").write_text(self.inventory)
        self.lab.configure(settings)

    def private_registry(self, password: str) -> dict:
        self.password_file.write_text(password)
        return {
            "images": f"{NET}:5005",
            "registry_mirrors": {IMAGES: [f"http://{IMAGES}"]},
            "registry_credentials": {f"{NET}:5005": {"username": "ops", "password_file": str(self.password_file)}},
        }

    def files(self) -> set[str]:
        return {f"{name}: {line}" for name in ("s01", "s02") for line in self.lab.sh(name, FILES).splitlines()}

    def assert_stops_early(self, settings: dict, finding: str, cause: str):
        self.configure(settings)
        before = self.files()
        report = self.lab.pooldeck("server", "check", code=1)
        self.assertEqual(report.count(f"error[{finding}]"), 2, report)
        self.assertIn(cause, report)
        output = self.lab.pooldeck(*CREATE, "--yes", "--wait", code=1)
        self.assertIn(cause, output)
        self.assertIn("support-bundle", output)
        self.assertEqual(self.files() ^ before, set())
        self.assertEqual(self.lab.claims(), {})
        self.assertNotIn("package kubectl", output)
        eventually("no temporary file is left", lambda: not self.lab.sh("s01", "find /tmp /dev/shm -type f"), 30)

    def bundle(self, *flags) -> dict[str, str]:
        file = self.lab.dir / f"bundle{len(flags)}.tar.gz"
        result = self.lab.json("support-bundle", "--file", file, *flags)
        self.assertEqual(result["missing"], [])
        with tarfile.open(file) as archive:
            return {entry.name.partition("/")[2]: archive.extractfile(entry).read().decode() for entry in archive}

    def test_1_check_prints_the_versions(self):
        # s01 looks images up with curl, and s02 with wget.
        self.lab.ctl("install", "s01", "curl")
        address = self.lab.sh("s02", "ip -o -4 addr show scope global | awk '{print $4, \"dev\", $2; exit}'")
        self.lab.sh("s02", f"ip addr change {address} valid_lft 86400 preferred_lft 86400")
        report = self.lab.pooldeck("server", "check")
        self.assertRegex(report, r"Available to s01, s02:\n  Kubernetes 1\.37\.\d+-1\.1, .* containerd\.io 2\.4\.\d+-1, 10 images")
        self.assertEqual(report.count("warning[dynamic-address]"), 1, report)

    def test_2_wrong_fingerprint(self):
        self.assert_stops_early({"containerd_packages_key_fingerprint": "AB" * 20}, "signing-key", "does not contain the signing key ABAB")

    def test_3_missing_version(self):
        self.assert_stops_early({"version": "1.36.8"}, "package-version", "has no kubelet 1.36.8")

    def test_4_wrong_image_tag(self):
        self.assert_stops_early({"flannel_image": f"{IMAGES}/flannel:v9"}, "image", f"does not have the image {IMAGES}/flannel:v9")

    def test_5_rejected_login(self):
        self.assert_stops_early(self.private_registry("wrong-canary"), "registry-login", f"{NET}:5005 rejected the login")

    def test_6_pool_works_with_the_right_password_and_another_port(self):
        self.configure(self.private_registry(PASSWORD) | {"flannel_port": 4789})
        self.assertIn("10 images", self.lab.pooldeck("server", "check"))
        self.create(*CREATE[3:])
        self.assertIn("dstport 4789", self.lab.sh("s02", "ip -d link show flannel.1"))
        self.assertIn("containerd://2.4.", self.lab.kubectl("s01", "get", "nodes", "-o", "wide"))

    def test_7_port_returns_to_the_default(self):
        self.configure(self.private_registry(PASSWORD))
        request = ("pool", "set-sources", "web")
        eventually("the change can be planned", lambda: "`flannel_port` changes" in self.lab.pooldeck(*request, "--plan-only"))
        self.lab.pooldeck(*request, "--yes", "--confirm", "web", "--wait")
        for name in ("s01", "s02"):
            self.assertIn("dstport 8472", self.lab.sh(name, "ip -d link show flannel.1"))
        peer = self.lab.sh("s02", "ip -o -4 addr show flannel.1 | awk -F '[ /]+' '{print $4}'")
        eventually("the overlay works", lambda: self.lab.sh("s01", f"ping -c 1 -W 2 {peer}"))

    def test_8_support_bundle_with_and_without_a_captain(self):
        self.lab.pooldeck("status")
        files = self.bundle()
        self.assertIn("containerd.io\t2.4.", files["logs/pools/web/s02/packages.log"])
        self.assertIn("rejected the login", files["runs/4.txt"])

        os.kill(self.captain_pid(), signal.SIGKILL)
        masked = self.bundle("--mask-names")
        self.assertEqual(self.captain_pid(), 0)
        self.assertTrue(masked["logs/pools/pool-1/server-1/etcd.log"])
        for path, text in (files | masked).items():
            self.assertNotIn("canary", text, path)
        for path, text in masked.items():
            self.assertNotRegex(text, rf"\b(s01|s02|web|{NET.rpartition('.')[0]})\b", path)


if __name__ == "__main__":
    unittest.main(verbosity=2)
