#!/usr/bin/env python3
"""An ordinary user on a fresh server runs the README's commands in order, from `cargo run` to `pool destroy`.

The server gets the host's Rust toolchain and downloaded crates. With POOLDECK_README=installed, it gets the binary
under test instead, and the `cargo` commands are skipped.
"""

import os
import re
import unittest

# The README's servers are at 10.0.0.11 to 10.0.0.13. The harness reads this when it is imported.
os.environ["LAB_NET"] = "10.0.0"

from harness.documents import commands  # noqa: E402
from harness.lab import run  # noqa: E402
from harness.terminal import PROMPT, Terminal  # noqa: E402
from harness.workstation import HOST, ROOT, SERVERS, WorkstationScenario  # noqa: E402

COMPILES = os.environ.get("POOLDECK_README") != "installed"
BUILD_SECONDS = 90 * 60


class Readme(WorkstationScenario):
    def test_1_prerequisites(self):
        self.prepare_workstation()
        self.copy(ROOT, "pooldeck", *run("git", "-C", ROOT, "ls-files")[0].splitlines())
        if COMPILES:
            self.lab.ctl("install", HOST, "gcc", "libc6-dev")
            self.copy(run("rustc", "--print", "sysroot")[0].strip(), ".cargo", "bin", "lib")
            vendor = self.lab.work / "vendor"
            run("cargo", "vendor", "-q", "--locked", "--respect-source-config", "--manifest-path", ROOT / "Cargo.toml", vendor)
            (vendor / "config.toml").write_text('source.crates-io.replace-with = "lab"\nsource.lab.directory = ".cargo/vendor"\n')
            self.copy(self.lab.work, ".cargo", "vendor")
            self.lab.sh(HOST, "cd ~alice/.cargo && mv vendor/config.toml .")
        else:
            self.install_binary()

    def test_2_commands(self):
        terminal = self.log_in()
        terminal.run("cd pooldeck && TIMEFORMAT='seconds=%0R cpu=%0U+%0S'")
        all_commands = list(commands(ROOT / "README.md"))
        # This one needs a cluster, so it runs once the pool exists.
        preview = next(command for command in all_commands if "--kubeconfig" in command)
        all_commands.remove(preview)

        for command in all_commands:
            if command.startswith("cargo ") and not COMPILES:
                continue
            print(f"\n$ {command}", end=" ", flush=True)
            if command.startswith("cargo "):
                self.build(terminal, command)
                continue

            output = terminal.run(command)
            if command.startswith("pooldeck init"):
                self.use_lab_sources(terminal)
            elif command.startswith("kubectl"):
                self.assertEqual(output.count(" Ready "), 2, output)
                worker = next(line.split()[0] for line in output.splitlines() if " Ready " in line and "control-plane" not in line)
                self.assertIn(worker, terminal.run(preview.replace("cargo run --", "pooldeck").replace("NODE", worker)))
        self.assertEqual([self.lab.leftovers(server) for server in SERVERS], [[]] * len(SERVERS))

    def build(self, terminal: Terminal, command: str):
        """Runs a `cargo` command, and records its elapsed and CPU time."""
        terminal.start(f"time {command}")
        if command.endswith("demo"):
            # The dashboard has drawn the demo's pools once it shows the tag of `web`.
            self.assertIn("PROD", terminal.wait_for(f"PROD|{PROMPT.pattern}", BUILD_SECONDS))
            terminal.press("q")

        output = terminal.wait_for(r"seconds=\d+ .*\n" + PROMPT.pattern, BUILD_SECONDS)
        self.assertEqual(PROMPT.search(output)[1], "0", output[-8000:])
        elapsed, user, system = map(int, re.findall(r"seconds=(\d+) cpu=(\d+)\+(\d+)", output)[-1])
        self.count(f"cargo_{command.split()[1]}_seconds", elapsed)
        self.count(f"cargo_{command.split()[1]}_cpu_seconds", user + system)


if __name__ == "__main__":
    unittest.main(verbosity=2)
