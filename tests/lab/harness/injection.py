"""Injects faults at chosen points of a run and checks that no work is lost or repeated."""

import os
import signal
import sqlite3
import subprocess
import time
from contextlib import suppress

from .lab import LAB_SOURCE, CheckFailed, Scenario, eventually
from .lab import run as command
from .observe import OverlapDetector, Run, is_step, run_of, running_steps, server_root, step_of, steps_on_hosts

SERVERS = ("s01", "s02", "s03")
# The planner picks the first of the smallest eligible servers.
CONTROL_PLANE = "s01"
# Steps that take several seconds.
SLOW_STEPS = {"prepare", "init", "join", "drain", "reset"}
# Steps that only wait. They can become satisfied while no controller runs, without being applied.
WAIT_STEPS = {"verify-pool"}
EXHAUSTIVE = os.environ.get("POOLDECK_LAB") == "all"
# Requests for one pool on three servers.
CREATE = ("pool", "create", "web", "--server", "s02", "--server", "s03")
GROW = ("pool", "resize", "web", "--add", "s03")
SHRINK = ("pool", "resize", "web", "--remove", "s03", "--confirm", "web")
DESTROY = ("pool", "destroy", "web", "--confirm", "web")
INVERSE = {CREATE: DESTROY, DESTROY: CREATE, GROW: SHRINK, SHRINK: GROW}


def read_seed() -> int:
    """Returns POOLDECK_LAB_SEED, or a number derived from the commit so that failures reproduce."""
    if given := os.environ.get("POOLDECK_LAB_SEED"):
        return int(given)
    with suppress(CheckFailed, OSError):
        return int(command("git", "-C", LAB_SOURCE, "rev-parse", "HEAD")[0][:8], 16)
    return 0


SEED = read_seed()


def sample(points: list, count: int) -> list:
    """Returns `count` evenly spaced injection points chosen by the seed, or all in exhaustive mode."""
    if EXHAUSTIVE or len(points) <= count:
        return points
    stride = len(points) // count
    return [points[(SEED + stride * number) % len(points)] for number in range(count)]


def exhaustive_only(test):
    """Decorator for tests that run only with POOLDECK_LAB=all."""
    return test if EXHAUSTIVE else None


