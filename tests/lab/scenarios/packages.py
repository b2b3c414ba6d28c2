#!/usr/bin/env python3
"""Builds the packages, installs the .deb on s01 and runs the captain there against s02. Needs no cluster.

The host needs dpkg-dev and rpm.
"""

import contextlib
import gzip
import json
import pathlib
import re
import shlex
import sqlite3
import unittest

from harness.lab import BINARY, LAB_SOURCE, Scenario, eventually, run

BUILD = LAB_SOURCE.parent.parent / "assets/packaging/build"
AS_CAPTAIN = "sudo -iu pooldeck"


class Packages(Scenario):
    servers = 2

    def host(self, script: str, code=0) -> str:
        return self.lab.sh("s01", script, code=code)

    def operator(self, command: str) -> dict:
        """Runs pooldeck on s01 as a user who is only a member of the group."""
        return json.loads(self.host(f"runuser -l alice -c {shlex.quote(f'pooldeck {command} -o json')}"))

    def unit(self, name: str) -> str:
        return self.host(f"systemctl show --value -p {name} pooldeck")

    def upload(self, package: pathlib.Path):
        run(LAB_SOURCE / "lab", "inside", "scp", "-F", self.lab.dir / "ssh_config", package, "s01:/root", env=self.lab.env)

    def install(self, warning: str | None = None):
        output = self.host(f"dpkg -i /root/{self.deb.name} 2>&1")
        self.assertEqual(re.findall(r"^warning: pooldeck.service ([^,\n]*)", output, re.M), [warning] if warning else [])

    def place_store(self, name: str, version: int):
        """Copies the oldest recorded store to the service's directory, with `version` as its format."""
        file = self.lab.work / name
        file.write_bytes(gzip.decompress((LAB_SOURCE.parent / "cli/stores/format-19.db.gz").read_bytes()))
        with contextlib.closing(sqlite3.connect(file)) as store:
            store.execute(f"PRAGMA user_version = {version}")
            store.execute("PRAGMA journal_mode = wal")
        self.upload(file)
        self.host(f"rm -f /var/lib/pooldeck/{name}* && install -o pooldeck -g pooldeck -m 660 /root/{name} /var/lib/pooldeck")

    def set_variables(self, file: str, **variables):
        directory = "/etc/pooldeck/inventory/host_vars/s02"
        self.host(f"mkdir -p {directory} && echo {shlex.quote(json.dumps(variables))} >{directory}/{file}.yaml")

    def assert_captain_works(self):
        eventually("s02 passes preflight", lambda: self.operator("server check s02")["servers"], 60)
        self.assertEqual(self.host(f"ps -o user= -p {self.unit('MainPID')}"), "pooldeck")

    def assert_state_is_kept(self):
        self.assertEqual(self.host("pgrep -x pooldeck || ls /usr/bin/pooldeck /etc/systemd/system/*/pooldeck.service", code=2), "")
        self.host("ls /var/lib/pooldeck/pooldeck.db ~pooldeck/.ssh/id_ed25519 /etc/pooldeck/inventory/hosts.yaml")

    def test_1_build(self):
        binary = self.lab.work / "pooldeck"
        run("strip", "-o", binary, BINARY)
        fast = {"DPKG_DEB_COMPRESSOR_LEVEL": "0"}
        built = run(BUILD, "--binary", binary, "--output", self.lab.work, env=fast)[0].split()
        paths = {pathlib.Path(it).suffix: pathlib.Path(it) for it in built}
        type(self).deb, type(self).rpm = paths[".deb"], paths[".rpm"]
        type(self).tarball = paths[".gz"]
        self.assertEqual(run("sh", "-c", f"cd {self.lab.work} && sha256sum --check SHA256SUMS")[0].count("OK"), 3)

    def test_2_installation_starts_nothing(self):
        self.upload(self.deb)
        self.install()
        self.assertEqual((self.unit("ActiveState"), self.unit("UnitFileState")), ("inactive", "disabled"))
        self.assertEqual(self.host("stat -c '%a %G' /var/lib/pooldeck"), "2770 pooldeck")
        self.assertEqual(self.host("systemd-analyze verify --man=no /usr/lib/systemd/system/pooldeck*.service 2>&1"), "")

        self.host("systemctl start pooldeck")
        self.assertEqual(self.unit("ActiveState"), "inactive")
        eventually("the journal has the reason", lambda: "inventory does not exist" in self.host("journalctl -u pooldeck"))
        self.assertEqual(self.host("ls -A /var/lib/pooldeck"), "")

    def test_3_captain_runs_as_a_service(self):
        # These are the steps of docs/guides/install.md.
        variables = self.lab.json("inventory", "export", "--host", "s02")
        login = f"root@{variables['ansible_host']}"
        self.host(f"{AS_CAPTAIN} ssh-keygen -q -t ed25519 -f .ssh/id_ed25519 </dev/null")
        key = self.host("cat ~pooldeck/.ssh/id_ed25519.pub")
        self.lab.sh("s02", f"echo '{key}' >>/root/.ssh/authorized_keys")
        self.host(f"pooldeck init --inventory /etc/pooldeck/inventory s02={login}")
        self.set_variables("sources", pooldeck_kubernetes=variables["pooldeck_kubernetes"])
        self.host("echo POOLDECK_VIEW_GROUP=pooldeck-wall >>/etc/default/pooldeck")
        self.host("useradd --create-home --groups pooldeck alice && systemctl enable --now pooldeck")
        eventually("the captain lists s02", lambda: self.operator("server list")["servers"], 60)
        self.host(f"{AS_CAPTAIN} pooldeck server trust s02 --yes")
        self.assert_captain_works()
        self.host("runuser -u alice -- cat ~pooldeck/.ssh/id_ed25519", code=1)
        eventually("the wall can read the view", lambda: self.host("runuser -u pooldeck-wall -- cat /run/pooldeck-wall/view.json"))

        # s02 is its own bastion, because ssh needs the user's shell to use one.
        self.set_variables("bastion", ansible_ssh_common_args=f"-o 'ProxyCommand=ssh -W %h:%p {login}'")
        eventually("the captain has the bastion", lambda: "-W" in self.host("pgrep -au pooldeck -x ssh"))
        self.assert_captain_works()
        self.assertEqual(self.operator("server prewarm s02 --yes --wait")["run"]["outcome"], "succeeded")
        self.lab.sh("s02", "kubeadm version")

    def test_4_upgrade_and_reboot_restart_the_captain(self):
        before = self.unit("MainPID")
        self.install()
        self.assertNotEqual(self.unit("MainPID"), before)
        self.assertIn("\nPOOLDECK_VIEW_GROUP", self.host("cat /etc/default/pooldeck"))
        self.assert_captain_works()
        self.lab.ctl("reboot", "s01")
        self.assert_captain_works()

    def test_5_package_keeps_a_captain_whose_store_it_cannot_read(self):
        # The check reads the service's settings again, but the running captain does not.
        self.host("cp -p /etc/default/pooldeck /root/settings && echo POOLDECK_STORE=sqlite:/var/lib/pooldeck/other.db >>/etc/default/pooldeck")
        self.place_store("other.db", 99)
        before = self.unit("MainPID")
        self.install("was not restarted")
        self.assertEqual(self.unit("MainPID"), before)
        self.assertIn("written by a newer pooldeck", self.host("journalctl -u pooldeck-check-store"))

        # The recorded store is the demo's, which a captain upgrades and then refuses to serve.
        self.place_store("other.db", 19)
        self.install("exited after its restart")
        eventually("the captain upgrades the store", lambda: "upgraded the store" in self.host("journalctl -u pooldeck"))
        self.host("ls /var/lib/pooldeck/other.format-19-*.db")
        self.host("mv /root/settings /etc/default/pooldeck && systemctl restart pooldeck")
        self.assert_captain_works()

    def test_6_purge_keeps_the_state(self):
        self.host("dpkg --purge pooldeck")
        self.assert_state_is_kept()

    def test_7_rpm_has_the_same_files_and_takes_over_the_state(self):
        listing = run("dpkg-deb", "--contents", self.deb)[0].splitlines()
        in_deb = {line.split()[-1][1:] for line in listing if line.startswith("-")}
        listing = run("rpm", "-qplv", self.rpm)[0].splitlines()
        in_rpm = {line.split()[-1] for line in listing if line.startswith("-")}
        zsh = {"/usr/share/zsh/vendor-completions/_pooldeck", "/usr/share/zsh/site-functions/_pooldeck"}
        self.assertEqual(in_deb ^ in_rpm, zsh)
        self.assertIn("/usr/share/man/man1/pooldeck-pool-create.1.gz", in_rpm)
        self.assertIn("libc.so.6", run("rpm", "-qp", "--requires", self.rpm)[0])

        # Debian's packages are not in the RPM database.
        self.lab.ctl("install", "s01", "rpm")
        self.upload(self.rpm)
        self.host(f"rpm --install --nodeps /root/{self.rpm.name} && systemctl enable --now pooldeck")
        self.assert_captain_works()
        self.assertEqual(len(self.operator("run list")["runs"]), 1)
        self.host("rpm --erase pooldeck")
        self.assert_state_is_kept()

    def test_8_tarball_takes_over_the_state(self):
        # These are the steps of docs/guides/install.md.
        self.upload(self.tarball)
        self.host(f"tar -xf /root/{self.tarball.name} -C /usr/local --strip-components 1 --no-overwrite-dir")
        self.host("install -m 600 /usr/local/share/pooldeck/pooldeck.env /etc/default/pooldeck")
        self.host("systemd-sysusers && systemd-tmpfiles --create pooldeck.conf && systemctl daemon-reload")
        self.host("systemctl enable --now pooldeck")
        self.assert_captain_works()


if __name__ == "__main__":
    unittest.main(verbosity=2)
