#!/usr/bin/env python3
"""Conditions of real hosts: each one either works, or is reported early with its cause.

Tests 01 to 05 need no cluster. The others share one pool.
"""

import os
import unittest

from harness.lab import Scenario, eventually

MIRROR = f"http://{os.environ.get('LAB_NET', '10.77.0')}.1:8080"
RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"

# Finding ID: (severity, part of the message, script that causes it, script that fixes it).
FINDINGS = {
    "mount-noexec": (
        "error",
        "/opt is mounted noexec",
        "mount --bind /opt /opt; mount -o remount,bind,noexec /opt",
        "umount /opt",
    ),
    "kubelet-flags": (
        "error",
        "unknown flag: --container-runtime",
        "echo KUBELET_EXTRA_ARGS=--container-runtime=remote >/etc/default/kubelet",
        "rm /etc/default/kubelet",
    ),
    # https://github.com/kubernetes-sigs/kubespray/issues/11810
    # https://github.com/kubernetes/kubernetes/issues/103110
    "resolv-conf": (
        "error",
        "/etc/resolv.conf is missing",
        "mv /etc/resolv.conf /root; ln -s /run/systemd/resolve/resolv.conf /etc",
        "mv /root/resolv.conf /etc",
    ),
    # https://github.com/kubernetes/kubeadm/issues/302
    "localhost": (
        "error",
        "loopback",
        "sed -i s/^127.0.0.1/192.0.2.1/ /etc/hosts",
        "sed -i s/^192.0.2.1/127.0.0.1/ /etc/hosts",
    ),
    # https://github.com/k3s-io/k3s/issues/3266
    # https://github.com/kairos-io/kairos/issues/3666
    "snapshotter": (
        "error",
        "/var/lib/containerd is on overlay",
        "mkdir -p /srv/data /var/lib/containerd; mount --bind /srv/data /var/lib/containerd",
        "umount /var/lib/containerd",
    ),
    # https://github.com/kubernetes/kubeadm/issues/2127
    "etcd-directory": ("error", "lost+found", "mkdir -p /var/lib/etcd/lost+found", "rm -r /var/lib/etcd"),
    # https://github.com/tkestack/tke/issues/1279
    "cni-interface": (
        "error",
        "cilium_vxlan",
        "ip link add cilium_vxlan type vxlan id 2 dstport 8472",
        "ip link delete cilium_vxlan",
    ),
    "port-in-use": ("error", "8472/udp", "ip link set cilium_vxlan up", ":"),
    # https://github.com/kubernetes-sigs/kubespray/pull/680
    # https://github.com/kairen/kubeadm-ansible/issues/13
    "sysctl-override": (
        "warning",
        "99-hardening.conf",
        "echo net.ipv4.ip_forward=0 >/etc/sysctl.d/99-hardening.conf",
        "rm /etc/sysctl.d/99-hardening.conf",
    ),
    # https://github.com/flannel-io/flannel/issues/1353
    "default-route": (
        "warning",
        "no default route",
        "ip route show default >/root/route; ip route delete default",
        "ip route replace $(cat /root/route)",
    ),
    "other-distribution": (
        "error",
        "k3s.service",
        "touch /etc/systemd/system/multi-user.target.wants/k3s.service",
        "rm /etc/systemd/system/multi-user.target.wants/k3s.service",
    ),
    "shadowed-files": (
        "error",
        "/usr/local/bin/ctr",
        "touch /usr/local/bin/k3s; ln -s k3s /usr/local/bin/ctr",
        "rm /usr/local/bin/k3s /usr/local/bin/ctr",
    ),
    "kubernetes-files": (
        "error",
        "/var/lib/kubelet/config.yaml",
        "mkdir -p /var/lib/kubelet; touch /var/lib/kubelet/config.yaml",
        "rm /var/lib/kubelet/config.yaml",
    ),
    "kubelet-directory": ("error", "/var/lib/kubelet/dump", "touch /var/lib/kubelet/dump", "rm /var/lib/kubelet/dump"),
    "cni-configuration": (
        "error",
        "87-podman.conflist",
        "mkdir -p /etc/cni/net.d; touch /etc/cni/net.d/87-podman.conflist",
        "rm /etc/cni/net.d/87-podman.conflist",
    ),
    "read-only": ("error", "/usr/bin", "mount --bind -o ro /usr/bin /usr/bin", "umount -l /usr/bin"),
    "firewall": (
        "warning",
        "custom firewall",
        "nft 'add table inet site; add chain inet site pods { type filter hook forward priority 0; policy drop; }'",
        "nft delete table inet site",
    ),
    "source-unreachable": (
        "error",
        ":5000 is unreachable",
        "ip rule add dport 5000 unreachable",
        "ip rule delete dport 5000 unreachable",
    ),
}