class FaultScenario(Scenario):
    """A scenario that injects faults into the runs of one pool."""

    servers = len(SERVERS)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.children: list[subprocess.Popen] = []
        cls.addClassCleanup(cls.kill_children)
        # Requests that name a server fail until it has been probed.
        known = lambda: {item["availability"] for item in cls.lab.json("server", "list")["servers"]} == {"spare"}
        eventually("every server is spare", known, 300)

    @classmethod
    def kill_children(cls):
        for child in cls.children:
            if child.poll() is None:
                child.kill()
            child.wait()

    def setUp(self):
        self.store = self.lab.state / "pooldeck.db"
        self.log = self.lab.state / "captain.log"
        self.detector = OverlapDetector()
        self.detector.start()

    def tearDown(self):
        self.detector.stopped.set()
        self.detector.join()

    def assert_no_violations(self, found, label: str):
        self.count("violations", len(found))
        self.assertFalse(found, label)

    def spawn(self, *args, **env) -> subprocess.Popen:
        """Starts pooldeck in the background, appending its output to the controller log."""
        with self.log.open("a") as output:
            child = subprocess.Popen(
                [str(arg) for arg in self.lab.command(*args)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**os.environ, **self.lab.env, **env},
            )
        self.children.append(child)
        return child

    def restart_captain(self, **env) -> subprocess.Popen:
        """Replaces the controller with one that does not exit when idle."""
        self.stop_captain()
        started = self.spawn("captain", **env)
        eventually("a controller is running", self.captain_pid, 60)
        return started

    def await_run(self, number: int, phases: list[str]) -> Run:
        """Waits until the run appears in the store."""

        def accepted():
            with suppress(IndexError, sqlite3.OperationalError):
                return Run(self.store, number, phases)

        return eventually(f"run {number} exists", accepted, 120, interval=0.01)

    def start_run(self, *args, by=None) -> Run:
        """Submits a request and returns as soon as its run exists. `by` overrides how it is submitted."""
        phases = [step["phase"] for step in self.lab.json(*args, "--plan-only")["steps"]]
        number = 1 + max((run["id"] for run in self.lab.json("--read-only", "run", "list")["runs"]), default=0)
        (by or self.spawn)(*args, "--yes", "--no-wait")
        return self.await_run(number, phases)

    def disk(self, server: str):
        return self.lab.dir / "servers" / server / "var-lib"

    def host_records(self, run: Run) -> tuple[set[int], list[int]]:
        """Returns the steps with a successful result file on a host, and each step's apply count.

        A step that runs in the captain has no result file, but its applies are counted too.
        """
        lines, results = [], set()
        for server in SERVERS:
            root = server_root(self.disk(server))
            for result in root.glob("run/pooldeck/pooldeck-*-apply/result") if root else ():
                with suppress(OSError):
                    if (
                        is_step(result.parent.name)
                        and run_of(result.parent.name) == run.number
                        and result.read_text().startswith("0 ")
                    ):
                        results.add(step_of(result.parent.name))
            applied_log = self.disk(server) / "pooldeck/applied"
            lines += (
                [line.rpartition(" ")[0] for line in applied_log.read_text().splitlines()]
                if applied_log.exists()
                else []
            )
        return results, [lines.count(f"{run.number} {step} apply") for step in range(len(run.steps))]

    def inject(self, run: Run, points, is_due, fault, meanwhile=lambda: None, timeout=1800) -> int:
        """Injects a fault once at each point and returns the number of faults.

        `is_due(point, running, new_events)` tells whether a point has been reached. `fault(run, now)` calls `now()`
        for the points that are due and returns those it hit. Points that were reached but not hit are left in
        `self.missed`.
        """
        remaining, since, injected, deadline = list(points), 0, 0, time.monotonic() + timeout

        def now() -> list:
            events = run.events()
            # After a fault, wait for the run to make progress.
            return (
                [point for point in remaining if is_due(point, running_steps(events), events[since:])]
                if len(events) > since
                else []
            )

        while remaining and time.monotonic() < deadline:
            finished = run.ended()
            if now() and (hit := fault(run, now)):
                remaining = [point for point in remaining if point not in hit]
                injected, since = injected + 1, len(run.events())
            elif finished:
                break
            meanwhile()
            time.sleep(0.005)
        triggers = lambda point, step: is_due(point, {step}, [("verified", {"step": step})])
        self.missed = [point for point in remaining if any(triggers(point, step) for step in run.changed_steps())]
        if remaining:
            names = lambda points: ", ".join(map(" ".join, points)) or "none"
            print(
                f"  {names(self.missed)} missed; nothing to do in {names(item for item in remaining if item not in self.missed)}",
                flush=True,
            )
        return injected

    def kill_at(self, run: Run, points, after_kill=lambda: None):
        """Kills the controller at each point and checks that its successors finish the run."""
        completed, started, pids = {}, {}, [eventually("a controller is running", self.captain_pid, 60, interval=0.01)]

        def has_started(step: int) -> bool:
            """For slow steps, allows up to a second for the unit or API session to start on the host."""
            since = started.setdefault(step, time.monotonic())
            is_starting = run.steps[step]["action"] in SLOW_STEPS and time.monotonic() < since + 1
            return not is_starting or step in steps_on_hosts(run.number)

        def is_due(point, running, new_events):
            phase, label = point
            if label == "running":
                return any(run.phases[step] == phase and has_started(step) for step in running)
            return any(name == "verified" and run.phases[event["step"]] == phase for name, event in new_events)

        def kill(run: Run, now) -> list:
            pid = pids[-1]
            try:
                os.kill(pid, signal.SIGSTOP)
            except ProcessLookupError:  # it exited because the previous lease was still held
                pids.append(eventually("a new controller is running", lambda: self.captain_pid(*pids), 60))
                return []
            hit = now()
            if not hit:  # the point has already passed
                os.kill(pid, signal.SIGCONT)
                return []
            os.kill(pid, signal.SIGKILL)
            self.count("kills")
            results, applied = self.host_records(run)
            done = results | set(run.steps_with("verified"))
            completed.update({step: applied[step] for step in done if step not in completed})
            open_ = run.running_steps()
            print(
                f"  killed at {', '.join(map(' '.join, hit))}; running: {run.describe(open_)}; already complete: "
                f"{run.describe(open_ & done)}",
                flush=True,
            )
            after_kill()
            if not run.ended():
                pids.append(eventually("a new controller is running", lambda: self.captain_pid(*pids), 60))
            return hit

        self.inject(run, points, is_due, kill)
        self.assertEqual(self.missed, [], "missed injection points")
        eventually("the run ends", run.ended, 600)
        applied = self.assert_run_succeeded(run)
        repeated = {step: applied[step] for step in completed if applied[step] != completed[step]}
        self.assert_no_violations(repeated, f"completed steps were applied again: {run.describe(repeated)}")

    def outages_at(self, run: Run, outages: dict) -> list:
        """Applies each outage at its (phase, server) point, resuming the run as needed. Returns the missed points."""

        def is_due(point, running, new_events):
            phase, server = point
            return any(
                run.phases[step] == phase and server in (run.steps[step]["target"], CONTROL_PLANE) for step in running
            )

        def apply_outage(run: Run, now) -> list:
            # Inject one outage at a time.
            hit = next(iter(now()), None)
            if not hit:
                return []
            (phase, server), outage = hit, outages[hit]
            print(
                f"  {outage.__name__} of {server} in {phase}; running: {run.describe(run.running_steps())}", flush=True
            )
            outage(server)
            return [hit]

        self.inject(run, outages, is_due, apply_outage, meanwhile=lambda: self.resume(run))
        missed = self.missed

        def ends():
            self.resume(run)
            return run.ended()

        eventually("the run ends", ends, 900)
        self.assert_run_succeeded(run)
        return missed

    def resume(self, run: Run):
        """Resumes a run that is awaiting the operator after an unexpected reboot."""
        if run.awaiting_operator() and not run.ended():
            with suppress(CheckFailed):
                self.lab.pooldeck("run", "resume", run.number, "--yes", timeout=120)

    def assert_run_succeeded(self, run: Run) -> list[int]:
        """Checks that the run succeeded and that each step was applied at most once per attempt. Returns the apply
        counts."""
        shown = self.lab.json("run", "show", run.number)
        self.assertEqual((shown["outcome"], set(shown["skipped"])), ("succeeded", set()))
        self.assertEqual(
            [(step["number"], step["phase"]) for step in shown["steps"]],
            list(enumerate(run.phases)),
            "the plan matches the preview",
        )
        later = [item for item in self.lab.json("run", "list")["runs"] if item["id"] > run.number]
        self.assertEqual(later, [], "unexpected follow-up run")
        self.assert_no_violations(self.detector.overlaps, "two attempts of a step overlapped")
        started = [event for name, event in run.events() if name == "started"]
        applied = self.host_records(run)[1]
        wrong = []
        for step, count in enumerate(applied):
            attempts = [event for event in started if event["step"] == step]
            had_work = any(event["changes"] for event in attempts)
            least = int(
                had_work and run.steps[step]["action"] not in WAIT_STEPS
            )
            if not least <= count <= had_work * len(attempts):
                wrong.append(f"{run.describe([step])} was applied {count} times in {len(attempts)} tries")
        self.assert_no_violations(wrong, "; ".join(wrong))
        repeated = [step for step, count in enumerate(applied) if count > 1]
        print(
            f"  {len(run.steps)} steps, {sum(map(bool, applied))} applied; more than once: {run.describe(repeated)}",
            flush=True,
        )
        return applied

    def assert_pool_members(self, *members: str):
        """Checks that claims, nodes and the store list exactly `members`, and that other servers are clean."""
        claims = {server: claim["pool"] for server, claim in self.lab.claims().items()}
        known = lambda: {item["name"]: item["pool"] for item in self.lab.json("server", "list")["servers"]}
        expected = dict.fromkeys(members, "web")
        self.assert_no_violations({*claims.items()} ^ {*expected.items()}, f"claims {claims}, expected {expected}")
        if members:
            eventually("every node is Ready", lambda: self.lab.nodes(members[0]) == dict.fromkeys(members, True), 180)
        stored = {server: pool for server, pool in known().items() if pool}
        self.assert_no_violations(
            {*stored.items()} ^ {*expected.items()}, f"the store has {stored}, expected {expected}"
        )
        remaining = [found for server in SERVERS if server not in members for found in self.lab.leftovers(server)]
        self.assert_no_violations(remaining, "freed servers are clean")
