"""Observes runs through /proc and the store's database, independently of the controller."""

import json
import os
import pathlib
import sqlite3
import threading
from contextlib import suppress


def proc_files(name: str) -> list[pathlib.Path]:
    """Returns /proc/PID/`name` for every process. Avoids `glob`, which fails if a process exits."""
    return [pathlib.Path("/proc", entry, name) for entry in os.listdir("/proc") if entry.isdigit()]


def processes() -> dict[int, list[str]]:
    """Maps each PID on the host, including those inside servers, to its argv."""
    found = {}
    for file in proc_files("cmdline"):
        with suppress(OSError):
            found[int(file.parent.name)] = file.read_bytes().decode(errors="replace").split("\0")
    return found


def descendants(pid: int) -> list[int]:
    parents = {}
    for file in proc_files("stat"):
        with suppress(OSError):
            parents.setdefault(int(file.read_text().rpartition(")")[2].split()[1]), []).append(int(file.parent.name))
    found = list(parents.get(pid, []))
    for child in found:
        found += parents.get(child, [])
    return found


def server_root(disk: pathlib.Path) -> pathlib.Path | None:
    """Returns the /proc root of the server that uses `disk`, or None if it is off. Faster than logging in."""
    for file in proc_files("status"):
        with suppress(OSError):
            is_init = "\t1\n" in file.read_text().partition("NSpid:")[2].partition("NSpgid:")[0]
            if is_init and (file.parent / "root/var/lib").samefile(disk):
                return file.parent / "root"
    return None


def bytes_read(pid: int) -> int:
    return int(pathlib.Path(f"/proc/{pid}/io").read_text().split()[1])


def running_units() -> set[str]:
    """Returns the names of the step units running on any server."""
    names = [
        args[1].split("/")[3]
        for args in processes().values()
        if args[1:] and args[1].startswith("/run/pooldeck/pooldeck-")
    ]
    return {name for name in names if is_step(name)}


def api_sessions() -> set[tuple[int, int, int]]:
    """Returns the run, step and epoch of each API session through which a captain can write.

    The steps that run in the captain have such a session on a control plane instead of a unit.
    """
    found = set()
    for descriptor in proc_files("fd/8"):
        with suppress(OSError, KeyError):
            if "/run/pooldeck/api-sessions/" in os.readlink(descriptor):
                entries = (descriptor.parent.parent / "environ").read_bytes().decode(errors="replace").split("\0")
                variables = dict(entry.partition("=")[::2] for entry in entries)
                found.add(tuple(int(variables[f"POOLDECK_{name}"]) for name in ("RUN", "STEP", "EPOCH")))
    return found


def steps_on_hosts(run_number: int) -> set[int]:
    """Returns the steps of a run that have a unit or an API session on any server."""
    units = {step_of(unit) for unit in running_units() if run_of(unit) == run_number}
    return units | {step for run, step, _ in api_sessions() if run == run_number}


def is_step(unit: str) -> bool:
    """Excludes the units for fencing and background uploads."""
    return not any(marker in unit for marker in ("-fence-", "-copy-", "-manual-"))


def run_of(unit: str) -> int:
    """Returns the unit's run number. A killed controller can leave units of earlier runs behind."""
    return int(unit.rsplit("-", 4)[1])


def step_of(unit: str) -> int:
    """Returns the step number of a unit named `pooldeck-FLEET-RUN-STEP-ATTEMPT-VERB`."""
    return int(unit.rsplit("-", 3)[1])


class Run:
    """A run read directly from the store. `phases` lists each step's phase, as in the preview."""

    def __init__(self, store: pathlib.Path, number: int, phases: list[str]):
        self.number, self.store, self.phases = number, store, phases
        self.steps = json.loads(self.values(f"run/{number:08}")[0])["plan"]["steps"]

    def values(self, key: str) -> list[str]:
        with sqlite3.connect(f"file:{self.store}?mode=ro", uri=True) as store:
            return [row[0] for row in store.execute("SELECT value FROM records WHERE key GLOB ? ORDER BY key", (key,))]

    def events(self) -> list[tuple[str, dict]]:
        return [next(iter(json.loads(text)["kind"].items())) for text in self.values(f"run/{self.number:08}/event/*")]

    def steps_with(self, kind: str) -> list[int]:
        return [event["step"] for name, event in self.events() if name == kind]

    def outcome(self) -> str | dict | None:
        """Returns None while the run is open."""
        return next((event["outcome"] for name, event in self.events() if name == "ended"), None)

    def ended(self) -> bool:
        return self.outcome() is not None

    def running_steps(self) -> set[int]:
        """Returns the steps that have a start event but no end event."""
        return running_steps(self.events())

    def awaiting_operator(self) -> set[str]:
        """Returns the servers that need operator action."""
        found = set()
        for name, event in self.events():
            if name == "awaiting-operator":
                found.add(event["server"])
            elif name in ("wait-ended", "skipped", "removal-reverted"):
                found.discard(event["server"])
        return found

    def describe(self, steps) -> str:
        return (
            ", ".join(f"{self.steps[step]['action']} of {self.steps[step]['target']}" for step in sorted(steps))
            or "nothing"
        )

    def phase_order(self) -> list[str]:
        """Returns the distinct phases in plan order."""
        return list(dict.fromkeys(self.phases))

    def changed_steps(self) -> set[int]:
        """Returns the steps whose initial check was unsatisfied."""
        return {event["step"] for name, event in self.events() if name == "started" and event["changes"]}


def running_steps(events) -> set[int]:
    found = set()
    for name, event in events:
        if name in ("started", "undo-started"):
            found.add(event["step"])
        elif "step" in event and name != "blocked":
            found.discard(event["step"])
    return found


class OverlapDetector(threading.Thread):
    """Records any step that has two units, or the API sessions of two captains, at the same time."""

    def __init__(self):
        super().__init__(daemon=True)
        self.overlaps, self.stopped = set(), threading.Event()

    def run(self):
        while not self.stopped.wait(0.1):
            now = sorted(running_units())
            self.overlaps |= {
                (one, other)
                for one in now
                for other in now
                if one < other and one.rsplit("-", 2)[0] == other.rsplit("-", 2)[0]
            }
            sessions = api_sessions()
            self.overlaps |= {(one, other) for one in sessions for other in sessions if one < other and one[:2] == other[:2]}