LOGIN_BANNER = """
sed -i '1i umask 077; printf "Authorised use only"; echo noise >&2' /home/ops/.bashrc
echo 'Defaults umask=0077' >/etc/sudoers.d/umask; chmod 440 /etc/sudoers.d/umask
mount -t tmpfs -o noexec,nosuid,nodev tmpfs /tmp
mount -o remount,bind,noexec /run
"""
HARDENED_SSHD = """
printf 'DisableForwarding yes\\nMaxSessions 2\\n' >/etc/ssh/sshd_config.d/hardening.conf
systemctl restart ssh
"""
EXISTING_APT_SOURCE = f"""
mkdir -p /etc/apt/keyrings
wget -qO /etc/apt/keyrings/kubernetes-apt-keyring.asc {MIRROR}/Release.key
echo 'deb [signed-by=/etc/apt/keyrings/kubernetes-apt-keyring.asc] {MIRROR}/ /' >/etc/apt/sources.list.d/kubernetes.list
"""
SITE_CONTAINERD_CONFIG = """
apt-get -qq -o Dir::Etc::sourcelist=/dev/null update
DEBIAN_FRONTEND=noninteractive apt-get -qq --no-install-recommends install containerd runc </dev/null
cat >/etc/containerd/config.toml <<'END'
version = 2
root = "/var/lib/bigdisk/containerd"
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia]
  runtime_type = "io.containerd.runc.v2"
END
systemctl restart containerd
"""
DROP_VXLAN = """
nft 'add table inet site; add chain inet site input { type filter hook input priority 0; }
    add rule inet site input udp dport 8472 drop'
"""

AGENT_PACKAGES = ("qemu-guest-agent", "prometheus-node-exporter", "snmpd", "smartmontools")
# A container has no virtio port for the guest agent.
START_AGENTS = """
systemd-run -u guest-agent qemu-ga --method unix-listen --path /run/qemu-ga.sock
systemctl start prometheus-node-exporter snmpd
"""
TWO_DISKS = """
mount -t tmpfs tmpfs /sys/block
for disk in sda sdb; do mkdir -p /sys/block/$disk/device; echo 2097152 >/sys/block/$disk/size; done
"""


