"""A stand-in for the part of the Proxmox VE API that pooldeck uses. Its VMs are lab servers.

It follows https://pve.proxmox.com/pve-docs/api-viewer/ and has never been compared with a real cluster. The token is
limited to one resource pool, so a clone is invisible until it has finished. A VM's size is recorded but not applied.
"""

import hashlib
import http.server
import json
import re
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.parse
import uuid

from .lab import LAB_SOURCE, CheckFailed, run

TOKEN_ID = "pooldeck@pve!captain"
POOL = "pooldeck"
NODES = {"pve1": 20 << 30, "pve2": 10 << 30}  # bytes of memory in use, of 64 GiB
TEMPLATE = {
    "name": "debian-12",
    "template": 1,
    "protection": 1,
    "boot": "order=scsi0",
    "scsi0": "ceph:base-9000-disk-0,size=2252M",
    "ide2": "ceph:vm-9000-cloudinit,media=cdrom",
}
CLOUD_INIT = """
hostname "$1" && echo "$1" >/etc/hostname && echo "127.0.1.1 $1" >>/etc/hosts
useradd -m -s /bin/bash "$2"
echo "$2 ALL=(ALL) NOPASSWD:ALL" >/etc/sudoers.d/90-cloud-init-users
install -d -m 700 -o "$2" "/home/$2/.ssh"
install -m 600 -o "$2" /dev/stdin "/home/$2/.ssh/authorized_keys"
"""
VM = r"nodes/(\w+)/qemu/(\d+)"


class Rejected(Exception):
    def __init__(self, status, message, errors=None):
        self.status, self.body = status, {"data": None, "message": f"{message}\n"}
        if errors:
            self.body["errors"] = errors


def require(condition, parameter, problem):
    if not condition:
        raise Rejected(400, "Parameter verification failed.", {parameter: problem})


class Guest:
    def __init__(self, node, config, pool=None):
        self.node, self.config, self.pool = node, config, pool
        self.running = False
        self.server = None  # the lab server, once cloud-init has run

    def digest(self):
        return hashlib.sha1(json.dumps(self.config, sort_keys=True).encode()).hexdigest()


