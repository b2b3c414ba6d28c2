#!/usr/bin/env python3
"""A warm spare joins without its package mirror and registry, and a worker moves between pools."""

import time
import unittest

from harness.lab import ARTIFACTS, IMAGES, Scenario, eventually, run


class Spares(Scenario):
    servers = 6

    def apply(self, command: str) -> float:
        """Runs an operation to its end and returns the seconds that it took."""
        started = time.monotonic()
        self.lab.pooldeck(*command.split(), "--yes", "--wait", "-v")
        return time.monotonic() - started

    def mirror(self, command: str):
        run(ARTIFACTS / "mirror", command, env=self.lab.env)

    def join_offline(self, server: str, pool: str) -> float:
        self.mirror("stop")
        for port in (5000, 8080):
            self.lab.sh(server, f"bash -c ': </dev/tcp/{IMAGES.split(':')[0]}/{port}'", code=1)
        [checked] = self.lab.json("server", "check", server)["servers"]
        self.assertEqual((checked["state"], checked["availability"]), ("warm", "spare"))
        self.assertIn(pool, checked["warm_for"])
        self.assertNotIn("error", [finding["severity"] for finding in checked["findings"]])
        self.assertEqual(self.lab.leftovers(server), [])
        self.lab.sh(server, "grep -rE 'pooldeck|auth' /etc/containerd", code=1)
        seconds = self.apply(f"pool resize {pool} --add {server}")
        self.mirror("serve")
        return seconds

    def test_1_warm_spare_joins_offline(self):
        self.apply("pool create web --control-plane-server s01 --server s02")
        cold = self.apply("pool resize web --add s03")
        prewarm = self.apply("server prewarm s04")
        warm = self.join_offline("s04", "web")
        print(f"\ncold join {cold:.1f} s, prewarm {prewarm:.1f} s, warm join {warm:.1f} s", flush=True)

    def test_2_worker_moves(self):
        # The second pool has registry credentials, so its images are pulled through CRI.
        self.stop_captain()
        password, file = self.lab.dir / "password", self.lab.inventory / "hosts.yaml"
        password.write_text("registry-canary")
        credentials = f'registry_credentials: {{"{IMAGES}": {{username: ops, password_file: {password}}}}}'
        file.write_text(file.read_text().replace("insecure_registry:", f"{credentials}\n{' ' * 10}insecure_registry:"))
        self.apply("pool create batch --control-plane-server s05 --server s06")
        print(f"\nmove {self.apply('server move s03 --to batch --confirm web'):.1f} s", flush=True)
        self.assertNotIn("s03", self.lab.nodes("s01"))
        self.assertEqual(self.lab.nodes("s05"), {"s03": True, "s05": True, "s06": True})

    def test_3_captain_prewarms_with_registry_credentials(self):
        self.apply("pool resize web --remove s04 --confirm web")
        self.assertEqual(self.lab.json("server", "check", "s04")["servers"][0]["warm_for"], [])
        self.lab.ctl("install", "s04", "curl")
        self.lab.pooldeck("fleet", "set", "--warm-spares", "1")
        runs = lambda: self.lab.json("run", "list")["runs"]
        [prewarm] = eventually("a prewarm starts", lambda: [it for it in runs() if it["by"] == "captain (warm spares)"])
        self.assertIn("--pool batch", prewarm["request"])
        self.lab.pooldeck("run", "show", prewarm["id"], "--wait", "-v")
        self.join_offline("s04", "batch")


if __name__ == "__main__":
    unittest.main(verbosity=2)