class Hosts(Scenario):
    servers = 5
    # `hardened` logs in with sudo and becomes the control plane.
    broken, worker, hardened = "s01", "s02", "s05"

    def apply(self, server: str, *scripts: str):
        self.lab.sh(server, "\n".join(("set -e", *scripts)))

    def check(self, server: str, code=0) -> dict:
        return self.lab.json("server", "check", server, code=code)["servers"][0]

    def assert_passes(self, server: str):
        result = self.check(server, code=None)
        self.assertEqual((result["availability"], result["findings"]), ("spare", []), result)
        self.assertIsNotNone(result["preflight_at"])

    def listen(self, server: str, process: str, port: int):
        program = f"/usr/sbin/{process}"
        code = f"import socket, signal; server = socket.create_server((str(), {port})); signal.pause()"
        self.apply(server, f"cp /usr/bin/python3 {program}; systemd-run -u {process} {program} -c '{code}'")
        eventually(f"{process} listens", lambda: self.lab.sh(server, f"ss -Hltn sport {port}"))

    def test_01_preflight_reports_everything_and_changes_nothing(self):
        self.apply(self.broken, *(cause for _, _, cause, _ in FINDINGS.values()), "touch /root/before")
        found = {item["id"]: item for item in self.check(self.broken, code=1)["findings"]}
        self.assertEqual(set(found), set(FINDINGS))
        text = self.lab.pooldeck("server", "check", self.broken, code=1)
        refusal = self.lab.pooldeck("pool", "create", "web", "--server", self.broken, "--yes", code=1)
        for name, (severity, message, _, _) in FINDINGS.items():
            self.assertEqual(found[name]["severity"], severity, name)
            for output in (text, refusal) if severity == "error" else (text,):
                self.assertIn(message, output)
                self.assertIn(found[name]["remedy"], output)
        # systemd and sudo keep their own records of a login.
        changed = "find /etc /opt /usr/local /var/lib -newer /root/before | grep -vE '^/var/lib/(systemd|sudo)'"
        self.assertEqual(self.lab.sh(self.broken, changed, code=None), "")

    def test_02_fixed_server_is_spare(self):
        self.apply(self.broken, *(fix for _, _, _, fix in FINDINGS.values()))
        self.assert_passes(self.broken)

    def test_03_ordinary_and_allowed_daemons(self):
        self.listen(self.worker, "rpc.statd", 40123)
        self.apply(self.worker, "ip link add site0 up type vxlan id 9 dstport 4789")
        self.assert_passes(self.worker)
        self.listen(self.worker, "backup-agent", 9102)
        result = self.check(self.worker, code=1)
        self.assertEqual(result["availability"], "in use")
        self.assertIn("pooldeck_allowed_services", result["findings"][0]["remedy"])
        variables = self.lab.inventory / "host_vars"
        variables.mkdir(exist_ok=True)
        (variables / f"{self.worker}.yaml").write_text("pooldeck_allowed_services: [backup-agent]\n")
        eventually("the service is allowed", lambda: self.check(self.worker))
        self.assert_passes(self.worker)

    def test_04_sudo_requiretty(self):
        self.apply(self.hardened, "echo 'Defaults requiretty' >/etc/sudoers.d/tty; chmod 440 /etc/sudoers.d/tty")
        hint = self.check(self.hardened, code=1)["connect_error"]["error"]["hint"]
        self.assertIn("Defaults:ops !requiretty", hint)
        self.apply(self.hardened, "echo 'Defaults:ops !requiretty' >>/etc/sudoers.d/tty")
        self.assert_passes(self.hardened)

    def test_05_noisy_login_and_hardened_sshd(self):
        self.apply(self.hardened, LOGIN_BANNER, HARDENED_SSHD)
        # Open connections keep the old sshd settings.
        self.stop_captain()
        self.assert_passes(self.hardened)

    def test_06_pool_keeps_site_settings(self):
        self.apply(self.worker, EXISTING_APT_SOURCE, SITE_CONTAINERD_CONFIG)
        self.assert_passes(self.worker)
        servers = ("--control-plane-server", self.hardened, "--server", self.worker)
        self.lab.pooldeck("pool", "create", "web", *servers, "--yes", "--wait")
        self.assertEqual(self.lab.nodes(self.hardened), {self.hardened: True, self.worker: True})
        self.apply(self.worker, "apt-get -qq -o Dir::Etc::sourcelist=/dev/null update; apt-get -qq check")
        configuration = self.lab.sh(self.worker, "containerd config dump")
        self.assertIn("/var/lib/bigdisk/containerd", configuration)
        self.assertIn("runtimes.nvidia", configuration)

    def test_07_api_and_downloads_work_through_hardened_sshd(self):
        def is_ready():
            node = self.lab.json("server", "show", self.worker)["node"]
            return node and node["ready"]

        eventually("the captain sees the node", is_ready, 60)
        self.assertTrue(self.lab.pooldeck("pool", "kubeconfig", "web").startswith("apiVersion"))
        self.lab.pooldeck("pool", "backup", "web", "--to", self.lab.state, "--recipient", RECIPIENT, "--yes", "--wait")

    def test_08_faults_that_pass_preflight_fail_with_their_cause(self):
        self.apply("s03", DROP_VXLAN)
        self.apply("s04", "echo KUBELET_EXTRA_ARGS=--no-such-flag >/etc/default/kubelet")
        self.assert_passes("s03")
        self.assertEqual([item["severity"] for item in self.check("s04")["findings"]], ["warning"])
        self.apply("s01", DROP_VXLAN.replace("drop", "meta length gt 1400 drop"))
        output = self.lab.pooldeck("pool", "resize", "web", "--add", "s01", "s03", "s04", "--yes", "--wait", code=1)
        self.assertRegex(output, "s01 .*full-size packets")
        self.assertRegex(output, "s03 .*cannot reach a pod on another node")
        self.assertRegex(output, "s04 .*the kubelet keeps exiting")
        self.assertIn("unknown flag: --no-such-flag", output)
        self.assertNotIn("join: retrying", output)
        self.assertIn("s03  smoke-test: in progress", output)
        self.assertEqual(set(self.lab.nodes(self.hardened)), {self.hardened, self.worker})
        self.assertEqual(self.lab.leftovers("s03") + self.lab.leftovers("s04"), [])
        self.assert_passes("s03")

    def test_09_server_with_agents_joins(self):
        self.apply("s03", "nft delete table inet site")
        self.lab.ctl("install", "s03", *AGENT_PACKAGES)
        self.apply("s03", START_AGENTS)
        running = "pgrep -x qemu-ga && ss -Hltnp | grep prometheus-node && ss -Hlunp | grep snmpd"
        eventually("the agents run", lambda: self.lab.sh("s03", running))
        self.assert_passes("s03")
        self.lab.pooldeck("pool", "resize", "web", "--add", "s03", "--yes", "--wait")
        self.assertTrue(self.lab.nodes(self.hardened)["s03"])
        self.lab.sh("s03", running)

    def test_10_unreadable_and_missing_disks_are_named(self):
        def warnings_after(script: str) -> str:
            self.apply("s04", script)
            return "; ".join(item["message"] for item in self.check("s04")["findings"])

        self.lab.ctl("install", "s04", "smartmontools")
        # A container sees the host's disks, so the first probe may miss some of those.
        warnings_after("rm -f /etc/default/kubelet" + TWO_DISKS)
        self.assertIn("unknown for sda, sdb (no SMART data)", self.lab.pooldeck("server", "show", "s04"))

        self.assertIn("disk /dev/sda cannot be read", warnings_after("mknod /dev/sda b 240 0"))
        self.assertNotIn("cannot be read", warnings_after("rm /dev/sda"))
        self.assertRegex(warnings_after("mv /sys/block/sdb /run"), "sdb .* disappeared")
        self.assertIn("disappeared", self.lab.pooldeck("alert", "list", code=None))
        self.assertNotIn("sdb", warnings_after("mv /run/sdb /sys/block"))


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
