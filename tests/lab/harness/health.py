"""A scenario that injects a fault, expects its alert within a minute, and expects the repair to clear it."""

import re
import shlex
import threading
import time
from contextlib import contextmanager

from .lab import IMAGES, Scenario, eventually

REPORT_SECONDS, CAUSE_SECONDS = 60, 120


@contextmanager
def raised_alerts(lab):
    """Yields the set of the alert IDs seen so far. It samples every five seconds, and once more at the end."""
    seen, done = set(), threading.Event()

    def sample():
        seen.update(it["id"] for it in lab.json("alert", "list", code=None).get("alerts", []))

    def keep_sampling():
        while not done.wait(5):
            sample()

    thread = threading.Thread(target=keep_sampling)
    thread.start()
    try:
        yield seen
    finally:
        done.set()
        thread.join()
    sample()


class HealthScenario(Scenario):
    # The control plane that runs kubectl.
    admin = "s01"

    def create(self, *args):
        super().create(*args)
        # The captain exits a minute after its last client, unless a pool needs it.
        self.lab.pooldeck("pool", "set", "web", "--renew-certs", "auto")
        self.await_healthy()

    def k(self, *args, **options) -> str:
        return self.lab.kubectl(self.admin, *args, **options)

    def go(self, *args, code=0) -> str:
        return self.lab.pooldeck(*args, "--yes", "--confirm", "web", "--wait", code=code)

    def alerts(self) -> dict[str, dict]:
        return {it["id"]: it for it in self.lab.json("alert", "list", code=None)["alerts"]}

    def state(self) -> str:
        return self.lab.pooldeck("pool", "show", "web").splitlines()[0].split(None, 1)[1]

    def await_alert(self, alert_id: str) -> dict:
        """Call this right after injecting the fault. Also checks that `doctor` and the pool's state agree."""
        started = time.monotonic()
        alert = eventually(f"{alert_id} is raised", lambda: self.alerts().get(alert_id), REPORT_SECONDS, interval=1)
        print(f"[{alert_id} after {time.monotonic() - started:.0f} s: {alert['message']}; {alert['hint']}]", end=" ", flush=True)
        self.assertNotEqual(self.state(), "ready")
        # The cause after the colon can change between two connection attempts.
        self.assertIn(alert["message"].partition(": ")[0][:30], " ".join(self.lab.pooldeck("doctor", code=None).split()))
        return alert

    def await_cause(self, subject: str, cause: str, timeout=CAUSE_SECONDS) -> dict:
        """Returns the alert whose ID starts with `subject` and whose message has `cause`. Call this right after injecting the fault."""
        started = time.monotonic()
        matches = lambda: [it for it in self.alerts().values() if it["id"].startswith(subject) and cause in it["message"]]
        alert = eventually(f"an alert says `{cause}`", matches, timeout, interval=2)[0]
        print(f"[{alert['id']} after {time.monotonic() - started:.0f} s: {alert['message']}; {alert['hint']}]", end=" ", flush=True)
        return alert

    def replay(self, server: str, fault: str, cause: str, manual_fix: str = ""):
        """Injects a fault and follows the alert's advice. `manual_fix` is for advice that leaves a step to the operator."""
        self.lab.sh(server, fault)
        hint = self.await_cause("", cause)["hint"]
        if manual_fix:
            self.lab.sh(server, manual_fix)
        for command in re.findall(r"`([^`]+)`", hint):
            program, *args = shlex.split(command)
            if program != "pooldeck":
                self.lab.sh(server, f"KUBECONFIG=/etc/kubernetes/admin.conf {command}")
            elif self.alerts():
                # The lab adds the store and the inventory itself.
                self.go(*shlex.split(re.sub(r"--(store|inventory) \S+", "", shlex.join(args))))
        self.await_healthy(150)

    def address(self, server: str) -> str:
        return dict(line.split()[:2] for line in self.lab.ctl("list").splitlines())[server]

    def await_healthy(self, timeout=REPORT_SECONDS):
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline and (self.state() != "ready" or self.alerts()):
            time.sleep(1)
        self.assertEqual((self.state(), self.alerts()), ("ready", {}))

    def start_pod(self, name: str, node: str, *command: str):
        overrides = f'{{"spec":{{"nodeName":"{node}","terminationGracePeriodSeconds":0}}}}'
        self.k("run", name, f"--image={IMAGES}/busybox:1", f"--overrides={overrides}", "--command", "--", *command)

    def await_pod(self, name: str):
        self.k("wait", "--for=condition=Ready", f"pod/{name}", "--timeout=90s")
