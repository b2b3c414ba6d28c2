#!/usr/bin/env python3
"""Backups to a directory and on a control plane, their verification, and restores of a pool with one control plane."""

import hashlib
import tarfile
import unittest

from harness.backups import BackupScenario, new_key
from harness.lab import eventually, run

PLANE, WORKER, SPARE = "s31", "s32", "s33"
# Lists files that may exist only while a backup is being taken or verified.
LIST_TEMP_FILES = "ls -d /run/pooldeck/backup.* /var/lib/pooldeck/backup.* /var/lib/pooldeck/restore* 2>/dev/null || true"
# Moves the encryption key outside /etc/kubernetes, where an operator may keep it.
ENCRYPT_SECRETS = r"""
mkdir /etc/secrets-key
mv /etc/kubernetes/apiserver/encryption.yaml /etc/secrets-key/config.yaml
export KUBECONFIG=/etc/kubernetes/admin.conf
kubectl -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' |
    kubectl patch --local -f - --type=merge -o yaml -p '{"apiServer":{
        "extraArgs":[{"name":"encryption-provider-config","value":"/etc/secrets-key/config.yaml"}],
        "extraVolumes":[{"name":"key","hostPath":"/etc/secrets-key","mountPath":"/etc/secrets-key"}]}}' >/run/cluster.yaml
kubectl -n kube-system create configmap kubeadm-config --from-file=ClusterConfiguration=/run/cluster.yaml --dry-run=client -o yaml | kubectl replace -f -
address=$(sed -n 's/.*--advertise-address=//p' /etc/kubernetes/manifests/kube-apiserver.yaml)
printf -- '---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nlocalAPIEndpoint: {advertiseAddress: %s}\n' "$address" >>/run/cluster.yaml
kubeadm init phase control-plane apiserver --config /run/cluster.yaml
"""


