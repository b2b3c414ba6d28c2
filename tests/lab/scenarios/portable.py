#!/usr/bin/env python3
"""The packaged binary needs no glibc newer than 2.34, opens the demo and resolves a host name on Debian 12 and 13.

It packages POOLDECK. To test the `dist` profile, run assets/packaging/build first, and name its binary.
"""

import re
import unittest

from harness.lab import BINARY, LAB_SOURCE, Scenario, eventually, run

SERVERS = ("s01", "s90")


class Portable(Scenario):
    servers, named_servers = 1, SERVERS[1:]

    def test_1_package_is_installed(self):
        versions = re.findall(r"GLIBC_(\d+)\.(\d+)", run("readelf", "-V", BINARY)[0])
        self.assertLessEqual(max((int(major), int(minor)) for major, minor in versions), (2, 34))
        build = (LAB_SOURCE.parent.parent / "assets/packaging/build", "--binary", BINARY, "--output", self.lab.work, "deb")
        package = run(*build, env={"DPKG_DEB_COMPRESSOR_LEVEL": "0"})[0].split()[-1]
        for name in SERVERS:
            self.lab.ctl("inside", "scp", "-F", self.lab.dir / "ssh_config", package, f"{name}:/root/pooldeck.deb")
            self.lab.sh(name, "dpkg -i /root/pooldeck.deb")

    def test_2_demo_opens(self):
        for name in SERVERS:
            terminal = "script -qfc 'stty rows 24 cols 80; pooldeck demo' /root/screen"
            self.lab.sh(name, f'systemd-run -q -u dashboard -E TERM=xterm sh -c "sleep infinity | {terminal}"')
            eventually("the overview is drawn", lambda: self.lab.sh(name, "grep -a batch /root/screen | wc -c") != "0")
            self.lab.sh(name, "systemctl stop dashboard")

    def test_3_host_name_is_resolved(self):
        for name in SERVERS:
            self.lab.sh(name, "cd /root && pooldeck init s02=192.0.2.2")
            self.lab.sh(name, "systemd-run -q -u listener python3 -m http.server -b 127.0.0.9 8000")
            self.lab.sh(name, "echo 'receivers: {hook: {webhook: {url: \"http://hook.example:8000/\"}}}' >/root/store.notifications.yaml")
            self.lab.sh(name, "echo 127.0.0.9 hook.example >>/etc/hosts")
            # Python's server answers a POST with 501, which shows that the request arrived.
            eventually("the webhook is reached", lambda: "501" in self.lab.sh(name, "cd /root && pooldeck --store sqlite:store.db notify test 2>&1", code=1), 30)


if __name__ == "__main__":
    unittest.main(verbosity=2)
