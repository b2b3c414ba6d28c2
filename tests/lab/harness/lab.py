"""Drives a lab from Python: servers, the pooldeck CLI and kubectl.

POOLDECK names the binary under test (default: target/release/pooldeck). See `lab help` for LAB_DIR and
LAB_NET. With POOLDECK_LAB_SHARED=DIR, a scenario that names its servers reinstalls only those in the lab at DIR,
and leaves the lab running. With POOLDECK_LAB_KEEP=1, a scenario leaves its lab running, and the next one with that
setting continues with the same servers and store.
"""

import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
import unittest
from contextlib import suppress


import yaml

from .observe import processes

LAB_SOURCE = pathlib.Path(__file__).resolve().parent.parent
ARTIFACTS, FIXTURES = LAB_SOURCE / "artifacts", LAB_SOURCE / "fixtures"
IMAGES = f"{os.environ.get('LAB_NET', '10.77.0')}.1:5000"
BINARY = pathlib.Path(os.environ.get("POOLDECK", LAB_SOURCE.parent.parent / "target/release/pooldeck")).resolve()
KUBECTL = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf")


class CheckFailed(AssertionError):
    """A command exited with an unexpected code, or a wait timed out."""


def run(*args, code=0, stdin=None, timeout=600, env=None):
    """Runs a command and returns (stdout, stderr). `code` is the expected exit code, or None for any."""
    return checked_output(execute(*args, stdin=stdin, timeout=timeout, env=env), code)


def execute(*args, stdin=None, timeout=600, env=None) -> subprocess.CompletedProcess:
    return subprocess.run(
        [str(arg) for arg in args],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=timeout,
        env={**os.environ, **(env or {})},
        check=False,
    )


def checked_output(result: subprocess.CompletedProcess, code):
    if code is not None and result.returncode != code:
        raise CheckFailed(
            f"{' '.join(result.args)}\nexit {result.returncode}, expected {code}\n{result.stdout}\n{result.stderr}"
        )
    return result.stdout, result.stderr