class Backup(BackupScenario):
    servers, named_servers = 0, (PLANE, WORKER, SPARE)

    @property
    def directory(self):
        return self.lab.work / "backups"

    def last_backup(self) -> dict:
        return self.lab.json("pool", "list")["pools"][0]["backup"]

    def back_up(self, code=0) -> str:
        arguments = ["--to", self.directory, "--recipient", self.recipient]
        return self.lab.pooldeck("pool", "backup", "web", *arguments, "--yes", "--wait", code=code)

    def test_1_create_with_encrypted_secrets(self):
        self.directory.mkdir()
        self.lab.pooldeck("pool", "create", "web", "--control-plane-server", PLANE, "--server", WORKER, "--yes", "--wait")
        self.lab.sh(PLANE, f"set -e; {ENCRYPT_SECRETS}")
        eventually("the API server has the key", lambda: self.lab.sh(PLANE, "pgrep -f '^kube-apiserver.*secrets-key'"), 180)
        eventually("it is ready", lambda: self.kubectl("get", "--raw=/readyz"), 180)
        self.deploy()

    def test_2_failed_backup_leaves_no_files(self):
        etcdctl = "/proc/$(pgrep -xo etcd)/root/usr/local/bin/etcdctl"
        self.lab.sh(PLANE, f"mv {etcdctl} {etcdctl}.away")
        self.assertIn("cannot read from etcd", self.back_up(code=None))
        self.lab.sh(PLANE, f"mv {etcdctl}.away {etcdctl}")
        self.assertEqual(list(self.directory.iterdir()), [])
        self.assertEqual(self.lab.sh(PLANE, LIST_TEMP_FILES), "")
        self.assertIsNone(self.last_backup()["at"])

    def test_3_backup_can_be_read_with_age(self):
        self.back_up()
        (file,) = self.directory.iterdir()
        self.assertEqual(self.lab.sh(PLANE, LIST_TEMP_FILES), "")
        digest = hashlib.sha256(file.read_bytes()).hexdigest()
        eventually("the backup is reported", lambda: self.last_backup()["sha256"] == digest, 60)
        plain = self.lab.work / "plain.tar.gz"
        run("age", "-d", "-i", self.key, "-o", plain, file)
        with tarfile.open(plain) as tar:
            expected = ["etcd.db", "kubeadm.yaml", "pki/ca.key", "pki/etcd/ca.key", "files/etc/secrets-key/config.yaml"]
            self.assertLessEqual({f"web/{name}" for name in expected}, set(tar.getnames()))
            snapshot = tar.extractfile("web/etcd.db").read()
        self.assertTrue(b"k8s:enc:secretbox" in snapshot and b"swordfish" not in snapshot)

    def test_4_bad_backups_are_rejected(self):
        (file,) = self.directory.iterdir()
        truncated, other_key = self.lab.work / "truncated.age", self.lab.work / "other.key"
        truncated.write_bytes(file.read_bytes()[:-100])
        new_key(other_key)
        runs = self.lab.json("run", "list")["runs"]
        for pool, source, key, message in [
            ("web", truncated, self.key, "truncated or corrupt"),
            ("web", file, other_key, "not encrypted to this key"),
            ("shop", file, self.key, 'is of pool "web"'),
        ]:
            output = self.lab.pooldeck("pool", "restore", pool, "--from", source, "--identity", key, "--confirm", pool, code=None)
            self.assertIn(message, output)
        self.assertEqual(len(self.lab.json("run", "list")["runs"]), len(runs))

    def test_5_verify_only_changes_nothing(self):
        etcd = self.lab.sh(PLANE, "pgrep -x etcd")
        arguments = ["--from", self.directory, "--identity", self.key, "--verify-only"]
        self.lab.pooldeck("pool", "restore", "web", *arguments, "--yes", "--wait")
        result = self.lab.json("pool", "show", "web")["restore_test"]
        self.assertTrue(result["succeeded"])
        eventually("the log has the object counts", lambda: "2 Nodes" in self.lab.pooldeck("run", "logs", result["run"]), 30)
        self.assertEqual(self.lab.sh(PLANE, "pgrep -x etcd"), etcd)
        self.assertEqual(self.lab.sh(PLANE, LIST_TEMP_FILES), "")

    def test_6_restore_in_place_after_etcd_has_lost_its_data(self):
        self.lab.pooldeck("pool", "backup", "web", "--yes", "--wait")
        self.assertEqual(self.lab.sh(PLANE, "stat -c %a /var/lib/pooldeck/backup/latest.tar.gz"), "600")
        self.lab.sh(PLANE, "rm -rf /var/lib/etcd/member/*; pkill -KILL -x etcd")
        self.restore("--from", f"server:{PLANE}")
        self.assert_restored([PLANE], [WORKER])

    def test_7_restore_onto_a_spare_needs_confirmation_without_a_bmc(self):
        self.kubectl("delete", "secret", "password")
        self.lab.ctl("off", PLANE)
        self.wait_for_probes(PLANE)
        arguments = ["--from", self.directory, "--identity", self.key]
        attempt = lambda *flags: self.lab.pooldeck("pool", "restore", "web", *arguments, *flags, code=None)
        self.assertIn("does not match", attempt("--confirm", "web"))
        self.assertIn(f"--confirm {PLANE}", attempt("--yes"))
        self.restore(*arguments, confirm=PLANE)
        self.assert_restored([SPARE], [WORKER])
        self.lab.ctl("on", PLANE)
        eventually("the old control plane is cleaned", lambda: PLANE not in self.lab.claims(), 300, interval=3)

    def test_8_destroy_leaves_no_backup_or_key(self):
        self.lab.pooldeck("pool", "destroy", "web", "--without-drain", "--confirm", "web", "--wait")
        for server in self.lab.servers():
            self.assertEqual(self.lab.leftovers(server), [])
            self.assertEqual(self.lab.sh(server, "ls -d /var/lib/pooldeck/back* 2>/dev/null || true"), "")
        self.assertEqual(self.lab.sh(SPARE, "ls /etc/secrets-key"), "")


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
