#!/usr/bin/env python3
"""A VM worker with ufw: pod and NodePort traffic, a software RAID that loses a member, and an NFS volume."""

import unittest

import yaml

from harness.lab import eventually
from harness.vm import PLANE, VM, VmScenario

# One server is first the spare that auto-heal proposes, and then the NFS server.
SPARE = NAS = "s02"
CREATE_ARRAY = """
set -e
apt-get -qq update
DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends -o Dpkg::Options::=--no-triggers install mdadm
for index in 0 1; do truncate -s 32M /var/tmp/disk$index; losetup /dev/loop$index /var/tmp/disk$index; done
mdadm --create /dev/md0 --run --assume-clean --level 1 --raid-devices 2 /dev/loop0 /dev/loop1
"""
GANESHA = """NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }
NFSV4 { Graceless = true; Only_Numeric_Owners = true; }
EXPORT { Export_Id = 1; Path = /srv; Pseudo = /data; Access_Type = RW; Squash = no_root_squash; SecType = sys; FSAL { Name = VFS; } }
"""


class VmStorage(VmScenario):
    servers = 2

    def alert(self) -> str:
        alerts = self.lab.json("alert", "list", code=None)["alerts"]
        return "".join(it["message"] for it in alerts if it["id"] == f"{VM}/hardware")

    def test_1_join_with_ufw_and_a_healthy_array(self):
        self.lab.offer_packages(VM, "mdadm")
        self.lab.sh(VM, f"modprobe -a loop raid1; {CREATE_ARRAY}")
        self.lab.sh(VM, "ufw allow 22/tcp && ufw --force enable")
        self.create()
        self.assertIn("deny (incoming)", self.lab.sh(VM, "ufw status verbose"))
        self.assertEqual(self.alert(), "")

    def test_2_traffic(self):
        self.assert_traffic()

    def test_3_failed_member_raises_an_alert_and_a_proposal(self):
        self.lab.sh(VM, "mdadm /dev/md0 --fail /dev/loop1")
        self.assertIn("md0", eventually("the alert fires", self.alert, 400, 5))
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", "10s", "--yes")
        eventually("auto-heal proposes", lambda: f"replace it with {SPARE}" in self.lab.pooldeck("pool", "show", "web", code=None), 180, 5)
        self.assertEqual(self.lab.members("web"), {PLANE, VM})
        self.lab.pooldeck("pool", "set", "web", "--auto-heal", "off", "--yes")

    def test_4_rebuilt_array_clears_the_alert(self):
        self.lab.sh(VM, "mdadm /dev/md0 --remove /dev/loop1 --add /dev/loop1")

        def is_cleared() -> bool:
            # The previous test has covered the periodic probe, which takes up to five minutes.
            self.lab.pooldeck("server", "check", VM, code=None)
            return not self.alert()

        eventually("the alert clears", is_cleared, 400, 5)

    def test_5_nfs_volume(self):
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
