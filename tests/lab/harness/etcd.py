"""A three-member etcd over TLS on lab servers, and a reader of the store in it that does not use pooldeck."""

import base64
import gzip
import json
import pathlib
import shutil

from .lab import ARTIFACTS, Lab, eventually, run
from .observe import Run

PREFIX = "/pooldeck/"
PKI = "/etc/etcd"
UNIT = """[Service]
ExecStart=/usr/local/bin/etcd {flags}
Restart=always
KillSignal=SIGKILL

[Install]
WantedBy=multi-user.target
"""


def put_file(lab: Lab, server: str, source, target: str):
    path = lab.dir / "servers" / server / "root" / str(target).lstrip("/")
    path.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, path)


class Etcd:
    """Runs with etcd's default limits and timeouts, and requires client certificates."""

    def __init__(self, lab: Lab, hosts):
        listed = dict(line.split()[:2] for line in lab.ctl("list").splitlines())
        self.lab, self.pki, self.addresses = lab, lab.work / "pki", {host: listed[host] for host in hosts}
        self.binaries = pathlib.Path(run(ARTIFACTS / "compile", "kubernetes")[0].strip())
        self.url = f"etcd://{','.join(self.addresses.values())}{PREFIX.rstrip('/')}"

    def issue(self, name: str, *extensions: str):
        signer = ("-CA", self.pki / "ca.crt", "-CAkey", self.pki / "ca.key") if extensions else ()
        run(
            *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", *signer),
            # The default of 30 days is so short that a captain warns of the expiry.
            *("-days", "365"),
            *("-subj", f"/CN={name}", "-keyout", self.pki / f"{name}.key", "-out", self.pki / f"{name}.crt"),
            *(word for extension in extensions for word in ("-addext", extension)),
        )

    def start(self):
        self.pki.mkdir()
        leaf = "basicConstraints=critical,CA:FALSE"
        self.issue("ca")
        self.issue("other-ca")
        self.issue("client", leaf)
        self.issue("member", leaf, "subjectAltName=" + ",".join(f"IP:{it}" for it in self.addresses.values()))
        cluster = ",".join(f"{host}=https://{address}:2380" for host, address in self.addresses.items())
        for host, address in self.addresses.items():
            put_file(self.lab, host, self.binaries / "etcd", "/usr/local/bin/etcd")
            for file in ("ca.crt", "other-ca.crt", "client.crt", "client.key", "member.crt", "member.key"):
                put_file(self.lab, host, self.pki / file, f"{PKI}/{file}")
            flags = [f"--name={host}", "--data-dir=/var/lib/store", f"--initial-cluster={cluster}"]
            flags += [f"--{it}-urls=https://{address}:2380" for it in ("listen-peer", "initial-advertise-peer")]
            flags += [f"--{it}-urls=https://{address}:2379" for it in ("listen-client", "advertise-client")]
            for side in ("", "peer-"):
                flags += [f"--{side}cert-file={PKI}/member.crt", f"--{side}key-file={PKI}/member.key"]
                flags += [f"--{side}trusted-ca-file={PKI}/ca.crt", f"--{side}client-cert-auth"]
            script = "cat >/etc/systemd/system/store.service && systemctl enable -q --now store"
            self.lab.ctl("exec", host, "sh", "-c", script, stdin=UNIT.format(flags=" ".join(flags)))
        self.await_health()

    def ctl(self, hosts, *args) -> str:
        endpoints = ",".join(f"https://{self.addresses[host]}:2379" for host in hosts)
        tls = ("--cacert", self.pki / "ca.crt", "--cert", self.pki / "client.crt", "--key", self.pki / "client.key")
        etcdctl = (self.binaries / "etcdctl", "--endpoints", endpoints, *tls)
        return self.lab.ctl("inside", *etcdctl, *args)

    def await_health(self):
        eventually("every etcd member is healthy", lambda: self.ctl(self.addresses, "endpoint", "health") or True)

    def status(self, host: str) -> dict:
        return json.loads(self.ctl([host], "endpoint", "status", "-w", "json"))[0]["Status"]

    def make_leader(self, host: str):
        member = self.status(host)["header"]["member_id"]
        if self.status(host)["leader"] != member:
            self.ctl(self.addresses, "move-leader", f"{member:x}")

    def read(self, host: str, directory: str = "") -> dict[str, tuple[int, bytes]]:
        """Maps the keys below `directory` to etcd's revision and their value, as the member on `host` has them."""
        options = ("--prefix", "--consistency=s", "-w", "json")
        pairs = json.loads(self.ctl([host], "get", PREFIX + directory, *options)).get("kvs", [])
        key = lambda pair: base64.b64decode(pair["key"]).decode().removeprefix(PREFIX)
        return {key(pair): (pair["mod_revision"], base64.b64decode(pair["value"])) for pair in pairs}

    def epoch(self, host: str) -> dict:
        """Returns the latest epoch and its holder, and etcd's revision at which it began."""
        revision, value = self.read(host, "meta/epoch")["meta/epoch"]
        return {**json.loads(value), "revision": revision}

    def commits(self, host: str) -> list[tuple[int, dict]]:
        """Returns etcd's revision and the writes of each commit in the log."""
        return [(revision, decode(value)["writes"]) for revision, value in self.read(host, "log/").values()]


def decode(value: bytes):
    return json.loads(gzip.decompress(value) if value.startswith(b"\x1f\x8b") else value)


class EtcdRun(Run):
    """A run that began after the last checkpoint, read through the member on `host`."""

    def __init__(self, etcd: Etcd, host: str, number: int):
        self.etcd, self.host = etcd, host
        super().__init__(None, number, [])

    def values(self, key: str) -> list[str]:
        records = {name: value for _, writes in self.etcd.commits(self.host) for name, value in writes.items()}
        matches = lambda name: name.startswith(key[:-1]) if key.endswith("*") else name == key
        return [value for name, value in sorted(records.items()) if matches(name)]
