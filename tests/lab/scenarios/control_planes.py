#!/usr/bin/env python3
"""A virtual IP, and control planes that are added, lost, replaced and removed while a client writes."""

import os
import time
import unittest

from harness.lab import Scenario, eventually
from harness.writer import Writer

NET = os.environ.get("LAB_NET", "10.77.0")
VIP, WORKER = f"{NET}.211", "s15"


class ControlPlanes(Scenario):
    servers, named_servers = 0, ("s11", "s12", "s13", "s14", WORKER)

    def planes(self) -> list[str]:
        return sorted(it["name"] for it in self.lab.json("server", "list")["servers"] if it["role"] == "control-plane")

    def holders(self) -> list[str]:
        return [name for name in self.planes() if self.lab.sh(name, f"ip -o addr show to {VIP}")]

    def etcd_members(self) -> list[str]:
        plane = self.planes()[0]
        files = "/etc/kubernetes/pki/etcd"
        options = f"--cacert={files}/ca.crt --cert={files}/server.crt --key={files}/server.key"
        members = self.lab.kubectl(plane, *f"-n kube-system exec etcd-{plane} -- etcdctl {options} member list".split())
        return sorted(line.split(", ")[2] for line in members.splitlines() if line.endswith("false"))

    def assert_consistent(self, count: int):
        planes = self.planes()
        self.assertEqual(len(planes), count)
        self.assertEqual(self.etcd_members(), planes)
        self.assertEqual(self.lab.nodes(planes[0]), dict.fromkeys([*planes, WORKER], True))
        self.assertEqual(len(self.holders()), 1)
        for plane in planes:
            self.assertEqual(self.lab.sh(plane, "grep -c shutdown-sessions /etc/haproxy/pooldeck.cfg"), str(count))

    def test_1_create_without_a_stable_endpoint(self):
        self.lab.pooldeck("pool", "create", "web", "--control-plane-server", "s11", "--server", WORKER, "--yes", "--wait")

    def test_2_unusable_addresses_are_rejected(self):
        set_vip = lambda address, code: self.lab.pooldeck("pool", "set-endpoint", "web", "--vip", address, "--yes", "--wait", code=code)
        self.assertIn("in use by s12", set_vip(f"{NET}.22", None))
        self.assertIn("not a host address in the subnet", set_vip("192.0.2.1", None))
        # An address that only ARP reveals.
        self.lab.sh(WORKER, f"ip link add link host0 name other type macvlan mode bridge && ip netns add other && ip link set other netns other && ip -n other addr add {VIP}/24 dev other && ip -n other link set other up")
        self.assertIn("is in use by the host with MAC address", set_vip(VIP, None))
        self.lab.sh(WORKER, "ip netns delete other")
        self.assertIn("web.pooldeck.internal", self.lab.pooldeck("pool", "kubeconfig", "web"))

    def test_3_move_to_a_virtual_ip(self):
        self.lab.pooldeck("pool", "set-endpoint", "web", "--vip", VIP, "--yes", "--wait")
        self.assertIn(f"server: https://{VIP}:8443", self.lab.pooldeck("pool", "kubeconfig", "web"))
        self.assertIn(f"{VIP}:8443", self.lab.sh(WORKER, "grep server: /etc/kubernetes/kubelet.conf"))
        for namespace, name in [("kube-system", "kubeadm-config"), ("kube-system", "kube-proxy"), ("kube-public", "cluster-info")]:
            text = self.lab.kubectl("s11", "-n", namespace, "get", "configmap", name, "-o", "jsonpath={.data}")
            self.assertIn(f"{VIP}:8443", text, name)
            self.assertNotIn("pooldeck.internal:6443", text, name)
        self.assert_consistent(1)

    def test_4_grow_fail_replace_and_shrink(self):
        with Writer(self.lab, "web") as writer:
            self.lab.pooldeck("pool", "resize", "web", "--control-planes", 3, "--yes", "--wait")
            self.assert_consistent(3)
            print(f"1 to 3: longest gap {writer.longest_gap():.1f} s", flush=True)

            self.lab.pooldeck("pool", "set", "web", "--auto-heal", "auto", "--heal-after", "10s", "--yes")
            (holder,) = self.holders()
            failed_at = time.monotonic()
            self.lab.ctl("off", holder)
            eventually("a write is acknowledged", lambda: max(writer.acknowledged.copy().values()) > failed_at + 20, 60)
            failover = writer.longest_gap(failed_at)
            print(f"failover: {failover:.1f} s", flush=True)
            latest = lambda: self.lab.json("run", "list")["runs"][0]
            outcome = eventually("it is replaced", lambda: f"replace control plane {holder}" in latest()["title"] and latest()["outcome"], 600, 3)
            self.assertEqual(outcome, "succeeded")
            print(f"replaced after {time.monotonic() - failed_at:.0f} s: longest gap {writer.longest_gap(failed_at):.1f} s", flush=True)
            self.assertNotIn(holder, self.planes())
            self.assert_consistent(3)

            shrunk_at = time.monotonic()
            self.lab.pooldeck("pool", "resize", "web", "--control-planes", 1, "--confirm", "web", "--wait")
            self.assert_consistent(1)
            print(f"3 to 1: longest gap {writer.longest_gap(shrunk_at):.1f} s", flush=True)
        self.count("writes", len(writer.acknowledged))
        self.assertEqual(writer.lost(), [])
        self.assertLessEqual(failover, 10)
        type(self).failed_server = holder

    def test_5_failed_server_is_cleaned_when_it_returns(self):
        name = self.failed_server
        self.lab.ctl("on", name)
        eventually("it is quarantined", lambda: self.lab.json("server", "show", name)["availability"] == "quarantined", 240, 2)
        self.assert_consistent(1)

    def test_6_former_control_planes_are_clean(self):
        former = set(self.lab.servers()) - {*self.planes(), WORKER}
        self.assertEqual([it for name in former for it in self.lab.leftovers(name)], [])


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