class Proxmox:
    """Serves HTTPS in the lab's network. A clone ends only while `may_finish_clones` is set."""

    def __init__(self, lab):
        self.lab, self.tasks, self.clones = lab, {}, 0
        self.guests = {9000: Guest("pve1", dict(TEMPLATE), POOL), 100: Guest("pve1", {"name": "mail"})}
        self.may_finish_clones = threading.Event()
        self.may_finish_clones.set()
        self.token, self.token_file, self.ca_file = str(uuid.uuid4()), lab.dir / "pve-token", lab.dir / "pve.crt"
        self.token_file.write_text(f"{self.token}\n")
        key = lab.dir / "pve.key"
        run(
            *"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pve".split(),
            *"-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE".split(),
            *("-keyout", key, "-out", self.ca_file),
        )
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.ca_file, key)
        self.http = http.server.ThreadingHTTPServer(None, Handler, bind_and_activate=False)
        self.http.socket.close()
        self.http.socket, self.http.proxmox = tls.wrap_socket(listen_inside(lab), server_side=True), self
        self.url = f"https://127.0.0.1:{self.http.socket.getsockname()[1]}"
        threading.Thread(target=self.http.serve_forever, daemon=True).start()

    def close(self):
        self.http.shutdown()
        self.http.server_close()

    def route(self, method, path, parameters):
        routes = (
            ("GET", "cluster/resources", self.resources, "type"),
            ("GET", "cluster/nextid", self.next_id, "vmid"),
            ("GET", r"nodes/(\w+)/tasks/([^/]+)/status", self.task_status, ""),
            ("POST", f"{VM}/clone", self.clone, "newid name description target full storage pool"),
            ("GET", f"{VM}/config", lambda guest: {**guest.config, "digest": guest.digest()}, ""),
            ("PUT", f"{VM}/config", self.configure, "digest sockets cores memory balloon agent onboot ciuser sshkeys ipconfig0 protection"),
            ("PUT", f"{VM}/resize", self.resize, "disk size"),
            ("GET", f"{VM}/status/current", lambda guest: {"status": "running" if guest.running else "stopped"}, ""),
            ("POST", f"{VM}/status/start", self.start, ""),
            ("POST", f"{VM}/status/stop", self.stop, ""),
            ("GET", f"{VM}/agent/network-get-interfaces", self.interfaces, ""),
            ("GET", f"{VM}/agent/file-read", self.read_file, "file"),
            ("DELETE", VM, self.destroy, "purge"),
        )
        for verb, pattern, handle, known in routes:
            if verb == method and (match := re.fullmatch(f"/api2/json/{pattern}", path)):
                for name in parameters:
                    require(name in known.split(), name, "property is not defined in schema")
                arguments = [self.find(*match.groups())] if pattern.startswith(VM) else match.groups()
                return handle(*arguments, **parameters)
        raise Rejected(501, f"Method '{method} {path}' not implemented")

    def find(self, node, vmid):
        guest = self.guests.get(int(vmid))
        if not guest or guest.pool != POOL:
            raise Rejected(403, f"Permission check failed (/vms/{vmid}, VM.Audit)")
        if guest.node != node:
            raise Rejected(500, f"Configuration file 'nodes/{node}/qemu-server/{vmid}.conf' does not exist")
        return guest

    def vmid(self, guest):
        return next(vmid for vmid, it in self.guests.items() if it is guest)

    def task(self, guest, kind, work):
        """Runs `work` in the background and returns the task's ID."""
        upid = f"UPID:{guest.node}:{len(self.tasks):08X}:00000001:{int(time.time()):08X}:{kind}:{self.vmid(guest)}:{TOKEN_ID}:"
        self.tasks[upid] = {"status": "running"}

        def worker():
            time.sleep(0.3)
            try:
                work()
                result = "OK"
            except CheckFailed as failure:
                result = str(failure)
            self.tasks[upid] = {"status": "stopped", "exitstatus": result}

        threading.Thread(target=worker, daemon=True).start()
        return upid

    def task_status(self, node, upid):
        require(upid in self.tasks and upid.split(":")[1] == node, "upid", "no such task")
        return self.tasks[upid]

    def resources(self):
        nodes = [
            {"type": "node", "node": name, "status": "online", "maxcpu": 16, "maxmem": 64 << 30, "mem": used}
            for name, used in NODES.items()
        ]
        return nodes + [
            {"type": "qemu", "vmid": vmid, "node": it.node, "name": it.config["name"], "template": it.config.get("template", 0)}
            for vmid, it in list(self.guests.items())
            if it.pool == POOL
        ]

    def next_id(self, vmid=None):
        require(vmid is None or int(vmid) not in self.guests, "vmid", f"VM {vmid} already exists")
        return vmid or str(next(it for it in range(100, 9000) if it not in self.guests))

    def clone(self, template, newid, name, description=None, target=None, full=None, storage=None, pool=None):
        if pool != POOL:
            raise Rejected(403, "Permission check failed")
        require(full or not storage, "storage", "not allowed for linked clones")
        if int(newid) in self.guests:
            raise Rejected(500, f"unable to create VM {newid}: config file already exists")

        def work():
            guest = Guest(template.node, {"lock": "clone"})
            if self.guests.setdefault(int(newid), guest) is not guest:
                raise CheckFailed(f"unable to create VM {newid}: config file already exists")
            self.clones += 1
            self.may_finish_clones.wait()
            mac = f"BC:24:11:00:00:{int(newid) % 256:02X}"
            guest.config = {**template.config, "name": name, "description": description, "net0": f"virtio={mac},bridge=vmbr0"}
            del guest.config["template"]
            guest.node, guest.pool = target or template.node, pool

        return self.task(template, "qmclone", work)

    def configure(self, guest, digest=None, **options):
        if digest not in (None, guest.digest()):
            raise Rejected(500, "checksum mismatch (file change by other user?)")
        require(re.fullmatch(r"[-%\w.!~*'()]*", options.get("sshkeys", "")), "sshkeys", "invalid urlencoded string")
        require(re.fullmatch(r"ip=(dhcp|[\d.]+/\d+,gw=[\d.]+)", options.get("ipconfig0", "ip=dhcp")), "ipconfig0", "invalid format")
        guest.config.update(options)

    def resize(self, guest, disk, size):
        require(disk in guest.config, "disk", "no such disk")
        require(re.fullmatch(r"\+?\d+[KMGT]?", size), "size", "value does not match the regex pattern")
        return self.task(guest, "resize", lambda: guest.config.update({disk: re.sub("size=.*", f"size={size}", guest.config[disk])}))

    def start(self, guest):
        def boot():
            # The lab derives a server's address from its name. DHCP leases start at s41.
            static = re.match(r"ip=[\d.]+\.(\d+)/", guest.config["ipconfig0"])
            server = f"s{int(static[1]) - 10 if static else self.vmid(guest) - 60}"
            known_hosts = (self.lab.dir / "known_hosts").read_text()
            self.lab.ctl("up", 0, server)
            (self.lab.dir / "known_hosts").write_text(known_hosts)  # nobody has seen a new VM's key
            keys = urllib.parse.unquote(guest.config["sshkeys"])
            self.lab.ctl("exec", server, "sh", "-ec", CLOUD_INIT, "-", guest.config["name"], guest.config["ciuser"], stdin=keys)
            guest.server = server

        def work():
            if guest.running:
                raise CheckFailed("VM already running")
            guest.running = True
            threading.Thread(target=boot, daemon=True).start()

        return self.task(guest, "qmstart", work)

    def stop(self, guest):
        def work():
            self.lab.ctl("off", guest.server)
            guest.running = False

        return self.task(guest, "qmstop", work)

    def destroy(self, guest, purge=None):
        if guest.running:
            raise Rejected(500, "VM is running - destroy failed")
        if int(guest.config.get("protection", 0)):
            raise Rejected(500, f"can't remove VM {self.vmid(guest)} - protection mode enabled")

        def work():
            if guest.server:
                self.lab.ctl("remove", guest.server)
            del self.guests[self.vmid(guest)]

        return self.task(guest, "qmdestroy", work)

    def agent(self, guest, *command):
        if not (guest.running and guest.server and guest.config.get("agent")):
            raise Rejected(500, "QEMU guest agent is not running")
        try:
            return self.lab.ctl("exec", guest.server, *command)
        except CheckFailed as failure:
            raise Rejected(500, "Agent error") from failure

    def interfaces(self, guest):
        links = json.loads(self.agent(guest, "ip", "-json", "address"))
        mac = re.search("=(.*?),", guest.config["net0"])[1].lower()
        return {
            "result": [
                {
                    "name": link["ifname"],
                    "hardware-address": mac if link["ifname"] == "host0" else link.get("address"),
                    "ip-addresses": [
                        {"ip-address": it["local"], "prefix": it["prefixlen"], "ip-address-type": "ipv4" if it["family"] == "inet" else "ipv6"}
                        for it in link["addr_info"]
                    ],
                }
                for link in links
            ]
        }

    def read_file(self, guest, file):
        return {"content": self.agent(guest, "cat", file)}


