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

from harness.lab import run  # noqa: E402
from harness.workstation import CONFIRMATIONS, HOST, ROOT, SERVERS, Shell, WorkstationScenario, commands  # noqa: E402

COMPILES = os.environ.get("POOLDECK_README") != "installed"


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
        shell = Shell(self.lab, "alice")
        self.addCleanup(shell.close)
        shell.run("cd pooldeck && PATH=~/.cargo/bin:$PATH TIMEFORMAT='cpu=%0U+%0S'")
        for line in commands("README.md"):
            if line.startswith("cargo ") and not COMPILES:
                continue
            print(f"\n$ {line}", end=" ", flush=True)
            if line.startswith("cargo "):
                # The dashboard has drawn the demo's pools once it shows the tag of `web`.
                output = shell.run(f"time {line}", {"PROD": "q"} if line.endswith("demo") else {})
                self.count(f"cargo_{line.split()[1]}_cpu_seconds", sum(map(int, re.findall(r"cpu=(\d+)\+(\d+)", output)[-1])))
                continue
            output = shell.run(line, CONFIRMATIONS)
            if line.startswith("pooldeck init"):
                self.use_lab_sources(shell)
            elif line.startswith("kubectl"):
                self.assertEqual(output.count(" Ready "), 2, output)
        self.assertEqual([self.lab.leftovers(server) for server in SERVERS], [[]] * len(SERVERS))


if __name__ == "__main__":
    unittest.main(verbosity=2)
