#!/usr/bin/env python3
"""Scheduled backups to S3, and restores after all control planes of a pool with a virtual IP are wiped."""

import base64
import json
import os
import time
import unittest

from harness.backups import BackupScenario
from harness.lab import eventually
from harness.writer import Writer

VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.231"
OLD, SPARES = ["s31", "s32", "s33"], ["s37", "s38", "s39"]
STAYS, LEAVES, JOINS = "s34", "s35", "s36"
BUCKET = "s3://backups/pools"


class Restore(BackupScenario):
    servers, named_servers = 0, (*OLD, STAYS, LEAVES, JOINS, *SPARES)

    def backups(self) -> list[dict]:
        return self.lab.json("pool", "list-backups", "web", "--from", BUCKET)["backups"]

    def wipe(self, servers: list[str]):
        self.lab.ctl("reset", *servers)
        self.wait_for_probes(*servers)

    def test_1_create(self):
        self.lab.env.update(line.split("=", 1) for line in self.lab.ctl("s3").splitlines())
        self.addClassCleanup(self.lab.ctl, "s3-down")
        arguments = ["--control-plane-server", *OLD, "--server", STAYS, LEAVES, "--vip", VIP]
        self.lab.pooldeck("pool", "create", "web", *arguments, "--yes", "--wait")
        self.deploy()
        # Enough incompressible data for a multipart upload.
        for number in range(10):
            data = {"data": base64.b64encode(os.urandom(900_000)).decode()}
            secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"large-{number}"}, "data": data}
            self.kubectl("create", "-f", "-", stdin=json.dumps(secret))

    def test_2_schedule_keeps_the_newest_backup(self):
        settings = ["--backup-to", BUCKET, "--backup-recipient", self.recipient, "--backup-every", "1m", "--backup-keep", 1]
        self.lab.pooldeck("pool", "set", "web", *settings)
        first = eventually("a backup is stored", self.backups, 300, interval=3)[-1]
        self.assertGreater(first["size_bytes"], 8 << 20)
        eventually("a newer one replaces it", lambda: first not in self.backups(), 300, interval=3)
        self.lab.pooldeck("pool", "set", "web", "--no-backups", "--confirm", "web")

    def test_3_restore_onto_spares(self):
        with Writer(self.lab, "web") as writer:
            eventually("the client has written", lambda: len(writer.acknowledged) >= 50)
            before_backup = time.monotonic()
            self.lab.pooldeck("pool", "backup", "web", "--to", BUCKET, "--recipient", self.recipient, "--yes", "--wait")
            self.kubectl("delete", "secret", "password")
            self.lab.pooldeck("pool", "resize", "web", "--add", JOINS, "--remove", LEAVES, "--confirm", "web", "--wait")
            revision = lambda: int(json.loads(self.kubectl("get", "--raw", "/api/v1/nodes"))["metadata"]["resourceVersion"])
            last_revision = revision()
            pods = lambda: set(self.lab.sh(STAYS, "pgrep -x sleep").split())
            running = pods()

            self.wipe(OLD)
            self.restore("--from", BUCKET, "--identity", self.key, "--control-plane-server", *SPARES)
            restored = time.monotonic()
            eventually("the client writes again", lambda: max(writer.acknowledged.copy().values()) > restored)
        self.assertEqual(writer.lost(until=before_backup), [])
        lost_later = [name for name in writer.lost() if writer.acknowledged[name] > restored]
        self.assertEqual(lost_later, [])
        kept = sum(at < before_backup for at in writer.acknowledged.values())
        print(f"{kept} writes before the backup were kept; the API was down for {writer.longest_gap():.0f} s", flush=True)
        self.assert_restored(SPARES, [STAYS, JOINS])
        self.assertGreater(revision(), last_revision + 10**9)
        self.assertEqual(pods(), running, "a pod that is in the backup keeps running")
        states = {it["name"]: it["availability"] for it in self.lab.json("server", "list")["servers"]}
        self.assertEqual({states[name] for name in [*OLD, LEAVES]}, {"spare"})

    def test_4_restore_without_the_store(self):
        self.kubectl("delete", "secret", "password")
        self.stop_captain()
        self.lab.new_store()
        self.lab.ctl("reset", *SPARES)
        for worker in (STAYS, JOINS):
            self.lab.sh(worker, "rm -f /var/lib/pooldeck/copy.*")
        self.lab.pooldeck("recover", "--from-servers", "--yes")
        self.assertEqual(self.lab.json("pool", "list")["pools"], [])
        self.restore("--from", BUCKET, "--identity", self.key, "--control-planes", 1, "--control-plane-server", OLD[0])
        self.assert_restored(OLD[:1], [STAYS, JOINS])


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
