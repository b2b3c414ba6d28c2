#!/usr/bin/env python3
"""Runs survive captain crashes, power loss, network outages and stale captains.

POOLDECK_LAB=all injects faults at every phase of every request. Otherwise the commit hash selects a few
points, so a failure reproduces and successive commits cover them all.
"""

import json
import os
import signal
import time
import unittest
from collections import deque
from contextlib import suppress
from itertools import cycle
from pathlib import Path

from harness.injection import (
    CONTROL_PLANE,
    CREATE,
    DESTROY,
    EXHAUSTIVE,
    GROW,
    INVERSE,
    SEED,
    SERVERS,
    SHRINK,
    FaultScenario,
    exhaustive_only,
    sample,
)
from harness.lab import IMAGES, eventually
from harness.observe import Run, bytes_read, descendants, processes, steps_on_hosts
from harness.sessions import SshSessions

# Faults per request when not exhaustive. Each costs about ten seconds.
KILLS, OUTAGES = 3, 2
# One outage often hides the next injection point, so the request is repeated. Give up after this many repeats
# without progress.
TRIES = 4
# Slowly terminating pods on each worker, which make a drain last.
SLOW_PODS = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: slow}
spec:
  replicas: 2
  selector: {matchLabels: {app: slow}}
  template:
    metadata: {labels: {app: slow}}
    spec:
      terminationGracePeriodSeconds: 5
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: slow}}}
      containers: [{name: slow, image: "IMAGES/busybox:1", command: [sleep, "1000000"]}]