class Lab:
    """One scenario's lab, with its own inventory and store."""

    def __init__(self, name: str):
        self.shared = os.environ.get("POOLDECK_LAB_SHARED")
        self.keep = os.environ.get("POOLDECK_LAB_KEEP")
        self.dir = pathlib.Path(self.shared or os.environ.get("LAB_DIR", f"/var/tmp/pooldeck-test-{name}"))
        self.env = {"LAB_DIR": str(self.dir)}
        self.work = self.dir / name if self.shared else self.dir
        self.state = self.work / "state"
        self.inventory = self.work / "inventory"
        self.named = ()
        self.binary = BINARY

    def environment(self) -> dict[str, str]:
        return {**os.environ, **self.env}

    def ctl(self, *args, **options):
        return run(LAB_SOURCE / "lab", *args, env=self.env, **options)[0]

    def up(self, count: int, foreign=False, named=()):
        if self.keep and self.inventory.exists():
            return
        if self.shared:
            self.named = tuple(named)
            self.ctl("up", 0, *named)
            self.ctl("reset", *named)
            shutil.rmtree(self.work, ignore_errors=True)
            self.work.mkdir()
        else:
            self.ctl("down")
            self.ctl("up", count, *named)
        if foreign:
            self.ctl("foreign")
        self.new_store()
        self.ctl("inventory", self.inventory, *self.named)

    def down(self):
        if not self.shared and not self.keep:
            self.ctl("down")

    def new_store(self):
        shutil.rmtree(self.state, ignore_errors=True)
        self.state.mkdir(mode=0o700)

    def diagnostics(self) -> str:
        """Returns the host's load, pooldeck's status and logs, and each kubelet's last errors, for a failure report."""
        output = [f"load average: {pathlib.Path('/proc/loadavg').read_text()}"]
        for args in (["pool", "list"], ["alert", "list"], ["run", "list"]):
            output.append(f"$ pooldeck {' '.join(args)}\n" + self.pooldeck(*args, code=None, timeout=60))
        for run_ in self.json("run", "list", code=None).get("runs", []):
            if not run_["outcome"]:
                for subcommand in ("show", "logs"):
                    output.append(
                        f"$ pooldeck run {subcommand} {run_['id']}\n"
                        + self.pooldeck("run", subcommand, run_["id"], code=None, timeout=60)[-6000:]
                    )
        output.append("captain.log:\n" + (self.state / "captain.log").read_text()[-4000:])
        output += [self.kubelet_errors(line.split()[0]) for line in self.ctl("list").splitlines() if line.split()[2:3] == ["on"]]
        return "\n".join(output)

    def kubelet_errors(self, server: str) -> str:
        """Returns the last errors that a server's kubelet logged, under a heading."""
        script = "journalctl -u kubelet -n 2000 -o cat | grep -E '^[EF][0-9]{4} |NotReady' | tail -n 15 | cut -c 1-400"
        try:
            return f"kubelet errors on {server}:\n" + self.ctl("exec", server, "sh", "-c", script, code=None, timeout=20)
        except subprocess.TimeoutExpired:
            return f"kubelet errors on {server}: no response"

    def command(self, *args, inventory=None, state=None):
        """Returns the argv that runs pooldeck in the lab's network."""
        store = (state or self.state) / "pooldeck.db"
        return (
            LAB_SOURCE / "lab",
            "inside",
            self.binary,
            "--inventory",
            inventory or self.inventory,
            "--store",
            f"sqlite:{store}",
            *args,
        )

    def pooldeck(self, *args, code=0, timeout=900, stdin="", **paths):
        """Runs pooldeck and returns stdout followed by stderr."""
        out, err = self.run_accepting_harm(args, paths, code=code, timeout=timeout, stdin=stdin)
        return out + err

    def json(self, *args, code=0, **paths):
        return json.loads(self.run_accepting_harm((*args, "-o", "json"), paths, code=code, stdin="")[0])

    def run_accepting_harm(self, args, paths, code, **options):
        """Runs pooldeck. If a command with `--confirm` is refused for lack of a plan ID, runs what the hint says."""
        command = self.command(*args, **paths)
        result = execute(*command, env=self.env, **options)

        hint = re.search(r"hint: to accept that, (run|repeat the command with) `(.*)`", result.stderr)
        if hint and "--confirm" in args:
            words = shlex.split(hint[2])
            if hint[1] == "run":
                # The hint's command has absolute times, on which the ID depends, but no flags for output or waiting.
                flags = [arg for arg in args if arg in ("--wait", "--no-wait", "-v", "-o", "json")]
                words = [*command[:3], *words[1:], *flags]
            else:
                words = [*command, *words]
            result = execute(*words, env=self.env, **options)
        return checked_output(result, code)

    def sh(self, server: str, script: str, code=0) -> str:
        return self.ctl("exec", server, "sh", "-c", script, code=code).strip()

    def configure(self, settings: dict):
        """Adds to the `pooldeck_kubernetes` settings of the inventory. Earlier registry mirrors are kept."""
        hosts = self.inventory / "hosts.yaml"
        inventory = yaml.safe_load(hosts.read_text())
        current = inventory["all"]["children"]["rack"]["vars"]["pooldeck_kubernetes"]
        if "registry_mirrors" in settings:
            settings = settings | {"registry_mirrors": current.get("registry_mirrors", {}) | settings["registry_mirrors"]}
        current |= settings
        hosts.write_text(yaml.safe_dump(inventory))

    def serve_addon(self, name: str) -> dict:
        """Serves the images of an add-on, and returns the settings for `configure`."""
        return yaml.safe_load(run(ARTIFACTS / "serve-addon", name, env=self.env, timeout=1800)[0])

    def offer_packages(self, server: str, *packages: str):
        """Adds an apt source with these Debian packages to a server, without installing them."""
        codename = self.sh(server, ". /etc/os-release; echo $VERSION_CODENAME")
        repository = pathlib.Path(run(ARTIFACTS / "debian-packages", codename, "--reinstall", *packages)[0].strip())
        run("ln", "-sfn", repository, self.dir / "www" / repository.name)
        url = f"http://{IMAGES.split(':')[0]}:8080/{repository.name}"
        self.sh(server, f"echo 'deb [trusted=yes] {url} ./' >/etc/apt/sources.list.d/{repository.name}.list")

    def kubectl(self, server: str, *args, stdin=None, code=0) -> str:
        return self.ctl("exec", server, *KUBECTL, *args, stdin=stdin, code=code)

    def kubeconfig(self, pool: str, *args) -> str:
        return self.json("pool", "kubeconfig", pool, *args)["kubeconfig"]

    def admin_kubeconfig(self, pool: str) -> str:
        """Returns the permanent certificate, which unlike a grant stays valid after a restore."""
        return self.kubeconfig(pool, "--admin", "--confirm", pool)

    def nodes(self, server: str) -> dict[str, bool]:
        """The cluster's nodes and whether they are Ready."""
        found = {}
        for node in json.loads(self.kubectl(server, "get", "nodes", "-o", "json"))["items"]:
            found[node["metadata"]["name"]] = any(
                c["type"] == "Ready" and c["status"] == "True" for c in node["status"]["conditions"]
            )
        return found

    def control_planes(self) -> dict[str, str]:
        """Maps each pool to a control plane, using the hosts' claims instead of the store."""
        found = {}
        for server, claim in self.claims().items():
            if claim.get("role") == "control-plane":
                found[claim["pool"]] = server
        return found

    def servers(self) -> list[str]:
        return list(self.named) or [line.split()[0] for line in self.ctl("list").splitlines()]

    def claims(self) -> dict[str, dict[str, str]]:
        found = {}
        for server in self.servers():
            text = self.sh(server, "cat /var/lib/pooldeck/claim 2>/dev/null || true")
            if text:
                found[server] = dict(line.split("=", 1) for line in text.splitlines() if "=" in line)
        return found

    def members(self, pool: str) -> set[str]:
        return {server for server, claim in self.claims().items() if claim.get("pool") == pool}

    def pending_cleanup(self, server: str) -> str | None:
        """Returns the pool that the server left without a verified cleanup."""
        cleanup = self.json("server", "show", server)["pending_cleanup"]
        return cleanup and cleanup["pool"]

    def leftovers(self, server: str) -> list[str]:
        """Lists what Kubernetes or pooldeck left on a server. Empty if the server is clean."""
        checks = {
            "a process": "pgrep -l 'kubelet|kube-|etcd|coredns|containerd-shim'",
            "a claim": "cat /var/lib/pooldeck/claim",
            "a state backup": "ls /var/lib/pooldeck/copy.*",
            "kubeadm files": "find /etc/kubernetes -type f 2>/dev/null | grep -v /manifests/.kubelet-keep",
            "etcd's data": "ls -A /var/lib/etcd",
            "kubelet's data": "ls -A /var/lib/kubelet/pki /var/lib/kubelet/config.yaml",
            "pod network configuration": "ls -A /etc/cni/net.d; ip -br link show cni0; ip route | grep -v -e default -e 'scope link'",
            "firewall rules": "iptables-save | sed 's/\"[^\"]*\"//g' | grep -E 'KUBE-|CNI-|POOLDECK|--mark'",
            "local volumes": "ls -A /var/lib/pooldeck-volumes",
            "an audit log": "ls /var/log/kube-apiserver",
            "route_localnet enabled": "sysctl -n net.ipv4.conf.all.route_localnet | grep -vx 0",
            "mounts": "grep -E '/var/lib/kubelet|/run/containerd/io' /proc/mounts",
            "containers": "ctr -n k8s.io containers ls -q",
            "a load balancer": "pgrep -l 'haproxy|keepalived'; ls /etc/systemd/system/kube-api-*",
            "/etc/hosts entries": "grep pooldeck /etc/hosts",
        }
        return [
            f"{server} has {description}: {found}"
            for description, script in checks.items()
            if (found := self.sh(server, f"{script} 2>/dev/null || true"))
        ]


