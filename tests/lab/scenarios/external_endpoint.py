#!/usr/bin/env python3
"""Five control planes behind a separate HAProxy server, two of which lose power while a client writes."""

import os
import time
import unittest

from harness.lab import Scenario, eventually
from harness.writer import Writer

NET = os.environ.get("LAB_NET", "10.77.0")
PLANES, WORKER, BALANCER = ("s11", "s12", "s13", "s14", "s15"), "s16", "s17"
ENDPOINT = f"{NET}.27:7443"
HAPROXY = """listen kube-apiserver
    bind :7443
    mode tcp
    timeout connect 1s
    timeout check 10s
    timeout client 1h
    timeout server 1h
    option redispatch 1
    option httpchk GET /readyz
    default-server check check-ssl verify none inter 2s fall 3 tcp-ut 10s
""" + "".join(f"    server {name} {NET}.{10 + int(name[1:])}:6443\n" for name in PLANES)


class ExternalEndpoint(Scenario):
    servers, named_servers = 0, (*PLANES, WORKER, BALANCER)

    def go(self, *args, code=0) -> str:
        return self.lab.pooldeck(*args, "--yes", "--confirm", "web", "--wait", code=code, timeout=1500)

    def await_voters(self, healthy: int):
        eventually(f"{healthy} voters are healthy", lambda: f"{healthy} of 5 voters healthy" in self.lab.pooldeck("pool", "show", "web"), 240, interval=2)

    def test_1_create(self):
        self.lab.ctl("install", BALANCER, "haproxy")
        self.lab.ctl("exec", BALANCER, "tee", "/etc/haproxy/haproxy.cfg", stdin=HAPROXY)
        self.lab.sh(BALANCER, "systemctl restart haproxy")
        planes = (word for name in PLANES for word in ("--control-plane-server", name))
        self.go("pool", "create", "web", *planes, "--server", WORKER, "--endpoint", ENDPOINT)
        self.assertIn(f"server: https://{ENDPOINT}", self.lab.pooldeck("pool", "kubeconfig", "web"))
        self.assertIn(ENDPOINT, self.lab.sh(WORKER, "grep server: /etc/kubernetes/kubelet.conf"))
        self.assertEqual(self.lab.nodes("s11"), dict.fromkeys([*PLANES, WORKER], True))
        self.await_voters(5)

    def test_2_two_control_planes_lose_power(self):
        with Writer(self.lab, "web") as writer:
            failed_at = time.monotonic()
            for name in PLANES[:2]:
                self.lab.ctl("off", name)
            eventually("a write is acknowledged", lambda: max(writer.acknowledged.copy().values()) > failed_at + 20)
            self.await_voters(3)
            self.assertIn("would lose quorum", self.go("pool", "reboot", "web", "--server", "s13", code=None))
            print(f"[longest gap {writer.longest_gap(failed_at):.1f} s]", end=" ", flush=True)
        self.count("writes", len(writer.acknowledged))
        self.assertEqual(writer.lost(), [])
        for name in PLANES[:2]:
            self.lab.ctl("on", name)
        self.await_voters(5)

    def test_3_destroy(self):
        eventually("it can be planned", lambda: self.lab.pooldeck("pool", "destroy", "web", "--plan-only"), interval=3)
        self.go("pool", "destroy", "web")
        self.assertEqual([it for name in (*PLANES, WORKER) for it in self.lab.leftovers(name)], [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
