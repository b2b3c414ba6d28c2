#!/usr/bin/env python3
"""The captain's host is lost during a run. The store is recovered, or the run is finished manually.

POOLDECK_LAB=all covers every phase of every request. Otherwise the commit hash selects one phase of each.
"""

import json
import os
import signal
import time
import unittest
from contextlib import suppress

from harness import manual
from harness.injection import CONTROL_PLANE, CREATE, DESTROY, EXHAUSTIVE, GROW, SEED, SERVERS, SHRINK, FaultScenario
from harness.lab import eventually
from harness.observe import Run

SHRUNK = ("s01", "s02")
# Each request with the pool's members before and after it.
LIFECYCLE = ((CREATE, (), SERVERS), (SHRINK, SERVERS, SHRUNK), (GROW, SHRUNK, SERVERS), (DESTROY, SERVERS, ()))
# Steps of the manual procedure that are left to the next controller, as (action, undo).
LEFT_TO_CONTROLLER = {("release", False), ("claim", True)}


class Recovery(FaultScenario):
    counters = dict.fromkeys(("stores", "manual"), 0)
    # The highest number of phases in any request so far.
    max_phases = 1

    def start_run(self, *args, by=None) -> Run:
        """Takes the run number from the CLI's output, because recovery skips numbers."""
        phases = [step["phase"] for step in self.lab.json(*args, "--plan-only")["steps"]]
        return self.await_run(self.lab.json(*args, "--yes", "--no-wait")["run"]["id"], phases)

    def interrupt(self, args, point: int) -> Run:
        """Starts a run and kills the controller in phase number `point`, or the next phase that has work."""
        if not self.captain_pid():
            self.restart_captain()
        run = self.start_run(*args)
        order = run.phase_order()
        self.max_phases = max(self.max_phases, len(order))
        phase = order[point % len(order)]

        def is_due(_, running, __):
            return any(order.index(run.phases[step]) >= order.index(phase) for step in running)

        def kill(run: Run, now) -> list:
            os.kill(self.captain_pid(), signal.SIGKILL)
            print(
                f"  {' '.join(args[:3])}: killed in {phase}; running: {run.describe(run.running_steps())}", flush=True
            )
            return [(phase,)]

        if not self.inject(run, [(phase,)], is_due, kill):  # the run finished first
            os.kill(self.captain_pid(), signal.SIGKILL)
        self.kill_all_captains()
        return run

    def kill_all_captains(self):
        """Also kills standby controllers, which the CLI can start on a busy host."""
        while pid := self.captain_pid():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            time.sleep(0.05)

    def lose_and_recover(self, backups: bool) -> dict:
        """Deletes the store, runs `pooldeck recover` and returns its JSON output."""
        if not backups:
            for server in SERVERS:
                self.lab.sh(server, "rm -f /var/lib/pooldeck/copy.*")
        self.lab.new_store()
        self.count("stores")
        blockers = lambda: self.lab.json("recover", "--from-servers", "--plan-only")["blocked"]
        with suppress(AssertionError):
            eventually("recovery is not blocked", lambda: not blockers(), 60, interval=2)
        # A half-initialized control plane never responds and must be excluded.
        without = {item["name"]: item["detail"] for item in blockers()}
        print(f"  recovered without {without or 'nobody'}", flush=True)
        return self.lab.json(
            "recover", "--from-servers", "--yes", *(arg for name in without for arg in ("--without", name))
        )

    def converge(self, members: tuple):
        """Waits for cleanup, then brings the pool to exactly `members`."""
        states = lambda: {item["name"]: item["availability"] for item in self.lab.json("server", "list")["servers"]}
        settled = lambda: all(item in ("ok", "spare", "needs cleanup") for item in states().values())
        cleanup_pending = lambda: any(map(self.lab.pending_cleanup, SERVERS))
        # Order matters: a cleanup can still be running after its record is removed.
        eventually("pending cleanups finish", lambda: not cleanup_pending() and settled(), 900)
        for server in [name for name, state in states().items() if state == "needs cleanup"]:
            self.lab.pooldeck("server", "clean", server, "--confirm", server, "--yes", "--wait")
        current = {item["name"] for item in self.lab.json("server", "list")["servers"] if item["pool"]}
        to_add, to_remove = sorted(set(members) - current), sorted(current - set(members))
        if not current and members:
            self.lab.pooldeck(*CREATE, "--yes", "--wait")
        elif not members and current:
            self.lab.pooldeck(*DESTROY, "--yes", "--wait")
        elif to_add or to_remove:
            changes = [
                arg
                for flag, names in (("--add", to_add), ("--remove", to_remove))
                for name in names
                for arg in (flag, name)
            ]
            self.lab.pooldeck("pool", "resize", "web", *changes, "--confirm", "web", "--yes", "--wait")
        self.assert_pool_members(*members)

    def finish_after_recovery(self, args, after: tuple, point: int, backups: bool):
        """Loses and recovers the store in the given phase, then repeats the request."""
        run = self.interrupt(args, point)
        if backups and not run.ended():
            # A new controller uploads a backup at once, which includes the open run.
            self.restart_captain()
            eventually("a backup includes the run", lambda: run.ended() or self.backup_includes(run), 600, interval=0.1)
            os.kill(self.captain_pid(), signal.SIGKILL)
            self.kill_all_captains()
        report = self.lose_and_recover(backups)
        self.assertEqual(self.lab.json("--read-only", "run", "list")["runs"], [], "runs are not restored")
        self.restart_captain()
        print(f"  recovered (backups: {backups}); cleanups: {report['cleanups']}", flush=True)
        # The backup can describe a pool whose control plane was half built or half removed.
        if any(pool["source"] == "backup" for pool in report["pools"]):
            eventually(
                "the pool is destroyed", lambda: self.lab.pooldeck(*DESTROY, "--without-drain", "--yes", "--wait")
            )
        self.converge(after)

    def backup_includes(self, run: Run) -> bool:
        """Returns whether any server's backup includes the run."""
        files = [self.disk(server) / "pooldeck/copy.json" for server in SERVERS]
        states = [json.loads(file.read_bytes())["state"] for file in files if file.exists()]
        return any(str(run.number) in state["open_runs"] for state in states)

    def finish_manually(self, args, before: tuple, after: tuple, point: int, roll_back: bool):
        """Finishes a run manually and checks that the next controller repeats nothing."""
        run = self.interrupt(args, point)
        if run.ended():
            return
        sections = manual.sections(self.lab, run.number)
        roll_back = roll_back and "roll-back" in sections
        steps = sections["roll-back" if roll_back else "finish"]
        steps = [step for step in steps if (step["action"], step["undo"]) not in LEFT_TO_CONTROLLER]
        manual.follow(self.lab, manual.script(self.lab, run.number), steps)
        known = len(run.events())
        self.restart_captain()
        command = ["cancel", "--confirm", args[2]] if roll_back else ["resume"]
        self.lab.pooldeck("run", *command, run.number, "--yes", code=None)
        eventually("the run ends", run.ended, 300)
        self.assertEqual(run.outcome(), "cancelled" if roll_back else "succeeded")
        again = {event["step"] for name, event in run.events()[known:] if name == "started" and event["changes"]}
        again = {step for step in again if (run.steps[step]["action"], False) not in LEFT_TO_CONTROLLER}
        # These only observe, and their results expire after a minute.
        again = {step for step in again if run.steps[step]["action"] not in ("gate", "verify-workloads")}
        # Their kubectl commands verify neither the replacement pods nor the network, so the captain does that now.
        again = {step for step in again if run.steps[step]["action"] not in ("drain", "smoke-test")}
        self.assert_no_violations(again, f"the captain repeated manual steps: {run.describe(again)}")
        self.count("manual")
        self.assert_pool_members(*(sorted({*before} - self.past_point_of_no_return(run)) if roll_back else after))
        if roll_back:
            self.converge(after)

    def past_point_of_no_return(self, run: Run) -> set[str]:
        """Returns the servers whose kubelet was stopped. They leave even if the run is rolled back."""
        return {
            run.steps[step]["target"] for step in run.changed_steps() if run.steps[step]["action"] == "stop-kubelet"
        }

    def finish_without_pooldeck(self, args, before: tuple, after: tuple, point: int, roll_back: bool):
        """Finishes a run without pooldeck, using only the procedure stored on the servers."""
        run = self.interrupt(args, point)
        self.restart_captain()
        self.lab.pooldeck("run", "pause", run.number, code=None)
        eventually("no step is running", lambda: not run.running_steps(), 600)
        if run.ended():  # the run finished before the pause
            return self.converge(after)

        def is_uploaded() -> bool:
            claimed = {*self.lab.claims()} & {CONTROL_PLANE, *(step["target"] for step in run.steps)}
            directories = [self.disk(server) / "pooldeck" for server in claimed]
            # A cleaned server keeps only its claim.
            files = [directory / "manual.sh" for directory in directories if not (directory / "cleaned").exists()]
            expected = manual.script(self.lab, run.number).strip()
            return all(file.exists() and file.read_text().strip() == expected for file in files)

        eventually("every server of the run has the current procedure", is_uploaded, 60)
        text, sections = manual.script(self.lab, run.number), manual.sections(self.lab, run.number)
        os.kill(self.captain_pid(), signal.SIGKILL)
        self.kill_all_captains()
        gone = self.past_point_of_no_return(run)
        self.lab.new_store()
        roll_back = roll_back and "roll-back" in sections
        manual.follow(self.lab, text, sections["roll-back" if roll_back else "finish"])
        current = {*before} - gone if roll_back else {*after}
        self.assert_no_violations(current ^ {*self.lab.claims()}, f"claims of {self.lab.claims()}, not of {current}")
        if current:
            self.lose_and_recover(backups=False)
        self.count("manual")
        self.restart_captain()
        self.converge(after)

    def test_01_manual_procedure_works_without_pooldeck(self):
        for number, (args, before, after) in enumerate(LIFECYCLE if EXHAUSTIVE else ((CREATE, (), ()),)):
            self.finish_without_pooldeck(args, before, after, SEED + number, roll_back=number % 2 == 0)

    def run_lifecycle(self, point: int):
        """Interrupts each request once, rotating between manual completion and recovery with and without a backup."""
        for number, (args, before, after) in enumerate(LIFECYCLE):
            phase, way = point // 3, (point + number) % 3
            roll_back = (phase + number) % 2 == 1
            if way == 0:
                self.finish_manually(args, before, after, phase, roll_back)
            else:
                self.finish_after_recovery(args, after, phase, way == 1)

    def test_02_lifecycle_survives_loss_of_controller_host(self):
        point = int(os.environ.get("POOLDECK_LAB_SEED", 0)) if EXHAUSTIVE else SEED
        print(f"  starting at point {point}" if EXHAUSTIVE else f"  point {point}", flush=True)
        self.run_lifecycle(point)
        while EXHAUSTIVE and point + 1 < 3 * self.max_phases:
            point += 1
            self.run_lifecycle(point)


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