def eventually(description: str, condition, timeout=120, interval=0.5):
    """Polls `condition` until it returns a true value, and returns that value. Times are in seconds."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            if found := condition():
                return found
        except (CheckFailed, subprocess.SubprocessError, json.JSONDecodeError) as failure:
            found = failure
        if time.monotonic() > deadline:
            raise CheckFailed(f"timed out after {timeout} s waiting until {description}; last result: {found!r}")
        time.sleep(interval)


class Scenario(unittest.TestCase):
    """Tests that share one lab and run in name order. After a failure the rest are skipped.

    Missing text is the exception. It fails the scenario at its end, so that one slow run reports every changed message.
    """

    servers, foreign = 6, False
    named_servers: tuple[str, ...] = ()
    failed_test, passed = None, 0
    counters: dict[str, int] = {}
    missing_texts: tuple[str, ...] = ()

    @classmethod
    def setUpClass(cls):
        cls.lab = Lab(cls.__name__.lower())
        cls.addClassCleanup(cls.lab.down)
        cls.lab.up(cls.servers, cls.foreign, cls.named_servers)

    @classmethod
    def tearDownClass(cls):
        summary = {"passed": cls.passed, "violations": 0, **cls.counters}
        print("summary: " + " ".join(f"{name}={count}" for name, count in summary.items()), flush=True)
        if cls.missing_texts:
            raise CheckFailed("\n".join(cls.missing_texts))

    def assertIn(self, member, container, msg=None):
        if isinstance(container, str) and member not in container:
            type(self).missing_texts += (f"{self.id()}: {member!r} not found in:\n{container[-4000:]}\n{msg or ''}",)
        else:
            super().assertIn(member, container, msg)

    def captain_pid(self, *exclude: int) -> int:
        """Returns the PID of a controller that is not in `exclude`, or 0."""
        expected = {"captain", f"sqlite:{self.lab.state}/pooldeck.db"}
        pids = [pid for pid, args in processes().items() if args[0] == str(self.lab.binary) and expected <= {*args}]
        return next((pid for pid in pids if pid not in exclude), 0)

    def stop_captain(self):
        while pid := self.captain_pid():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            eventually("the controller exits", lambda: self.captain_pid() != pid, 60)

    def create(self, *args):
        """Creates the pool `web`, as soon as the servers have been probed."""
        request = ("pool", "create", "web", *args)
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--wait")

    def count(self, description: str, amount=1):
        type(self).counters = {**self.counters, description: self.counters.get(description, 0) + amount}

    def run(self, result=None):
        if type(self).failed_test:
            result.startTest(self)
            result.addSkip(self, f"after {type(self).failed_test}")
            result.stopTest(self)
            return
        before, started = len(result.failures) + len(result.errors), time.monotonic()
        super().run(result)
        print(f"    {time.monotonic() - started:.0f} s", file=sys.stderr, flush=True)
        if len(result.failures) + len(result.errors) == before:
            type(self).passed += 1
        else:
            type(self).failed_test = self.id()
            try:
                print(self.lab.diagnostics(), file=sys.stderr, flush=True)
            except (CheckFailed, OSError, subprocess.SubprocessError, ValueError) as failure:
                print(f"failed to collect diagnostics: {failure}", file=sys.stderr)
