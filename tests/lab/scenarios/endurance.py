#!/usr/bin/env python3
"""An hour of random faults with automation on loses no write, and the captain's memory and open files level off.

POOLDECK_LAB_MINUTES sets another duration, and POOLDECK_LAB_SEED other faults.
"""

import os
import pathlib
import random
import re
import statistics
import threading
import time
import unittest

from harness.injection import SEED
from harness.lab import Scenario, eventually
from harness.writer import Writer

VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.222"
MINUTES = int(os.environ.get("POOLDECK_LAB_MINUTES", 60))
CONTROL_PLANES, WORKER, SPARE = ("s11", "s12", "s13"), "s14", "s15"
# Each `lab` command, and the one that ends its fault. Auto-heal must end those that have none.
FAULTS = [
    (("off",), ("on",)),
    (("disconnect",), ("reconnect",)),
    (("freeze",), ("thaw",)),
    (("reboot",), None),
    (("exec", "systemctl", "stop", "kubelet"), None),
    (("exec", "systemctl", "stop", "containerd"), None),
    (("exec", "sh", "-c", "pkill -KILL -x 'etcd|kube-apiserver|kube-proxy|sshd' || true"), None),
]


class Endurance(Scenario):
    servers, named_servers = 0, (*CONTROL_PLANES, WORKER, SPARE)

    def states(self) -> dict[str, str]:
        return {it["name"]: it["availability"] for it in self.lab.json("server", "list")["servers"]}

    def is_on(self, server: str) -> bool:
        return any(line.split()[::2] == [server, "on"] for line in self.lab.ctl("list").splitlines())

    def is_settled(self) -> bool:
        """Does an operator's only task, which is to return replaced servers, and checks the whole fleet."""
        if any(not run["outcome"] for run in self.lab.json("run", "list")["runs"]):
            return False
        for server, state in self.states().items():
            if not self.is_on(server):
                self.lab.ctl("on", server)
            elif state == "quarantined":
                self.lab.pooldeck("server", "return", server)
        is_ready = self.lab.json("pool", "show", "web")["state"] == "ready"
        return is_ready and sorted(self.states().values()) == ["ok"] * 4 + ["spare"]

    def inject(self, choose: random.Random):
        server, (fault, remedy) = choose.choice(sorted(self.lab.members("web"))), choose.choice(FAULTS)
        # The longest time exceeds the Node's grace period and --heal-after, so auto-heal acts.
        seconds = choose.choice([10, 40, 150]) if remedy else 60
        print(f"\n{time.strftime('%T')} {' '.join(fault)} on {server}, {seconds} s", end=" ", flush=True)
        self.lab.ctl(fault[0], server, *fault[1:])
        time.sleep(seconds)
        # Auto-heal may have powered it off in the meantime.
        if remedy and self.is_on(server):
            self.lab.ctl(remedy[0], server)
        eventually("the fleet has settled", self.is_settled, 900, interval=5)
        self.count("faults")

    def sample(self, pid: int, samples: list[tuple[int, int]], stop: threading.Event):
        """Appends the captain's RSS in KiB and its number of open files, every ten seconds."""
        process = pathlib.Path(f"/proc/{pid}")
        while not stop.wait(10):
            resident = re.search(r"VmRSS:\s+(\d+)", (process / "status").read_text())
            samples.append((int(resident[1]), len(os.listdir(process / "fd"))))

    def test_1_create(self):
        self.lab.ctl("bmc")
        self.create("--control-planes", 3, "--control-plane-server", *CONTROL_PLANES, "--vip", VIP, "--server", WORKER)
        self.lab.pooldeck("fleet", "set", "--max-repairs-per-hour", 60)
        automation = ("--auto-heal", "auto", "--heal-after", "20s", "--autoscale", "auto", "--min-cores", 2, "--max-cores", 4)
        self.lab.pooldeck("pool", "set", "web", *automation, "--yes")
        eventually("the fleet has settled", self.is_settled, 300, interval=5)

    def test_2_random_faults(self):
        captain, samples, stop, choose = self.captain_pid(), [], threading.Event(), random.Random(SEED)
        self.addCleanup(stop.set)
        threading.Thread(target=self.sample, args=(captain, samples, stop)).start()
        deadline = time.monotonic() + MINUTES * 60
        with Writer(self.lab, "web") as writer:
            while time.monotonic() < deadline:
                self.inject(choose)
        self.assertEqual(writer.lost(), [])
        self.assertEqual(self.captain_pid(), captain)
        self.count("acknowledged_writes", len(writer.acknowledged))
        self.count("longest_write_gap_ms", round(writer.longest_gap() * 1000))
        self.count("automatic_runs", len(self.lab.json("run", "list")["runs"]) - 1)

        third = len(samples) // 3
        for name, values in zip(("rss_kib", "open_files"), zip(*samples)):
            middle, last = statistics.median_low(values[third:-third]), statistics.median_low(values[-third:])
            self.count(f"middle_third_{name}", middle)
            self.count(f"last_third_{name}", last)
            self.assertLessEqual(last, middle * 1.15, name)


if __name__ == "__main__":
    unittest.main(verbosity=2)
