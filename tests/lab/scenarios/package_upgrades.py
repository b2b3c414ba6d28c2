#!/usr/bin/env python3
"""`pool upgrade --runc --load-balancer` on three control planes and a worker, while a client writes through the virtual IP.

The new packages are Debian's own with a higher version number.
"""

import os
import unittest

from harness.lab import IMAGES, Scenario, eventually, run
from harness.writer import Writer

VIP = f"{os.environ.get('LAB_NET', '10.77.0')}.211"
CONTROL_PLANES, WORKER = ["s11", "s12", "s13"], "s14"
REPOSITORY = f"http://{IMAGES.split(':')[0]}:8080"
PACKAGES = ("runc", "haproxy", "keepalived")
# Debian's containerd is too old, so the mirror's is installed under that name, with Debian's runc.
INSTALL_DISTRIBUTION_CONTAINERD = """
set -e
cd /var/lib
dpkg-deb -R containerd.deb containerd-package
rm containerd-package/usr/bin/runc
sed -i -E 's/^Package: .*/Package: containerd/; s/^Depends: .*/&, runc/; /^(Conflicts|Provides|Replaces):/d' containerd-package/DEBIAN/control
dpkg-deb -Znone -b containerd-package containerd.deb
dpkg -i runc.deb containerd.deb
"""
FAIL_AN_UPDATE = r"""
mkdir -p /tmp/broken/DEBIAN && cd /tmp
printf 'Package: broken\nVersion: 1\nArchitecture: all\nMaintainer: lab\nDescription: test\n' >broken/DEBIAN/control
printf '#!/bin/sh\nexit 1\n' >broken/DEBIAN/postinst && chmod +x broken/DEBIAN/postinst
dpkg-deb -b broken && ! dpkg -i broken.deb
"""


class PackageUpgrades(Scenario):
    servers, named_servers = 0, (*CONTROL_PLANES, WORKER)

    def package(self, pattern: str):
        (path,) = (self.lab.dir / "www").glob(pattern)
        return path

    def offers(self) -> dict[str, list[str]]:
        components = self.lab.json("pool", "upgrade", "web", "--list")["components"]
        return {it["name"]: [choice["version"] for choice in it["available"]] for it in components if it["name"] in PACKAGES}

    def test_1_create(self):
        for name in self.named_servers:
            # The distribution's mirrors are unreachable from the lab.
            self.lab.sh(name, "rm -f /etc/apt/sources.list.d/*; : >/etc/apt/sources.list")
        files = self.lab.dir / f"servers/{WORKER}/var-lib"
        run("cp", self.package("runc_*.deb"), files / "runc.deb")
        run("cp", self.package("containerd/pool/*.deb"), files / "containerd.deb")
        self.lab.sh(WORKER, INSTALL_DISTRIBUTION_CONTAINERD)
        planes = [word for name in CONTROL_PLANES for word in ("--control-plane-server", name)]
        request = ("pool", "create", "web", *planes, "--server", WORKER, "--vip", VIP)
        eventually("the pool can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"), 300)
        self.lab.pooldeck(*request, "--yes", "--wait")

    def test_2_new_packages_are_listed(self):
        repository = self.lab.dir / "www/updates"
        repository.mkdir()
        for name in PACKAGES:
            tree = self.lab.dir / f"package-{name}"
            run("dpkg-deb", "-R", self.package(f"{name}_*.deb"), tree)
            run("sed", "-i", "s/^Version: .*/&+lab1/", tree / "DEBIAN/control")
            run("dpkg-deb", "-Znone", "--root-owner-group", "--build", tree, repository)
        run("sh", "-c", 'cd "$0" && apt-ftparchive packages . >Packages', repository)
        for name in self.named_servers:
            self.lab.sh(name, f"echo 'deb [trusted=yes] {REPOSITORY}/updates ./' >/etc/apt/sources.list")
        offers = eventually("every package is offered", lambda: all((offers := self.offers()).values()) and offers, 120, 3)
        self.assertEqual({name: version[-5:] for name, (version,) in offers.items()}, dict.fromkeys(PACKAGES, "+lab1"))

    def test_3_upgrade_loses_no_write(self):
        with Writer(self.lab, "web") as writer:
            self.lab.pooldeck("pool", "upgrade", "web", "--runc", "--load-balancer", "--confirm", "web", "--wait")
        print(f"longest gap {writer.longest_gap():.1f} s", flush=True)
        self.count("writes", len(writer.acknowledged))
        self.assertEqual(writer.lost(), [])
        self.assertLess(writer.longest_gap(), 15)

        self.assertIn("+lab1", self.lab.sh(WORKER, "dpkg-query -W runc"))
        for name in CONTROL_PLANES:
            self.assertEqual(self.lab.sh(name, "dpkg-query -W haproxy keepalived").count("+lab1"), 2)
            for service in ("haproxy", "keepalived"):
                program = self.lab.sh(name, f"readlink /proc/$(systemctl show -p MainPID --value kube-api-{service})/exe")
                self.assertEqual(program, f"/usr/sbin/{service}")
            # The packages' own services must stay off.
            self.assertNotIn("active", self.lab.sh(name, "systemctl is-active haproxy keepalived || :").split())
        self.assertEqual(sum(bool(self.lab.sh(name, f"ip -o addr show to {VIP}")) for name in CONTROL_PLANES), 1)
        self.assertEqual(self.lab.nodes(CONTROL_PLANES[0]), dict.fromkeys(self.named_servers, True))
        eventually("nothing is left to upgrade", lambda: not any(self.offers().values()), 120, 3)

    def test_4_containerd_io_replaces_the_held_distribution_package(self):
        self.assertEqual(self.lab.sh(WORKER, "apt-mark showhold containerd"), "containerd")
        version = run("dpkg-deb", "-f", self.package("containerd/pool/*.deb"), "Version")[0].strip()
        self.lab.pooldeck("pool", "upgrade", "web", "--containerd", version, "--confirm", "web", "--wait")
        self.assertEqual(self.lab.sh(WORKER, "apt-mark showhold containerd containerd.io"), "containerd.io")
        self.assertEqual(self.lab.nodes(CONTROL_PLANES[0]), dict.fromkeys(self.named_servers, True))

    def test_5_half_configured_package_counts_as_an_update(self):
        updates = lambda: self.offers() and self.lab.json("server", "show", WORKER)["os_updates"]
        self.assertEqual(updates(), 0)
        self.lab.sh(WORKER, FAIL_AN_UPDATE)
        self.assertEqual(updates(), 1)


if __name__ == "__main__":
    unittest.main(verbosity=2)
