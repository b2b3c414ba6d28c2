#!/usr/bin/env python3
"""An ordinary user on a fresh server runs the README's commands in order, from `cargo run` to `pool destroy`.

The server gets the host's Rust toolchain and downloaded crates. With POOLDECK_README=installed, it gets the binary
under test instead, and the `cargo` commands are skipped.
"""

import fcntl
import os
import pty
import re
import select
import shlex
import struct
import subprocess
import termios
import time
import unittest

# The README's servers are at 10.0.0.11 to 10.0.0.13. The harness reads this when it is imported.
os.environ["LAB_NET"] = "10.0.0"

import yaml  # noqa: E402

from harness.lab import ARTIFACTS, BINARY, LAB_SOURCE, Scenario, run  # noqa: E402

ROOT = LAB_SOURCE.parent.parent
HOST, SERVERS = "s07", ("s01", "s02", "s03")
COMPILES = os.environ.get("POOLDECK_README") != "installed"
PROMPT = "status=$? \\$ "


def commands() -> list[str]:
    blocks = re.findall(r"^```sh\n(.*?)^```", (ROOT / "README.md").read_text(), re.S | re.M)
    return [line for block in blocks for line in block.splitlines()]


class Shell:
    """A login shell on a lab server, in a terminal."""

    def __init__(self, lab, user: str):
        self.terminal, child = pty.openpty()
        fcntl.ioctl(child, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
        command = [LAB_SOURCE / "lab", "ssh", HOST, "-tt", "-l", user]
        environment = lab.environment() | {"TERM": "xterm-256color"}
        self.process = subprocess.Popen(command, stdin=child, stdout=child, stderr=child, env=environment)
        os.close(child)
        self.run(f"PS1={shlex.quote(PROMPT)}")

    def run(self, line: str, answers: dict[str, str] = {}, timeout=5400) -> str:
        """Types a command, answers its questions, and returns its output. Fails unless it exits with 0."""
        os.write(self.terminal, f"{line}\n".encode())
        output, answered, deadline = "", 0, time.monotonic() + timeout
        while not (ended := re.search(r"status=(\d+) \$ $", output)):
            assert time.monotonic() < deadline, f"`{line}` timed out:\n{output[-4000:]}"
            if select.select([self.terminal], [], [], 1)[0]:
                output += os.read(self.terminal, 65536).decode(errors="replace")
            for question, answer in answers.items():
                if re.search(question, output[answered:]):
                    answered = len(output)
                    os.write(self.terminal, answer.encode())
        assert ended[1] == "0", f"`{line}` exited with {ended[1]}:\n{output[-8000:]}"
        return output

    def close(self):
        self.process.kill()
        self.process.wait()
        os.close(self.terminal)


class Readme(Scenario):
    servers, named_servers = len(SERVERS), (HOST,)

    def copy(self, source, destination: str, *members: str):
        """Copies `members` of a directory, or all of it, into alice's home."""
        unpack = ["exec", HOST, "runuser", "-u", "alice", "--", "sh", "-c", f"mkdir -p ~/{destination} && tar -xC ~/{destination}"]
        pack = shlex.join(["tar", "-chC", str(source), *(members or ".")])
        run("bash", "-o", "pipefail", "-c", f"{pack} | {shlex.join([str(LAB_SOURCE / 'lab'), *unpack])}", env=self.lab.env)

    def authorize(self, server: str, user: str, key: str):
        self.lab.sh(server, f"useradd -m -s /bin/bash {user} && echo '{user} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{user}")
        self.lab.sh(server, f"runuser -l {user} -c \"mkdir -m 700 .ssh && echo '{key}' >.ssh/authorized_keys\"")

    def test_1_prerequisites(self):
        self.authorize(HOST, "alice", (self.lab.dir / "key.pub").read_text().strip())
        key = self.lab.sh(HOST, "runuser -l alice -c 'ssh-keygen -qt ed25519 -N \"\" -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub'")
        for server in SERVERS:
            self.authorize(server, "ops", key)
        self.copy(ROOT, "pooldeck", *run("git", "-C", ROOT, "ls-files")[0].splitlines())
        self.copy(run(ARTIFACTS / "compile", "kubernetes")[0].strip(), ".cargo/bin", "kubectl")
        if COMPILES:
            self.lab.ctl("install", HOST, "gcc", "libc6-dev")
            self.copy(run("rustc", "--print", "sysroot")[0].strip(), ".cargo", "bin", "lib")
            vendor = self.lab.work / "vendor"
            run("cargo", "vendor", "-q", "--locked", "--respect-source-config", "--manifest-path", ROOT / "Cargo.toml", vendor)
            (vendor / "config.toml").write_text('source.crates-io.replace-with = "lab"\nsource.lab.directory = ".cargo/vendor"\n')
            self.copy(self.lab.work, ".cargo", "vendor")
            self.lab.sh(HOST, "cd ~alice/.cargo && mv vendor/config.toml .")
        else:
            self.copy(BINARY.parent, ".cargo/bin", BINARY.name)

    def test_2_commands(self):
        shell = Shell(self.lab, "alice")
        self.addCleanup(shell.close)
        shell.run("cd pooldeck && PATH=~/.cargo/bin:$PATH TIMEFORMAT='cpu=%0U+%0S'")
        for line in commands():
            if line.startswith("cargo ") and not COMPILES:
                continue
            print(f"\n$ {line}", end=" ", flush=True)
            if line.startswith("cargo "):
                # The dashboard has drawn the demo's pools once it shows the tag of `web`.
                output = shell.run(f"time {line}", {"PROD": "q"} if line.endswith("demo") else {})
                self.count(f"cargo_{line.split()[1]}_cpu_seconds", sum(map(int, re.findall(r"cpu=(\d+)\+(\d+)", output)[-1])))
                continue
            output = shell.run(line, {r"\[y/N\]": "y\n", 'type "web" to confirm:': "web\n"})
            if line.startswith("pooldeck init"):
                shell.run(f"mkdir -p inventory/group_vars && echo {shlex.quote(self.lab_sources())} >inventory/group_vars/all.yaml")
            elif line.startswith("kubectl"):
                self.assertEqual(output.count(" Ready "), 2, output)
        self.assertEqual([self.lab.leftovers(server) for server in SERVERS], [[]] * len(SERVERS))

    def lab_sources(self) -> str:
        """Returns the one setting that the README does not have: the lab has no access to the internet."""
        variables = yaml.safe_load((self.lab.inventory / "hosts.yaml").read_text())["all"]["children"]["rack"]["vars"]
        return yaml.safe_dump({"pooldeck_kubernetes": variables["pooldeck_kubernetes"]}, default_flow_style=True, width=10_000).strip()


if __name__ == "__main__":
    unittest.main(verbosity=2)
