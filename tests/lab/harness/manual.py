"""A person who has the text of `run by-hand` and no pooldeck: types its commands as root into a shell of the server that each names."""

import os
import pty
import re
import subprocess
import termios
import threading
from contextlib import suppress

from .lab import LAB_SOURCE, CheckFailed, Lab, eventually

# Words of the text that a person obeys, and not the shell.
LOOK_AGAIN = "look at `done when` again"
IN_CONTAINERS = "--ignore-preflight-errors=SystemVerification"


class Login:
    """A shell at a terminal that stays open: what was set is still set, what is pasted is read, and a `!` in the wrong place calls up history."""

    def __init__(self, lab: Lab, server: str):
        self.server, self.typed = server, 0
        keys, terminal = pty.openpty()
        mode = termios.tcgetattr(terminal)
        mode[1] &= ~termios.OPOST
        mode[3] &= ~termios.ECHO
        termios.tcsetattr(terminal, termios.TCSANOW, mode)
        self.shell = subprocess.Popen(
            [LAB_SOURCE / "lab", "exec", server, "bash", "--noediting", "-i"],
            env={**os.environ, **lab.env},
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
            start_new_session=True,
        )
        os.close(terminal)
        self.keys = os.fdopen(keys, "r+b", buffering=0)
        self.types("PS1= PS2=")

    def types(self, commands: str, timeout=900) -> tuple[int, str]:
        """What `echo $?` says after these commands, and all that was printed."""
        self.typed += 1
        mark, output = f"typed {self.typed}:", b""
        end = re.compile(rf"^{mark} (\d+)\n".encode(), re.MULTILINE)
        late = threading.Timer(timeout, self.shell.kill)
        late.start()
        text = f"{commands}\nprintf '\\n%s %s\\n' '{mark}' $?\n".encode()
        # Typed beside what is read: a terminal takes no more than a page ahead.
        typing = threading.Thread(
            target=lambda: [self.keys.write(line) for line in text.splitlines(keepends=True)], daemon=True
        )
        typing.start()
        with suppress(OSError):
            while more := self.keys.read(65536):
                output += more
                if found := end.search(output):
                    late.cancel()
                    return int(found[1]), output[: found.start()].decode(errors="replace").strip()
        late.cancel()
        raise CheckFailed(
            f"{self.server}: the shell ended, or did not come back within {timeout} s, after\n{commands}\n{output.decode(errors='replace')}"
        )

    def close(self):
        self.shell.kill()
        self.shell.wait()
        self.keys.close()


class ManualOperator:
    """Finishes a run, or takes it back. `text` is what a person reads, `run by-hand` as it is printed."""

    def __init__(self, lab: Lab, text: str):
        self.lab, self.logins, self.done, self.found = lab, {}, [], []
        line = lambda spawn: next(line for line in text.splitlines() if line.startswith(spawn))
        self.running_steps, self.kubeconfig = line("systemctl list-units"), line("export KUBECONFIG")

    def at(self, server: str) -> Login:
        if server not in self.logins:
            login = self.logins[server] = Login(self.lab, server)
            eventually(
                f"nothing works on {server} any more", lambda: "running" not in login.types(self.running_steps)[1], 600
            )
            login.types(self.kubeconfig)
        return self.logins[server]

    def goes(self, way: dict, leaves):
        """Every step of a way in order, but for those that are left to a captain."""
        for part in way["parts"]:
            for step in part["steps"]:
                if not leaves(part["server"], step):
                    self.does(part["server"], step)

    def does(self, server: str, step: dict):
        name = f"{step['action']} of {server}" + (" taken back" if step["verb"] == "undo" else "")
        is_so = lambda: self.at(step["on"]).types(step["done_when"])
        if is_so()[0] == 0:
            self.found.append(name)
            return
        secret, output = "", []
        for block in step["blocks"]:
            commands = block["commands"]
            if IN_CONTAINERS in block["say"]:
                commands = re.sub(r"kubeadm (init|join) ", rf"kubeadm \1 {IN_CONTAINERS} ", commands)
            if commands.startswith("read "):
                commands += f"\n{secret}"
            answer = self.at(block["on"]).types(commands)[1]
            if "kubeadm join " in answer and block["on"] != step["on"]:
                secret = answer[answer.index("kubeadm join ") :].splitlines()[0]
            output.append(f"$ on {block['on']}: {block['say']}\n{commands}\n{answer}")
            if "STOP:" in answer or "event not found" in answer:
                raise CheckFailed(f"{name}:\n{output[-1]}")
            if LOOK_AGAIN in block["say"] and is_so()[0] == 0:
                break
        code, answer = is_so()
        if code != 0:
            raise CheckFailed(f"{name}: not done, after\n{''.join(output)[-6000:]}\n$ {step['done_when']}\n{answer}")
        self.done.append(name)

    def close(self):
        for login in self.logins.values():
            login.close()
