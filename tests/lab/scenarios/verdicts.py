#!/usr/bin/env python3
"""The preview of a removal agrees with the real drain for over 80 kinds of workload, also on whether they stay available."""

import json
import re
import unittest
from collections import defaultdict
from contextlib import suppress

from harness import verdict_cases as cases
from harness.drains import DrainScenario, condition, is_ready, removal
from harness.lab import KUBECTL, CheckFailed, eventually
from harness.manifests import IMAGE, ZONE, deployment, in_namespace, manifest, with_namespace
from harness.pod_history import recording_pods
from harness.verdict_cases import CASES, KEPT, REMOVED, Case

# Every other result has the verdict `fails`.
VERDICTS = {"reschedules": "ok", "likely": "likely", "uncertain": "unknown"}
VERDICTS |= dict.fromkeys(("blocked", "discouraged", "waits", "loses-data", "interrupted"), "warning")
UNCERTAIN_FAILURES = [case for case in cases.HARMED if "uncertain" in case.expected]
TIMED_WORKLOADS = 100


def mismatch(case: Case, row: dict | None) -> str:
    """Returns how a row of the preview differs from the expected one, or an empty string."""
    if not row:
        return "not in the preview"
    if row["result"] not in case.expected.split("|"):
        return f"expected {case.expected}"
    if row["verdict"] != VERDICTS.get(row["result"], "fails"):
        return "the verdict contradicts the result"
    if case.cause not in json.dumps(row):
        return f"does not name {case.cause}"
    return ""


def problem(case: Case, row: dict | None, outcome: str, was_down: bool) -> str:
    """Returns the worst disagreement between the expectation, the preview and the cluster, or an empty string."""
    verdict = row and row["verdict"]
    if verdict in ("ok", "likely") and outcome != cases.RUNS:
        return "FALSE ✓"
    if verdict == "fails" and outcome == cases.RUNS:
        return "FALSE ✕"

    # A Job serves no requests, and starts its work again.
    if verdict in ("ok", "likely") and was_down and not case.is_job:
        return "FALSE ✓: it had no Ready pod"
    if row and row["result"] == "interrupted" and not was_down:
        return "FALSE ▲: it kept a Ready pod"

    if outcome != case.outcome:
        return f"expected the outcome `{case.outcome}`"
    return mismatch(case, row)


