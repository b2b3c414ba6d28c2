"""Runs the commands of a document as its reader would: as the ordinary user alice, in a terminal on a fresh server."""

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

import yaml

from .lab import ARTIFACTS, BINARY, LAB_SOURCE, Scenario, run

ROOT = LAB_SOURCE.parent.parent
HOST, SERVERS = "s07", ("s01", "s02", "s03")
PROMPT = "status=$? \\$ "
CONFIRMATIONS = {r"\[y/N\]": "y\n", 'type "web" to confirm:': "web\n"}


def commands(document: str) -> list[str]:
    """Returns the commands in a document's `sh` blocks. Each is one line, or has a here-document that ends with EOF."""
    blocks = re.findall(r"^```sh\n(.*?)^```", (ROOT / document).read_text(), re.S | re.M)
    return re.findall(r"^.*<<'EOF'\n(?:.*\n)*?EOF$|^.+$", "".join(blocks), re.M)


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


class WorkstationScenario(Scenario):
    """A lab in which alice, on `HOST`, manages `SERVERS`."""

    servers, named_servers = len(SERVERS), (HOST,)

    def copy(self, source, destination: str, *members: str):
        """Copies `members` of a directory, or all of it, into alice's home."""
        unpack = ["exec", HOST, "runuser", "-u", "alice", "--", "sh", "-c", f"mkdir -p ~/{destination} && tar -xC ~/{destination}"]
        pack = shlex.join(["tar", "-chC", str(source), *(members or ".")])
        run("bash", "-o", "pipefail", "-c", f"{pack} | {shlex.join([str(LAB_SOURCE / 'lab'), *unpack])}", env=self.lab.env)

    def authorize(self, server: str, user: str, key: str):
        self.lab.sh(server, f"useradd -m -s /bin/bash {user} && echo '{user} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{user}")
        self.lab.sh(server, f"runuser -l {user} -c \"mkdir -m 700 .ssh && echo '{key}' >.ssh/authorized_keys\"")

    def prepare_workstation(self):
        """Creates alice, gives her SSH access to the servers as `ops`, and installs kubectl in ~/.cargo/bin."""
        self.authorize(HOST, "alice", (self.lab.dir / "key.pub").read_text().strip())
        key = self.lab.sh(HOST, "runuser -l alice -c 'ssh-keygen -qt ed25519 -N \"\" -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub'")
        for server in SERVERS:
            self.authorize(server, "ops", key)
        self.copy(run(ARTIFACTS / "compile", "kubernetes")[0].strip(), ".cargo/bin", "kubectl")

    def install_binary(self):
        """Installs the binary under test in ~/.cargo/bin."""
        self.copy(BINARY.parent, ".cargo/bin", BINARY.name)
        if BINARY.name != "pooldeck":
            self.lab.sh(HOST, f"cd ~alice/.cargo/bin && mv {shlex.quote(BINARY.name)} pooldeck")

    def use_lab_sources(self, shell: Shell):
        """Adds the lab's mirror to the inventory that `pooldeck init` wrote, because the lab has no internet access."""
        variables = yaml.safe_load((self.lab.inventory / "hosts.yaml").read_text())["all"]["children"]["rack"]["vars"]
        sources = yaml.safe_dump({"pooldeck_kubernetes": variables["pooldeck_kubernetes"]}, default_flow_style=True, width=10_000)
        shell.run(f"mkdir -p inventory/group_vars && echo {shlex.quote(sources.strip())} >inventory/group_vars/all.yaml")
