"""Interactive SSH sessions to the controller's host, for testing dropped connections."""

import os
import pathlib
import signal
import subprocess
from contextlib import suppress

from .lab import BINARY, LAB_SOURCE, CheckFailed, Lab, eventually, run
from .observe import descendants, processes

PORT = 2222


class SshSessions:
    """A private sshd in the lab's network, with one tmux terminal per session."""

    def __init__(self, lab: Lab):
        self.lab, self.dir = lab, lab.dir / "sessions"
        self.socket = f"pooldeck-{os.getpid()}"
        self.dir.mkdir(mode=0o700, exist_ok=True)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.dir / "host_key")
        known = (self.dir / "host_key.pub").read_text()
        (self.dir / "known_hosts").write_text(f"[127.0.0.1]:{PORT} {known}")
        (self.dir / "sshd_config").write_text(
            f"Port {PORT}\nListenAddress 127.0.0.1\nHostKey {self.dir}/host_key\nAuthorizedKeysFile {lab.dir}/key.pub\n"
            "PidFile none\nStrictModes no\nPermitRootLogin yes\nUsePAM no\n"
        )
        pathlib.Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
        with (self.dir / "log").open("w") as log:
            self.sshd = subprocess.Popen(
                [LAB_SOURCE / "lab", "inside", "/usr/sbin/sshd", "-D", "-e", "-f", self.dir / "sshd_config"],
                env={**os.environ, **lab.env},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        eventually("sshd listens", lambda: "listening" in (self.dir / "log").read_text(), 20)

    def log_in(self, name: str, *args, size=(110, 32)):
        """Opens a session that runs `pooldeck ARGS`, if given, and then the dashboard."""
        line = lambda *more: " ".join(
            str(arg)
            for arg in (
                BINARY,
                "--inventory",
                self.lab.inventory,
                "--store",
                f"sqlite:{self.lab.state}/pooldeck.db",
                *more,
            )
        )
        script = self.dir / f"{name}.sh"
        first_command = f"{line(*args)}\n" if args else ""
        script.write_text(
            f"export POOLDECK_SSH_CONFIG={self.lab.dir}/ssh_config XDG_CONFIG_HOME={self.dir}\n{first_command}exec {line()}\n"
        )
        ssh = (
            "ssh",
            "-F",
            "none",
            "-tt",
            "-p",
            PORT,
            "-i",
            self.lab.dir / "key",
            "-o",
            "IdentitiesOnly=yes",
            "-o",
            "BatchMode=yes",
            "-o",
            f"UserKnownHostsFile={self.dir}/known_hosts",
            "root@127.0.0.1",
            "sh",
            script,
        )
        run(
            "tmux",
            "-L",
            self.socket,
            "-f",
            "/dev/null",
            "new-session",
            "-d",
            "-s",
            name,
            "-x",
            size[0],
            "-y",
            size[1],
            f"env {' '.join(f'{key}={value}' for key, value in self.lab.env.items())} {LAB_SOURCE}/lab inside {' '.join(map(str, ssh))}; sleep 600",
        )

    def screen(self, name: str) -> str:
        return run("tmux", "-L", self.socket, "capture-pane", "-p", "-t", name)[0]

    def press(self, name: str, key: str):
        run("tmux", "-L", self.socket, "send-keys", "-t", name, key)

    def shows(self, name: str, *texts: str) -> bool:
        """For use with `eventually`: raises with the screen's contents unless it shows one of `texts`."""
        screen = self.screen(name)
        if not any(text in screen for text in texts):
            raise CheckFailed(screen)
        return True

    def dashboards(self) -> list[int]:
        """Returns the PIDs of the dashboards that use this store."""
        store = f"sqlite:{self.lab.state}/pooldeck.db"
        return [
            pid
            for pid, args in processes().items()
            if args[0] == str(BINARY) and store in args and not {"captain", "pool"} & {*args}
        ]

    def hang_up(self):
        """Kills all sessions without a clean shutdown, like a network outage."""
        known = processes()
        for pid in descendants(self.sshd.pid):
            if known.get(pid, [""])[0].startswith(("sshd: ", "sshd-session: ")) and "[listener]" not in known[pid][0]:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def close(self):
        run("tmux", "-L", self.socket, "kill-server", code=None)
        for pid in [*descendants(self.sshd.pid), self.sshd.pid]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.sshd.wait()
