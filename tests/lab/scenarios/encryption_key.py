#!/usr/bin/env python3
"""The key of Secrets is rotated on three control planes while a client reads and writes, with a killed captain."""

import base64
import itertools
import json
import os
import re
import signal
import threading
import time
import unittest

from harness.backups import BackupScenario
from harness.lab import CheckFailed, eventually

PLANES, WORKER = ["s07", "s08", "s09"], "s10"
CONFIGURATION = "/etc/kubernetes/apiserver/encryption.yaml"


class EncryptionKey(BackupScenario):
    servers, named_servers = 0, (*PLANES, WORKER)

    def keys(self, plane: str) -> list[str]:
        return re.findall(r"name: (\w+)", self.lab.sh(plane, f"cat {CONFIGURATION}"))

    def stored_keys(self) -> dict[str, str]:
        """Returns the name of the key of each Secret in etcd."""
        files = "/etc/kubernetes/pki/etcd"
        etcdctl = f"etcdctl --cacert={files}/ca.crt --cert={files}/server.crt --key={files}/server.key"
        command = f"-n kube-system exec etcd-{PLANES[0]} -- {etcdctl} get --prefix /registry/secrets/ -w json"
        entries = json.loads(self.kubectl(*command.split()))["kvs"]
        return {base64.b64decode(entry["key"]).decode(): base64.b64decode(entry["value"]).split(b":")[4].decode() for entry in entries}

    def use_secrets(self, stop: threading.Event, errors: list):
        """Writes a Secret through each API server in turn, and reads all of them from etcd through the next."""
        for number in itertools.count():
            writer, reader = (f"--server=https://{self.addresses[(number + offset) % 3]}:6443" for offset in (0, 1))
            try:
                self.lab.kubectl(PLANES[0], writer, "create", "secret", "generic", f"live-{number}", "--from-literal=a=b")
                self.lab.kubectl(PLANES[0], reader, "get", "secret", f"live-{number}", "password")
                self.count("secrets_written")
            except CheckFailed as error:
                errors.append(str(error))
            if stop.wait(2):
                return

    def test_1_create(self):
        self.create("--control-plane-server", *PLANES, "--server", WORKER)
        self.kubectl("create", "secret", "generic", "password", "--from-literal=word=swordfish")
        secret = lambda number: {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"old-{number}"}, "immutable": True}
        self.kubectl("create", "-f", "-", stdin="\n".join(json.dumps(secret(number)) for number in range(60)))
        self.lab.pooldeck("pool", "backup", "web", "--to", self.lab.state, "--recipient", self.recipient, "--yes", "--wait")
        self.assertEqual(set(self.stored_keys().values()), {"key1"})

    def test_2_rotation_survives_a_killed_captain(self):
        listed = dict(line.split()[:2] for line in self.lab.ctl("list").splitlines())
        self.addresses = [listed[plane] for plane in PLANES]
        api_servers = lambda: [self.lab.sh(plane, "pgrep -x kube-apiserver") for plane in PLANES]
        stop, errors, before, started = threading.Event(), [], api_servers(), time.monotonic()
        client = threading.Thread(target=self.use_secrets, args=(stop, errors))
        client.start()
        try:
            self.lab.pooldeck("pool", "rotate-encryption-key", "web", "--yes")
            eventually("the new key is promoted", lambda: self.keys(PLANES[0])[0] != "key1", 400)
            os.kill(self.captain_pid(), signal.SIGKILL)
            self.lab.pooldeck("run", "show", self.lab.json("run", "list")["runs"][0]["id"], "--wait")
        finally:
            stop.set()
            client.join()
        self.count("rotation_seconds", round(time.monotonic() - started))
        self.assertEqual(errors, [])
        self.assertEqual(api_servers(), before)
        [new] = self.keys(PLANES[0])
        self.assertNotEqual(new, "key1")
        self.assertEqual([self.keys(plane) for plane in PLANES], [[new]] * 3)
        stored = self.stored_keys()
        self.assertGreater(len(stored), 61)
        self.assertEqual(set(stored.values()), {new})
        secret = re.search(r'secret: "(.*?)"', self.lab.sh(PLANES[0], f"cat {CONFIGURATION}"))[1].encode()
        for file in self.lab.state.iterdir():
            self.assertFalse(file.is_file() and secret in file.read_bytes(), file)

    def test_3_earlier_backup_is_restorable(self):
        self.restore("--from", next(self.lab.state.rglob("*.age")), "--identity", self.key)
        word = self.kubectl("get", "secret", "password", "-o", "jsonpath={.data.word}")
        self.assertEqual(base64.b64decode(word), b"swordfish")


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
