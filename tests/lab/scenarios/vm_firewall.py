#!/usr/bin/env python3
"""A VM worker with ufw: pod and NodePort traffic, and an NFS volume with the client that pooldeck installs."""

import unittest

import yaml

from harness.lab import eventually
from harness.vm import PLANE, VM, VmScenario

NAS = "s02"
GANESHA = """NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }
NFSV4 { Graceless = true; Only_Numeric_Owners = true; }
EXPORT { Export_Id = 1; Path = /srv; Pseudo = /data; Access_Type = RW; Squash = no_root_squash; SecType = sys; FSAL { Name = VFS; } }
"""


class VmFirewall(VmScenario):
    servers = 2

    def test_1_join_with_ufw(self):
        self.lab.sh(VM, "ufw allow 22/tcp && ufw --force enable")
        self.create()
        self.assertIn("deny (incoming)", self.lab.sh(VM, "ufw status verbose"))

    def test_2_traffic(self):
        self.assert_traffic()

    def test_3_nfs_volume(self):
        self.lab.ctl("install", NAS, "nfs-ganesha", "nfs-ganesha-vfs")
        self.lab.sh(NAS, "systemctl stop nfs-ganesha; mount -t tmpfs data /srv; mkdir -p /run/ganesha")
        self.lab.ctl("exec", NAS, "tee", "/etc/ganesha/ganesha.conf", stdin=GANESHA)
        # As a unit, it would be subject to nspawn's system call filter, which denies open_by_handle_at.
        self.lab.sh(NAS, "ganesha.nfsd -L /var/log/ganesha.log </dev/null >/dev/null 2>&1")
        eventually("the NFS server listens", lambda: self.lab.sh(NAS, "ss -Hltn sport 2049"))

        for server in (PLANE, VM):
            self.lab.offer_packages(server, "nfs-common")
        self.lab.sh(VM, "! command -v mount.nfs")
        # The CSI driver's images cannot be built here, so this copy keeps only what the add-on installs on nodes.
        nodes = yaml.safe_load(self.lab.pooldeck("addon", "show", "nfs", "--definition"))["nodes"]
        template = "{apiVersion: v1, kind: ConfigMap, metadata: {name: nfs-client, namespace: default}}"
        file = self.lab.work / "nfs-client.yaml"
        file.write_text(yaml.safe_dump({"name": "nfs-client", "version": "1", "description": "NFS client", "nodes": nodes, "template": template}))
        self.lab.pooldeck("addon", "add", file)
        self.go("addon", "enable", "web", "nfs-client")

        address = self.lab.sh(NAS, "hostname -I").split()[0]
        self.start_pod("writer", VM, "echo written >/data/file", volume={"nfs": {"server": address, "path": "/data"}})
        self.assertEqual(self.await_exit("writer"), "Completed")
        self.assertEqual(self.lab.sh(NAS, "cat /srv/file"), "written")


if __name__ == "__main__":
    unittest.main(verbosity=2)
