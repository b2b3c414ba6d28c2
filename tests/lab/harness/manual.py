"""Follows a manual procedure as an operator would: copies manual.sh to each server and runs the listed commands."""

import os
import subprocess
import time

from .lab import LAB_SOURCE, CheckFailed, Lab

SCRIPT = "/run/manual.sh"
RETRY = 75
STEP_TIMEOUT = 900


def sections(lab: Lab, run_number: int) -> dict[str, list[dict]]:
    """Returns the steps of a run's manual procedure by goal."""
    procedure = lab.json("--read-only", "run", "manual", run_number)
    return {section["goal"]: section["steps"] for section in procedure["sections"]}


def script(lab: Lab, run_number: int) -> str:
    return lab.pooldeck("--read-only", "run", "manual", run_number, "--script")


def follow(lab: Lab, text: str, steps: list[dict]):
    """Runs `steps` in order with the procedure `text`."""
    for host in {step[key] for step in steps for key in ("host", "token_host")} - {None}:
        lab.ctl("exec", host, "sh", "-c", f"cat >{SCRIPT}", stdin=text)
    for step in steps:
        verb = "undo" if step["undo"] else "apply"
        token = execute(lab, step["token_host"], "token", step["id"]) if step["token_host"] else ""
        execute(lab, step["host"], verb, step["id"], token)
        print(f"  manual: {verb} {step['action']} {step['target']}", flush=True)


def execute(lab: Lab, host: str, verb: str, step_id: str, stdin="") -> str:
    """Runs one command, repeating it after temporary failures, and returns its stdout."""
    command = [LAB_SOURCE / "lab", "exec", host, "sh", SCRIPT, verb, step_id]
    env, deadline = {**os.environ, **lab.env}, time.monotonic() + STEP_TIMEOUT
    while True:
        result = subprocess.run(
            command, input=stdin, env=env, capture_output=True, text=True, timeout=STEP_TIMEOUT, check=False
        )
        if result.returncode == 0:
            return result.stdout
        if result.returncode != RETRY or time.monotonic() > deadline:
            raise CheckFailed(f"{verb} {step_id} on {host} exited {result.returncode}:\n{result.stdout}{result.stderr}")
        time.sleep(2)
