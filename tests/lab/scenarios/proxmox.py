#!/usr/bin/env python3
"""VMs from a stand-in for the Proxmox VE API. Only the last tests have a cluster."""

import json
import os
import signal
import unittest

from harness.lab import IMAGES, Scenario, eventually
from harness.proxmox import POOL, TOKEN_ID, Proxmox

NET = IMAGES.rpartition(".")[0]


class Vms(Scenario):
    servers = 1

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.pve = Proxmox(cls.lab)
        cls.addClassCleanup(cls.pve.close)
        # VMs inherit only from `all`.
        hosts = cls.lab.inventory / "hosts.yaml"
        text = hosts.read_text()
        sources = text[text.index("        pooldeck_kubernetes:") : text.index("      hosts:")]
        (cls.lab.inventory / "group_vars/all").mkdir(parents=True)
        (cls.lab.inventory / "group_vars/all/sources.yaml").write_text(sources)

    def configure(self, **changes):
        settings = {
            "url": self.pve.url,
            "ca_file": str(self.pve.ca_file),
            "token_id": TOKEN_ID,
            "token_file": str(self.pve.token_file),
            "template": "debian-12",
            "nodes": ["pve1", "pve2"],
            "storage": "ceph",
            "resource_pool": POOL,
            "cores": 2,
            "memory": "4GiB",
            "user": "cloud",
            "ssh_public_keys": [str(self.lab.dir / "key.pub")],
            **changes,
        }
        (self.lab.inventory / "group_vars/all/proxmox.yaml").write_text(json.dumps({"pooldeck_proxmox": settings}))
        self.lab.pooldeck("inventory", "check")

    def vms(self):
        return {vm["name"]: vm for vm in self.lab.json("vm", "list")["vms"]}

    def await_spare(self, name):
        eventually(f"{name} is a spare", lambda: self.lab.json("server", "show", name)["availability"] == "spare", 90)

    def delete(self, name, *flags, code=0):
        return self.lab.pooldeck("vm", "delete", name, "--confirm", name, *flags, code=code)

    def test_1_token_and_certificate_are_verified(self):
        (self.lab.dir / "wrong").write_text("wrong")
        for changes, reason in (({"ca_file": None}, "certificate"), ({"token_file": str(self.lab.dir / "wrong")}, "401")):
            self.configure(**changes)
            eventually(reason, lambda: reason in self.lab.pooldeck("vm", "list", code=1), 30)
        self.configure()
        listing = eventually("the list works", lambda: self.lab.json("vm", "list"), 30)
        self.assertEqual([it["name"] for it in listing["nodes"] + listing["templates"]], ["pve1", "pve2", "debian-12"])

    def test_2_created_vm_becomes_a_spare(self):
        vm = self.lab.json("vm", "create", "--disk", "50GiB", "--yes")["vm"]
        self.assertEqual([vm[key] for key in ("name", "vmid", "node", "phase")], ["vm-01", 101, "pve2", "ready"])
        config = self.pve.guests[101].config
        self.assertEqual((config["cores"], config["memory"], config["ipconfig0"]), ("2", "4096", "ip=dhcp"))
        self.assertIn("size=50G", config["scsi0"])
        self.assertNotIn(vm["address"], (self.lab.dir / "known_hosts").read_text())
        self.await_spare("vm-01")

    def test_3_changed_host_key_is_refused_even_if_known_hosts_has_it(self):
        server, before = self.pve.guests[101].server, self.vms()["vm-01"]
        self.lab.sh(server, "rm /etc/ssh/ssh_host_* && ssh-keygen -A && systemctl restart ssh")
        key = self.lab.sh(server, "cat /etc/ssh/ssh_host_ed25519_key.pub")
        with open(self.lab.dir / "known_hosts", "a", encoding="utf-8") as known_hosts:
            print(before["address"], key, file=known_hosts)
        self.stop_captain()
        eventually("the key is refused", lambda: self.lab.json("server", "show", "vm-01")["state"] == "key changed", 60)
        self.lab.pooldeck("server", "trust", "vm-01", "--yes")
        self.assertIn(self.vms()["vm-01"]["host_key"], key)
        self.await_spare("vm-01")

    def test_4_captain_is_killed_during_a_clone(self):
        self.configure(addresses=f"{NET}.31-{NET}.39/24", gateway=f"{NET}.1")
        eventually("the range applies", lambda: self.lab.json("vm", "create", "--plan-only")["plan"]["static_address"], 30)
        self.pve.may_finish_clones.clear()
        self.lab.pooldeck("vm", "create", "--yes", "--no-wait")
        eventually("the clone starts", lambda: 102 in self.pve.guests, 30)
        os.kill(self.captain_pid(), signal.SIGKILL)
        eventually("a new captain waits for the clone", lambda: self.vms()["vm-02"]["error"], 90)
        self.pve.may_finish_clones.set()
        self.await_spare("vm-02")
        self.assertEqual((self.vms()["vm-02"]["address"], self.pve.clones), (f"{NET}.31", 2))

    def test_5_only_marked_vms_are_deleted(self):
        config = self.pve.guests[101].config
        notes, config["description"] = config["description"], "Someone else's VM"
        self.assertIn("marker", self.delete("vm-01", code=1))
        self.assertTrue(self.pve.guests[101].running)
        config["description"] = notes
        self.delete("vm-01")
        self.delete("s01", code=1)
        self.assertEqual((set(self.pve.guests), set(self.vms())), ({100, 102, 9000}, {"vm-02"}))

    def test_6_autoscale_adds_a_new_vm_to_a_pool(self):
        self.configure(max_automatic_vms=1)
        self.lab.pooldeck("fleet", "set", "--reserve-spares", 0)
        self.lab.pooldeck("pool", "create", "web", "--control-plane-server", "vm-02", "--server", "s01", "--yes", "--wait")
        self.assertIn("server:", self.lab.pooldeck("pool", "kubeconfig", "web"))
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "auto", "--min-cores", 4, "--yes")
        eventually("the new VM joins", lambda: self.lab.nodes("s21").get("vm-01"), 300, 3)
        self.assertTrue(self.vms()["vm-01"]["automatic"])
        self.assertIn("cannot delete", self.delete("vm-01", code=1))

    def test_7_vms_are_deleted_after_their_pool(self):
        self.lab.pooldeck("pool", "set", "web", "--autoscale", "off")
        eventually("the run ends", lambda: all(it["outcome"] for it in self.lab.json("run", "list")["runs"]), 180, 2)
        self.lab.pooldeck("pool", "destroy", "web", "--confirm", "web", "--wait")
        for name in self.vms():
            self.delete(name)
        self.assertEqual((set(self.pve.guests), self.lab.servers()), ({100, 9000}, ["s01"]))

    def test_8_token_is_not_stored_or_logged(self):
        for file in self.lab.state.iterdir():
            self.assertFalse(file.is_file() and self.pve.token.encode() in file.read_bytes(), file)


if __name__ == "__main__":
    unittest.main(verbosity=2)