class Handler(http.server.BaseHTTPRequestHandler):
    def handle_request(self):
        proxmox, url = self.server.proxmox, urllib.parse.urlsplit(self.path)
        form = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        try:
            if self.headers["Authorization"] != f"PVEAPIToken={TOKEN_ID}={proxmox.token}":
                raise Rejected(401, "authentication failure")
            parameters = dict(urllib.parse.parse_qsl(form or url.query))
            status, body = 200, {"data": proxmox.route(self.command, urllib.parse.unquote(url.path), parameters)}
        except Rejected as rejection:
            status, body = rejection.status, rejection.body
        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json;charset=UTF-8")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_POST = do_PUT = do_DELETE = handle_request

    def log_message(self, *_):
        pass


def listen_inside(lab):
    """Returns a listening socket in the lab's network namespace."""
    ours, theirs = socket.socketpair()
    script = "import socket as s; it = s.create_server(('127.0.0.1', 0)); s.send_fds(s.socket(fileno=0), [b'.'], [it.fileno()])"
    with ours, theirs:
        subprocess.run([LAB_SOURCE / "lab", "inside", sys.executable, "-c", script], stdin=theirs, env=lab.environment(), check=True)
        return socket.socket(fileno=socket.recv_fds(ours, 1, 1)[1][0])