class Verdicts(DrainScenario):
    servers, named_servers = 1, (REMOVED, KEPT)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.lab.env["POOLDECK_LOG"] = "debug"
        # In a file, so that the later tests can be repeated on a lab that was kept.
        cls.before_drain = cls.lab.work / "before-drain.json"
        cls.outages = cls.lab.work / "outages.json"

    def by_namespace(self, kind: str) -> dict[str, list[dict]]:
        found = defaultdict(list)
        for item in self.get(kind, "-A"):
            found[item["metadata"]["namespace"]].append(item)
        return found

    def await_running(self):
        def all_run():
            pods = self.by_namespace("pods")
            if waiting := [case.name for case in CASES if sum(map(is_ready, pods[case.name])) != case.pods]:
                raise CheckFailed(f"not Ready: {waiting}")
            return True

        eventually("every workload runs", all_run, 400, 4)

    def make_changes(self):
        objects, script = [], ["set -e", f'k() {{ {" ".join(KUBECTL)} -n "$namespace" "$@"; }}']
        for case in CASES:
            for change in case.changes:
                if isinstance(change, str):
                    script.append(f"namespace={case.name}; {change}")
                else:
                    objects += in_namespace(case.name, change)
        self.apply(*objects)
        self.lab.sh(self.admin, "\n".join(script))

    def refused_evictions(self) -> list[str]:
        """Returns the namespaces in which a PDB is expected to block the drain, and refuses the dry run of an eviction."""
        pods, refused = self.by_namespace("pods"), []
        for name in (case.name for case in CASES if case.outcome == cases.NOT_EVICTED):
            pod = pods[name][0]["metadata"]["name"]
            path = f"/api/v1/namespaces/{name}/pods/{pod}/eviction?dryRun=All"
            try:
                self.k("create", "--raw", path, "-f", "-", stdin=json.dumps(manifest("policy/v1", "Eviction", pod)))
            except CheckFailed as failure:
                self.assertIn("TooManyRequests", str(failure))
                refused.append(name)
        return refused

    def outcome(self, case: Case, pods: list[dict], jobs: list[dict]) -> str:
        if any(condition(job, "Failed") == "True" for job in jobs):
            return cases.JOB_FAILED

        replacements = [pod for pod in pods if pod["spec"].get("nodeName") != REMOVED]
        ready = [pod["metadata"]["name"] for pod in replacements if is_ready(pod)]
        if len(ready) >= case.pods:
            return cases.EMPTY if case.has_data and not self.has_data(case.name, ready[0]) else cases.RUNS
        if len(replacements) < case.pods:
            return cases.NO_POD
        if any(condition(pod, "PodScheduled") == "False" for pod in replacements):
            return cases.PENDING
        return cases.NOT_READY

    def outcomes(self, refused: list[str]) -> dict[str, str]:
        pods, jobs = self.by_namespace("pods"), self.by_namespace("jobs")
        found = {case.name: self.outcome(case, pods[case.name], jobs[case.name]) for case in CASES}
        return found | dict.fromkeys(refused, cases.NOT_EVICTED)

    def test_1_create(self):
        self.create("--control-plane-server", "s01", "--server", REMOVED, KEPT)

    def test_2_workloads_keep_running_after_their_changes(self):
        self.k("label", "node", REMOVED, cases.NODE_LABEL)
        self.k("label", "node", REMOVED, KEPT, f"{ZONE}=a")
        self.lab.sh(REMOVED, f"mkdir -p {cases.LOCAL_DIRECTORY} && ctr -n k8s.io images tag --force {IMAGE} {cases.LOCAL_IMAGE}")

        with self.scheduling_onto(REMOVED):
            self.apply(*(item for case in CASES for item in with_namespace(case.name, *case.objects)))
            self.await_running()
            self.make_changes()
            self.await_running()

        pods = self.by_namespace("pods")
        self.assertEqual({pod["spec"].get("nodeName") for case in CASES for pod in pods[case.name]}, {REMOVED})
        for case in CASES:
            if case.has_data:
                self.write_data(case.name, pods[case.name][0]["metadata"]["name"])

    def test_3_preview(self):
        def sees_the_uncordon():
            rows = self.predictions(*removal(REMOVED))
            return rows["deployment"]["result"] != "unschedulable" and rows

        # A warning that appears after a preview makes the captain reject its confirmation.
        def sees_the_webhook():
            return "admission webhook down.example.org" in json.dumps(self.lab.json(*removal(REMOVED), "--plan-only"))

        eventually("the captain sees the broken webhook", sees_the_webhook, 120, 2)
        rows = eventually("the captain sees the uncordoned node", sees_the_uncordon, 60, 2)
        self.before_drain.write_text(json.dumps({"rows": rows, "refused": self.refused_evictions()}))
        self.preview(*removal(REMOVED))

        # These fail the scenario only after the drain, which shows whether the preview or the expectation is wrong.
        for case in CASES:
            if difference := mismatch(case, rows.get(case.name)):
                print(f"{case.name}: {difference}: {rows.get(case.name)}")

    def test_4_removal_stops_for_uncertain_workloads_and_continues(self):
        generations = self.generations()
        with recording_pods(self.lab, self.admin) as history:
            self.start(*removal(REMOVED))
            # The `workloads` scenario tests blocked drains.
            for name in json.loads(self.before_drain.read_text())["refused"]:
                self.k("delete", "pdb", "app", "-n", name, "--ignore-not-found")

            # The workloads fail at different times, so each of them may stop the drain.
            for _ in UNCERTAIN_FAILURES:
                self.await_stop(REMOVED)
                self.count("stops")
                if self.force(REMOVED)["outcome"]:
                    break
        self.outages.write_text(json.dumps(sorted(history.outages)))

        print(self.lab.pooldeck("run", "show", self.last_run()["id"], code=None))
        self.assertNotIn(REMOVED, self.lab.nodes(self.admin))
        self.assertEqual(self.released_pods(), [])
        self.assertEqual(self.generations(), generations)

    def test_5_every_verdict_was_true(self):
        before = json.loads(self.before_drain.read_text())
        expected = {case.name: case.outcome for case in CASES}
        with suppress(CheckFailed):
            eventually("the replacements start", lambda: self.outcomes(before["refused"]) == expected, 60, 4)
        outcomes, outages = self.outcomes(before["refused"]), json.loads(self.outages.read_text())

        problems = {}
        print(f"\n{'WORKLOAD':27}{'VERDICT':9}{'RESULT':15}{'ACTUAL':23}{'DOWN':6}PROBLEM")
        for case in CASES:
            row, outcome = before["rows"].get(case.name, {}), outcomes[case.name]
            was_down = case.name in outages
            if found := problem(case, row, outcome, was_down):
                problems[case.name] = found
            print(f"{case.name:27}{row.get('verdict', '-'):9}{row.get('result', '-'):15}{outcome:23}{'yes' if was_down else 'no':6}{found}")
            self.count("workloads")
            self.count("healthy", outcome == cases.RUNS)
            self.count("always_available", not was_down)
            self.count("uncertain", row.get("verdict") == "unknown")
        self.assertFalse(problems)

    def test_6_time_of_the_checks(self):
        request = ("pool", "reboot", "web", "--server", KEPT)
        workloads = lambda: len(self.lab.json(*request, "--plan-only")["workloads"])
        # These pods wait for a ConfigMap, so they cost no containers.
        waiting = deployment(volume=cases.CONFIG_VOLUME)
        names = [f"extra-{number}" for number in range(eventually("a reboot can be planned", workloads), TIMED_WORKLOADS)]
        self.apply(*(item for name in names for item in with_namespace(name, waiting)))
        eventually("the preview has them all", lambda: workloads() >= TIMED_WORKLOADS, 90, 4)

        # A new captain has no earlier answers.
        self.stop_captain()
        eventually("it has checked them", lambda: workloads() >= TIMED_WORKLOADS, 60, 3)
        lines = re.findall(r"checked the replacements.*", (self.lab.state / "captain.log").read_text())
        checks = [{name: int(value) for name, value in re.findall(r"(\w+)=(\d+)", line)} for line in lines]
        largest = max(checks, key=lambda check: check["workloads"])
        self.count("timed_workloads", largest["workloads"])
        self.count("milliseconds_for_their_checks", largest["elapsed_ms"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
