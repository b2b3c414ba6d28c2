"""Records every change of the cluster's pods with a watch, so that even a short outage is noticed."""

import json
import os
import signal
import subprocess
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field

from .drains import is_ready, is_released
from .lab import KUBECTL, LAB_SOURCE, CheckFailed, eventually


@dataclass
class PodHistory:
    """Each field has namespaces, because each test workload has one of its own."""

    # They lost their last Ready pod at some time.
    outages: set[str] = field(default_factory=set)
    # One of their pods was released from its ReplicaSet.
    released: set[str] = field(default_factory=set)
    # In the order in which their first pod began to terminate.
    evicted: list[str] = field(default_factory=list)

    def replay(self, events):
        ready = defaultdict(set)
        for event in events:
            pod = event["object"]
            namespace, uid = pod["metadata"]["namespace"], pod["metadata"]["uid"]

            if event["type"] != "DELETED" and is_ready(pod):
                ready[namespace].add(uid)
            elif uid in ready[namespace]:
                ready[namespace].remove(uid)
                if not ready[namespace]:
                    self.outages.add(namespace)

            if is_released(pod):
                self.released.add(namespace)
            if "deletionTimestamp" in pod["metadata"] and namespace not in self.evicted:
                self.evicted.append(namespace)


@contextmanager
def recording_pods(lab, control_plane: str):
    """Yields a `PodHistory` that is filled in after the block."""
    log, history = lab.work / "pods.jsonl", PodHistory()
    command = [LAB_SOURCE / "lab", "exec", control_plane, *KUBECTL, "get", "--raw", "/api/v1/pods?watch=1&timeoutSeconds=3600"]
    options = {"stdin": subprocess.DEVNULL, "env": lab.environment(), "start_new_session": True}

    with log.open("w") as output, subprocess.Popen(command, stdout=output, **options) as watch:
        try:
            eventually("the watch has listed the pods", lambda: log.stat().st_size)
            yield history
            if watch.poll() is not None:
                raise CheckFailed("the watch of the pods ended early")
        finally:
            if watch.poll() is None:
                os.killpg(watch.pid, signal.SIGTERM)

    # The last line may be incomplete.
    history.replay(map(json.loads, log.read_text().split("\n")[:-1]))