""".replace("IMAGES", IMAGES)
# A step command is detected as a burst larger than any probe, within 25 samples (250 ms). Probes are seconds
# apart.
COMMAND_BYTES, BURST_SAMPLES = 20_000, 25
# The steps that are scripts. The others run in the captain, through an API session on the control plane.
SCRIPTS = json.loads((Path(__file__).parent / "../../scripts/real/registry.json").read_text())


def kill_points(run: Run) -> list:
    return sample([(phase, what) for phase in run.phase_order() for what in ("running", "committed")], KILLS)


class Crash(FaultScenario):
    counters = dict.fromkeys(("kills", "power", "disconnects", "fenced", "hangups"), 0)
    resumed = 0

    def start_captain(self):
        self.spawn("captain")

    def kill_in(self, run: Run, after_kill=None):
        self.kill_at(run, kill_points(run), after_kill or self.start_captain)

    def power_cycle(self, server: str):
        self.lab.ctl("off", server)
        self.count("power")
        self.lab.ctl("on", server)

    def disconnect(self, server: str, seconds=12):
        """Disconnects the server for longer than the probe timeout."""
        self.lab.ctl("disconnect", server)
        self.count("disconnects")
        time.sleep(seconds)
        self.lab.ctl("reconnect", server)

    def long_disconnect(self, server: str):
        """Outlasts the SSH keepalive timeout, so that all connections drop."""
        self.disconnect(server, 75)

    def run_with_outages(self, args, *kinds):
        """Runs a request with an outage per phase and server, cycling through `kinds`."""
        run = self.start_run(*args)
        involves = lambda phase, server: any(
            run.phases[item["id"]] == phase and server in (item["target"], CONTROL_PLANE) for item in run.steps
        )
        chosen = sample(
            [(phase, server) for phase in run.phase_order() for server in SERVERS if involves(phase, server)], OUTAGES
        )
        outages = dict(zip(chosen, cycle(kinds)))
        tries = TRIES
        while missed := self.outages_at(run, outages):
            tries = TRIES if len(missed) < len(outages) else tries - 1
            self.assertTrue(tries, f"missed injection points: {missed}")
            outages = {point: outages[point] for point in missed}
            self.lab.pooldeck(*INVERSE[args], "--yes", "--wait")
            run = self.start_run(*args)

    def slow_pods(self):
        self.lab.kubectl("s01", "apply", "-f", "-", stdin=SLOW_PODS)
        self.lab.kubectl("s01", "rollout", "status", "deployment/slow", "--timeout=300s")

    def test_01_create_survives_controller_kills(self):
        print(f"  seed {SEED}" if not EXHAUSTIVE else "  exhaustive", flush=True)
        run = self.start_run(*CREATE, by=lambda *args: self.spawn(*args[:-1], "--wait"))
        # The waiting CLI restarts the controller.
        self.kill_in(run, lambda: None)
        self.assertEqual(self.children[-1].wait(60), 0, "the waiting CLI reports success")
        self.assert_pool_members(*SERVERS)

    def test_02_shrink_survives_controller_kills(self):
        self.slow_pods()
        self.kill_in(self.start_run(*SHRINK))
        self.assert_pool_members("s01", "s02")
        self.lab.kubectl("s01", "rollout", "status", "deployment/slow", "--timeout=300s")

    def test_03_grow_survives_controller_kills(self):
        self.kill_in(self.start_run(*GROW))
        self.assert_pool_members(*SERVERS)

    @exhaustive_only
    def test_04_shrink_fences_stale_controllers(self):
        self.slow_pods()
        self.check_fencing(SHRINK)
        self.assert_pool_members("s01", "s02")
        self.lab.pooldeck(*GROW, "--yes", "--wait")

    def test_05_shrink_survives_power_loss(self):
        self.restart_captain()
        self.slow_pods()
        self.run_with_outages(SHRINK, self.power_cycle, *([] if EXHAUSTIVE else [self.disconnect]))
        self.assert_pool_members("s01", "s02")

    def test_06_grow_fences_stale_controllers(self):
        self.check_fencing(GROW)
        self.assert_pool_members(*SERVERS)

    def check_fencing(self, args):
        """Suspends a controller in one phase of the request. If that misses, retries in all phases."""
        if not any(self.run_with_stale_captains(1, args)):
            self.lab.pooldeck(*INVERSE[args], "--yes", "--wait")
            self.assertTrue(any(self.run_with_stale_captains(99, args)), "no host fenced a command")

    def run_with_stale_captains(self, phases: int, args) -> list[bool]:
        """Suspends controllers with a command in flight and resumes them after the run. Returns whether each was fenced
        by its host.
        """
        slow = ("s01", "s03") if EXHAUSTIVE else ("s03",)
        for server in slow:
            self.lab.ctl("slow", server, 500)
        self.restart_captain()
        for server in slow:
            # The first connection is the slowest, and confirmation needs a recent probe.
            eventually(f"{server} is probed", lambda: "probed" in self.lab.pooldeck("server", "check", server), 120)
        run, suspended = self.start_run(*args), []
        on_slow_host = lambda phase: any(
            run.phases[step["id"]] == phase and self.host(run, step["id"]) in slow for step in run.steps
        )
        remaining = sample([phase for phase in run.phase_order() if on_slow_host(phase)], phases)
        missed: set[int] = set()
        while remaining and not run.ended():
            first = eventually(
                "a new controller is running", lambda: self.captain_pid(*(item[0] for item in suspended)), 60
            )
            suspend_in_flight = eventually(
                "a command is in flight",
                lambda: self.suspend_in_flight(run, first, remaining, slow, missed) or run.ended(),
                300,
                interval=0.01,
            )
            if suspend_in_flight is True:
                break
            step, pids = suspend_in_flight
            print(f"  suspended with a command in flight: {run.describe([step])}", flush=True)
            remaining = [phase for phase in remaining if phase != run.phases[step]]
            suspended.append((first, step, pids))
            self.start_captain()
        for server in slow:
            self.lab.ctl("slow", server, 0)
        eventually("the run ends", run.ended, 900)
        print(f"  phases missed or already satisfied: {', '.join(remaining) or 'none'}", flush=True)
        applied = self.assert_run_succeeded(run)
        fenced = [self.resume_stale_captain(run, *item) for item in suspended]
        self.assert_no_violations(
            [item for item in zip(self.host_records(run)[1], applied) if item[0] != item[1]],
            "a stale command was applied",
        )
        return fenced

    def host(self, run: Run, step: int) -> str:
        """Returns the server on which the step's script or API session runs."""
        runs_on = SCRIPTS.get(run.steps[step]["action"], {}).get("runs_on")
        return run.steps[step]["target"] if runs_on == "target" else CONTROL_PLANE

    def suspend_in_flight(
        self, run: Run, captain_pid: int, phases: list[str], slow, missed: set[int]
    ) -> tuple[int, list[int]]:
        """Suspends the controller and its connections while a command is in flight. Returns the step and the PIDs, or ()
        on a miss.
        """
        steps = {
            step for step in run.running_steps() - missed if run.phases[step] in phases and self.host(run, step) in slow
        }
        if not steps:
            return ()
        step = min(steps)
        host = self.host(run, step)
        address = f".{10 + int(host[1:])}"
        known = processes()
        relay = next(
            (
                pid
                for pid in descendants(captain_pid)
                if any(arg.endswith("/delay.py") for arg in known.get(pid, [])) and known[pid][2].endswith(address)
            ),
            0,
        )
        if not relay:
            return ()
        sent = deque(maxlen=BURST_SAMPLES)
        burst_sent = lambda: sent.append(bytes_read(relay)) or sent[-1] - sent[0] > COMMAND_BYTES
        try:
            eventually(
                "the command is sent", lambda: burst_sent() or step not in run.running_steps(), 10, interval=0.01
            )
        except (AssertionError, OSError):
            missed.add(step)
            return ()
        # Stop the relay first: listing processes can take as long as its 500 ms delay.
        os.kill(relay, signal.SIGSTOP)
        pids = [relay, captain_pid, *descendants(captain_pid)]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        unit = f"/run/pooldeck/pooldeck-*-{run.number}-{step}-*-apply"
        has_arrived = step in steps_on_hosts(run.number) or self.lab.sh(host, f"ls -d {unit} 2>/dev/null || true")
        if step in run.running_steps() and not has_arrived:
            return step, pids
        missed.add(step)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
        return ()

    def resume_stale_captain(self, run: Run, captain_pid: int, step: int, pids: list[int]) -> bool:
        """Checks that the host and the store fence a resumed controller. Returns False if its command was never sent."""
        for pid in pids:
            if pid != captain_pid:
                os.kill(pid, signal.SIGCONT)
        host = self.host(run, step)
        results = f"cd /run/pooldeck && grep -l '^79 ' pooldeck-*-{run.number}-{step}-*-apply/result || true"
        unit = ""
        # A refused API session leaves no result. The caller checks that the host has logged no further apply.
        with suppress(AssertionError):
            unit = eventually("the stale command is fenced", lambda: self.lab.sh(host, results), 20).split("/")[0]
            self.assertIn("a newer captain", self.lab.sh(host, f"cat /run/pooldeck/{unit}/output"))
        os.kill(captain_pid, signal.SIGCONT)
        eventually("the stale controller exits", lambda: not processes().get(captain_pid, [""])[0], 60)
        type(self).resumed += 1
        errors = ("error: lost the lease", "ERROR exiting: the captain lost its lease")
        output = [line for line in self.log.read_text().splitlines() if any(error in line for error in errors)]
        self.assertGreaterEqual(len(output), self.resumed, "the store fences every stale controller")
        self.count("fenced", int(bool(unit)))
        print(
            f"  {run.describe([step])}: {'fenced by the host and ' if unit else ''}fenced by the store: {output[-1]}",
            flush=True,
        )
        return bool(unit)

    @exhaustive_only
    def test_07_shrink_survives_network_outages(self):
        self.restart_captain()
        self.run_with_outages(SHRINK, self.disconnect)
        self.assert_pool_members("s01", "s02")

    @exhaustive_only
    def test_08_grow_survives_power_loss(self):
        self.run_with_outages(GROW, self.power_cycle)
        self.assert_pool_members(*SERVERS)

    @exhaustive_only
    def test_09_grow_survives_network_outages(self):
        self.lab.pooldeck(*SHRINK, "--yes", "--wait")
        self.run_with_outages(GROW, self.disconnect, self.disconnect, self.disconnect, self.long_disconnect)
        self.assert_pool_members(*SERVERS)

    def test_10_destroy_survives_hangup_and_controller_kills(self):
        sessions = SshSessions(self.lab)
        self.addCleanup(sessions.close)
        # Stop the controller, so that the operator's session starts a new one.
        run = self.start_run(*DESTROY, by=lambda *args: (self.stop_captain(), sessions.log_in("first", *args)))
        eventually("the dashboard opens", lambda: sessions.shows("first", "web") and sessions.dashboards(), 60)
        captain_pid = self.captain_pid()
        sessions.hang_up()
        eventually("the dashboard exits with its session", lambda: not sessions.dashboards(), 20)
        self.assertFalse(run.ended())
        self.assertEqual(self.captain_pid(), captain_pid, "the controller outlives the session")
        self.count("hangups")
        sessions.log_in("second")
        eventually("the second dashboard opens", lambda: sessions.shows("second", "web"), 60)
        sessions.press("second", "3")
        eventually("the dashboard shows the run", lambda: sessions.shows("second", "Destroy web"), 60)
        # Skip the phases that have already started.
        started = set(run.steps_with("started"))
        ahead = {phase for step, phase in enumerate(run.phases) if step not in started}
        self.kill_at(run, [point for point in kill_points(run) if point[0] in ahead], self.start_captain)
        eventually("the dashboard shows success", lambda: sessions.shows("second", "Succeeded"), 60)
        self.assert_pool_members()

    @exhaustive_only
    def test_11_create_survives_power_loss(self):
        self.restart_captain()
        self.run_with_outages(CREATE, self.power_cycle)
        self.assert_pool_members(*SERVERS)

    @exhaustive_only
    def test_12_destroy_survives_power_loss(self):
        self.run_with_outages(DESTROY, self.power_cycle)
        self.assert_pool_members()

    @exhaustive_only
    def test_13_create_survives_network_outages(self):
        self.run_with_outages(CREATE, self.disconnect)
        self.assert_pool_members(*SERVERS)

    @exhaustive_only
    def test_14_destroy_survives_network_outages(self):
        self.run_with_outages(DESTROY, self.disconnect)
        self.assert_pool_members()

    @exhaustive_only
    def test_15_create_fences_stale_controllers(self):
        self.check_fencing(CREATE)
        self.assert_pool_members(*SERVERS)

    @exhaustive_only
    def test_16_destroy_fences_stale_controllers(self):
        self.check_fencing(DESTROY)
        self.assert_pool_members()


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
