#!/usr/bin/env python3
"""The exported roster with the real salt-ssh, which is installed from PyPI on first use. Needs no cluster."""

import json
import os
import pathlib
import sys
import unittest

from harness.lab import LAB_SOURCE, Scenario, run

SALT_VERSION = "3008.4"
CACHE = pathlib.Path(os.environ.get("POOLDECK_LAB_CACHE", pathlib.Path.home() / ".cache/pooldeck-lab"))
VENV = CACHE / f"salt-{SALT_VERSION}"


class SaltRoster(Scenario):
    servers, named_servers = 1, ("s05",)

    @classmethod
    def setUpClass(cls):
        if not (VENV / "bin/salt-ssh").exists():
            run(sys.executable, "-m", "venv", VENV)
            run(VENV / "bin/pip", "install", f"salt=={SALT_VERSION}")
        super().setUpClass()
        cls.salt_dir = cls.lab.work / "salt"
        cls.salt_dir.mkdir()
        (cls.salt_dir / "master").write_text(f"root_dir: {cls.salt_dir}\nssh_log_file: {cls.salt_dir}/log\n")

    def export(self) -> dict:
        """Writes the roster, and returns its JSON form."""
        self.stop_captain()
        self.lab.new_store()
        args = ("inventory", "export", "--format", "salt-roster")
        (self.salt_dir / "roster").write_text(run(*self.lab.command(*args), env=self.lab.env)[0])
        return self.lab.json(*args)

    def salt(self, *args, code=0) -> dict:
        salt_ssh = (VENV / "bin/salt-ssh", "-c", self.salt_dir, "--out=json", "--static")
        return json.loads(run(LAB_SOURCE / "lab", "inside", *salt_ssh, *args, code=code, stdin="", env=self.lab.env)[0])

    def set_variables(self, server: str, **variables):
        (self.lab.inventory / "host_vars").mkdir(exist_ok=True)
        (self.lab.inventory / f"host_vars/{server}.yaml").write_text(json.dumps(variables))

    def test_1_root_login_and_sudo(self):
        self.set_variables("s05", pooldeck_zone="no", pooldeck_labels={"disk": "ssd"})
        self.assertEqual(self.export()["s05"]["user"], "ops")
        self.assertEqual(self.salt("*", "cmd.run", "id -un"), {"s01": "root", "s05": "root"})
        self.assertEqual(
            self.salt("s05", "grains.get", "pooldeck")["s05"],
            {"pool": None, "role": None, "enabled": True, "zone": "no", "labels": {"disk": "ssd"}},
        )

    def test_2_bastion_with_user_and_key_from_the_ssh_configuration(self):
        config = self.lab.dir / "ssh_config"
        proxy = f"-F {config} -o 'ProxyCommand=ssh -F {config} -W %h:%p s01'"
        self.set_variables("s05", ansible_user=None, ansible_ssh_private_key_file=None, ansible_ssh_common_args=proxy)
        roster = self.export()
        self.assertEqual((roster["s05"]["user"], roster["s05"]["priv"]), (None, "agent-forwarding"))
        self.assertEqual(self.salt("s05", "cmd.run", "printenv SUDO_USER"), {"s05": "ops"})
        client = self.salt("s05", "--raw", "printenv SSH_CLIENT")["s05"]["stdout"].split()[0]
        self.assertEqual(client, roster["s01"]["host"])

    def test_3_changed_host_key_is_rejected_despite_a_lax_ssh_configuration(self):
        config = self.lab.work / "lax_ssh_config"
        config.write_text(f"StrictHostKeyChecking no\nInclude {self.lab.dir}/ssh_config\n")
        self.set_variables("s01", ansible_ssh_common_args=f"-F {config}")
        self.export()
        self.assertEqual(self.salt("s01", "test.ping"), {"s01": True})
        self.lab.ctl("rekey", "s01")
        self.assertIn("Host key verification failed", str(self.salt("s01", "test.ping", code=None)))


if __name__ == "__main__":
    unittest.main(verbosity=2)
