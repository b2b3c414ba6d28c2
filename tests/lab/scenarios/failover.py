#!/usr/bin/env python3
"""Two captains and a three-member etcd over TLS. Needs a binary that was built with `--features etcd`.

s07 and s08 each run a captain, from the shipped systemd unit, and an etcd member. s09 runs the third member. All
three are enabled in the inventory.
"""

import json
import re
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from harness.etcd import PKI, Etcd, EtcdRun, put_file
from harness.injection import GROW, SERVERS, SHRINK
from harness.lab import BINARY, LAB_SOURCE, Scenario, eventually, run
from harness.observe import OverlapDetector, is_step, server_root

CAPTAINS, WITNESS = ("s07", "s08"), "s09"
TAKEOVER_SECONDS = 15
EPOCH_CONFLICT = "79"


class StaleUnitDetector(threading.Thread):
    """Records the exit code of each step unit that appears on a server which already has a higher epoch."""

    def __init__(self, lab):
        super().__init__(daemon=True)
        self.roots = {server: server_root(lab.dir / "servers" / server / "var-lib") for server in SERVERS}
        self.seen, self.stale, self.stopped = set(), {}, threading.Event()

    def run(self):
        fenced = dict.fromkeys(SERVERS, 0)
        while not self.stopped.wait(0.05):
            for server, root in self.roots.items():
                with suppress(OSError):
                    # Read before the units, so that any unit that is new in the next round started after it.
                    epoch = int((root / "var/lib/pooldeck/epoch").read_text().split()[1])
                    for unit in root.glob("run/pooldeck/pooldeck-*"):
                        self.inspect((server, unit.name), unit, fenced[server])
                    fenced[server] = epoch

    def inspect(self, key, unit, fenced: int):
        if key not in self.seen and is_step(unit.name):
            text = "".join(file.read_text(errors="replace") for file in unit.iterdir() if file.is_file())
            if found := re.search(r"^export POOLDECK_EPOCH='(\d+)'", text, re.MULTILINE):
                self.seen.add(key)
                if int(found[1]) < fenced:
                    self.stale[key] = None
        if key in self.stale and (unit / "result").exists():
            self.stale[key] = (unit / "result").read_text().split()[0]


class Failover(Scenario):
    servers, named_servers = len(SERVERS), (*CAPTAINS, WITNESS)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        lab = cls.lab
        lab.named = SERVERS  # claims are read only from these, because the others lose power
        lab.diagnostics = lambda: "\n".join(f"{host}:\n{cls.journal(host)[-4000:]}" for host in CAPTAINS)
        cls.etcd = Etcd(lab, cls.named_servers)
        cls.etcd.start()
        for host in CAPTAINS:
            put_file(lab, host, BINARY, "/usr/local/bin/pooldeck")
            put_file(lab, host, LAB_SOURCE / "../../assets/systemd/pooldeck.service", "/etc/systemd/system/pooldeck.service")
            # The package creates the unit's user; the `packages` scenario covers that.
            drop_in = "/etc/systemd/system/pooldeck.service.d"
            lab.sh(host, f"mkdir -p {drop_in} && printf '[Service]\\nUser=root\\n' >{drop_in}/user.conf")
            put_file(lab, host, lab.inventory / "hosts.yaml", "/etc/pooldeck/hosts.yaml")
            for file in ("key", "ssh_config", "known_hosts"):
                put_file(lab, host, lab.dir / file, lab.dir / file)
            cls.configure(host, "sqlite:/var/lib/pooldeck/")

    @classmethod
    def configure(cls, host: str, store: str):
        settings = {"STORE": store, "INVENTORY": "/etc/pooldeck"}
        settings |= {"ETCD_CACERT": f"{PKI}/ca.crt", "ETCD_CERT": f"{PKI}/client.crt", "ETCD_KEY": f"{PKI}/client.key"}
        settings |= {"LISTEN": "0.0.0.0:7443", "TLS_CERT": f"{PKI}/member.crt", "TLS_KEY": f"{PKI}/member.key"}
        text = "".join(f"POOLDECK_{name}={value}\n" for name, value in settings.items())
        cls.lab.ctl("exec", host, "sh", "-c", "mkdir -p /var/lib/pooldeck && cat >/etc/default/pooldeck", stdin=text)

    @classmethod
    def journal(cls, host: str) -> str:
        return cls.lab.sh(host, "journalctl -b -u pooldeck -o short-precise", code=None)

    def setUp(self):
        self.overlaps, self.units = OverlapDetector(), StaleUnitDetector(self.lab)
        for detector in (self.overlaps, self.units):
            detector.start()
            self.addCleanup(detector.join)
            self.addCleanup(detector.stopped.set)

    def command(self, host: str, *args, code=0) -> tuple[str, str]:
        script = 'set -a && . /etc/default/pooldeck && exec pooldeck "$@"'
        argv = (LAB_SOURCE / "lab", "exec", host, "sh", "-c", script, "-", *args)
        return run(*argv, code=code, stdin="", env=self.lab.env, timeout=900)

    def pooldeck(self, host: str, *args, code=0) -> str:
        return "".join(self.command(host, *args, code=code))

    def json(self, host: str, *args, code=0):
        return json.loads(self.command(host, *args, "-o", "json", code=code)[0])

    def remote(self, *args, code=0) -> str:
        """Runs the CLI on another machine, against the API of whichever captain is active."""
        urls = ",".join(f"https://{self.etcd.addresses[host]}:7443" for host in CAPTAINS)
        env = {**self.lab.env, "POOLDECK_TOKEN": self.token, "POOLDECK_API_CA": str(self.etcd.pki / "ca.crt")}
        argv = (LAB_SOURCE / "lab", "inside", BINARY, "--api", urls, *args)
        return "".join(run(*argv, code=code, stdin="", env=env, timeout=900))

    def await_alert(self, text: str):
        eventually(f"an alert says `{text}`", lambda: text in self.remote("alert", "list", code=None))

    def captains(self, host: str) -> dict[str, dict]:
        return {captain["host"]: captain for captain in self.json(host, "store", "status")["captains"]}

    def await_roles(self) -> tuple[str, str]:
        """Waits for a healthy etcd and two captains, and returns the hosts of the active one and the standby."""

        def roles():
            # A captain that lost power stays listed until its etcd lease expires.
            listed = self.json(CAPTAINS[0], "store", "status")["captains"]
            hosts = {it["role"]: it["host"] for it in listed if str(it["pid"]) == self.pid(it["host"]).strip()}
            return hosts.keys() == {"active", "standby"} and (hosts["active"], hosts["standby"])

        self.etcd.await_health()
        return eventually("there are an active captain and a standby", roles)

    def pid(self, host: str) -> str:
        return self.lab.sh(host, "systemctl show -P MainPID pooldeck")

    def start_run(self, host: str, request, action: str) -> EtcdRun:
        """Submits a request through the API, and returns once a step with `action` has started."""
        eventually("the request can be planned", lambda: self.remote(*request, "--plan-only"))
        number = 1 + max(it["id"] for it in self.json(host, "run", "list")["runs"])
        self.remote(*request, "--yes", "--no-wait")
        run_ = EtcdRun(self.etcd, WITNESS, number)
        started = lambda: any(run_.steps[step]["action"] == action for step in run_.steps_with("started"))
        eventually(f"{action} starts", started, 300, interval=0.05)
        return run_

    def await_takeover(self, standby: str, since: float) -> dict:
        is_active = lambda: (epoch := self.etcd.epoch(WITNESS))["holder"].endswith(standby) and epoch
        epoch = eventually(f"{standby} takes over", is_active, 60, interval=0.1)
        seconds = time.monotonic() - since
        print(f"  {standby} took over after {seconds:.1f} s", flush=True)
        self.assertLess(seconds, TAKEOVER_SECONDS)
        return epoch

    def applied(self, run_: EtcdRun) -> list[int]:
        """Returns how often the servers have applied each step."""
        logs = (self.lab.dir / "servers" / server / "var-lib/pooldeck/applied" for server in SERVERS)
        lines = [line.rpartition(" ")[0] for log in logs if log.exists() for line in log.read_text().splitlines()]
        return [lines.count(f"{run_.number} {step} apply") for step in range(len(run_.steps))]

    def progress(self, run_: EtcdRun) -> tuple[list, dict[int, int]]:
        """Returns the journal of an open run, and the apply counts of its verified steps."""
        events = run_.events()
        self.assertNotIn("ended", dict(events), "the fault came too late")
        applied = self.applied(run_)
        return events, {event["step"]: applied[event["step"]] for name, event in events if name == "verified"}

    def assert_finishes(self, run_: EtcdRun, before, *members: str):
        """Checks that the run succeeds, without losing an event or repeating a step of the `progress` before."""
        self.assertEqual(eventually("the run ends", run_.outcome, 600, interval=2), "succeeded")
        (events, counts), applied = before, self.applied(run_)
        self.assertEqual(run_.events()[: len(events)], events)
        self.assertEqual({step: applied[step] for step in counts}, counts)
        self.assertEqual(self.overlaps.overlaps, set())
        self.assertTrue(self.units.seen, "the detector sees units")
        self.assertLessEqual(set(self.units.stale.values()), {EPOCH_CONFLICT}, self.units.stale)
        self.assertEqual(self.lab.members("web"), set(members))
        eventually("every node is Ready", lambda: self.lab.nodes("s01") == dict.fromkeys(members, True), 180)

    def assert_only_epoch_commits(self, epoch: dict):
        """Checks that no other captain has journaled anything since `epoch` began."""
        later = [writes for revision, writes in self.etcd.commits(WITNESS) if revision > epoch["revision"]]
        events = [json.loads(value) for writes in later for key, value in writes.items() if "/event/" in key]
        self.assertEqual({event["epoch"] for event in events}, {epoch["epoch"]})

    def partition(self, host: str, verb: str):
        """Separates a host from the other etcd members (`add`) or reconnects it (`del`). It still reaches the pool."""
        others = [address for member, address in self.etcd.addresses.items() if member != host]
        self.lab.sh(host, " && ".join(f"ip route {verb} blackhole {address}" for address in others))

    def test_1_migrate_a_pool_from_sqlite(self):
        host, migrate = CAPTAINS[0], ("store", "migrate", "--to", self.etcd.url, "--yes")
        self.lab.sh(host, "systemctl enable -q --now pooldeck")
        create = ("pool", "create", "web", "--control-plane-server", "s01", "--server", "s02")
        eventually("the captain is active", lambda: self.json(host, "store", "status")["lease_holder"])
        eventually("the pool can be planned", lambda: self.pooldeck(host, *create, "--plan-only"))
        self.pooldeck(host, *create, "--yes", "--wait")
        Failover.token = self.json(host, "token", "create", "ops", "--role", "operator")["secret"]
        self.assertIn("a captain is using", self.pooldeck(host, *migrate, code=1))
        self.lab.sh(host, "systemctl stop pooldeck")
        print(self.pooldeck(host, *migrate), flush=True)
        self.assertIn("was migrated to", self.pooldeck(host, "captain", code=1))
        self.configure(host, self.etcd.url)
        self.lab.sh(host, "systemctl start pooldeck")
        fleet = eventually("the captain is active", lambda: (it := self.json(host, "store", "status"))["lease_holder"] and it)
        self.assertEqual(fleet["fleet"], self.lab.claims()["s01"]["fleet"])
        self.await_alert("there is no standby captain")

    def test_2_standby_reports_a_wrong_key_and_inventory(self):
        active, standby = CAPTAINS
        self.configure(standby, self.etcd.url)
        key = self.lab.dir / "key"
        self.lab.sh(standby, f"mv {key} {key}.good && ssh-keygen -q -N '' -t ed25519 -f {key} && rm {key}.pub")
        self.lab.sh(standby, "mkdir /etc/pooldeck/host_vars && echo 'pooldeck_use: false' >/etc/pooldeck/host_vars/s03.yaml")
        self.lab.sh(standby, "systemctl enable -q --now pooldeck")
        check = lambda: self.captains(active).get(standby, {}).get("check")
        eventually("the standby has checked itself", check)
        report = self.pooldeck(active, "doctor", code=1)
        print(report, flush=True)
        for text in (report, self.journal(standby)):
            self.assertIn("SSH fails for s01", text)
            self.assertIn("differs from the active captain's in 1 server: s03", text)
            self.assertIn("copy of the active captain's recovery key", text)
        self.await_alert(f"standby on {standby}: SSH fails")
        self.assertIsNone(self.json(standby, "store", "status")["recovery_key"], "the standby created a key of its own")
        recovery_key = self.json(active, "store", "status")["recovery_key"]
        self.lab.ctl("exec", standby, "sh", "-c", f"cat >{recovery_key}", stdin=self.lab.sh(active, f"cat {recovery_key}"))
        self.lab.sh(standby, f"mv {key}.good {key} && rm -r /etc/pooldeck/host_vars && systemctl restart pooldeck")
        eventually("the standby is ready", lambda: (it := check()) and not it["problems"] + it["unreachable"])
        print(self.pooldeck(active, "store", "status"), flush=True)

    def test_3_hosts_are_reserved_and_clients_are_directed(self):
        active, standby = self.await_roles()
        states = lambda: [it["state"] for it in self.json(active, "server", "list")["servers"][-3:]]
        eventually("the hosts are reserved", lambda: states() == ["captain host", "captain host", "store host"])
        for host in (standby, WITNESS):
            self.pooldeck(active, "pool", "resize", "web", "--add", host, "--plan-only", code=1)
        self.assertIn("--api URL", self.pooldeck(standby, *GROW, "--plan-only", code=1))
        untrusted = self.pooldeck(active, "--store", f"{self.etcd.url}?cacert={PKI}/other-ca.crt", "run", "list", code=1)
        self.assertIn("certificate", untrusted)
        self.pooldeck(active, "--store", f"{self.etcd.url}?cert=&key=", "run", "list", code=1)

    def test_3b_takeover_does_not_enable_a_disabled_server(self):
        active, standby = self.await_roles()
        disable = "mkdir /etc/pooldeck/host_vars && echo 'pooldeck_use: false' >/etc/pooldeck/host_vars/s03.yaml"
        enable = "rm -r /etc/pooldeck/host_vars"
        self.lab.sh(active, disable)
        eventually("s03 is disabled", lambda: self.remote(*GROW, "--plan-only", code=1))
        self.lab.sh(active, "systemctl stop pooldeck")
        self.await_alert("kept disabled")
        self.assertIn("cannot add s03: disabled", self.remote(*GROW, "--plan-only", code=1))
        self.lab.sh(standby, disable)
        eventually("the alert clears", lambda: "kept disabled" not in self.remote("alert", "list", "--check", code=1))
        self.lab.sh(standby, enable)
        self.lab.sh(active, f"{enable} && systemctl start pooldeck")
        eventually("s03 can be added", lambda: self.remote(*GROW, "--plan-only"))

    def test_4_power_loss_of_the_captain_and_etcds_leader(self):
        active, standby = self.await_roles()
        self.etcd.make_leader(active)
        run_ = self.start_run(active, GROW, "prepare")
        follower = ThreadPoolExecutor().submit(self.remote, "run", "show", run_.number, "--wait")
        time.sleep(2)  # lets it connect to the captain that is about to fail
        since = time.monotonic()
        self.lab.ctl("off", active)
        before = self.progress(run_)
        epoch = self.await_takeover(standby, since)
        self.assert_finishes(run_, before, "s01", "s02", "s03")
        self.assert_only_epoch_commits(epoch)
        print(follower.result(120), flush=True)
        self.assertIn(f"the captain on {active} is down", self.pooldeck(standby, "doctor", code=1))
        self.await_alert(f"the captain on {active} is down")
        self.lab.ctl("on", active)
        self.assertEqual(self.await_roles(), (standby, active))

    def test_5_partitioned_captain_stands_down(self):
        active, standby = self.await_roles()
        pid = self.pid(active)
        run_ = self.start_run(active, SHRINK, "cordon")
        since = time.monotonic()
        self.partition(active, "add")
        before = self.progress(run_)
        epoch = self.await_takeover(standby, since)
        self.assert_finishes(run_, before, "s01", "s02")
        self.partition(active, "del")
        self.assertEqual(self.await_roles(), (standby, active))
        self.assert_only_epoch_commits(epoch)
        self.assertEqual(self.pid(active), pid, "it became a standby without exiting")

    def test_6_partitioned_captain_wakes_up_after_the_fence(self):
        active, standby = self.await_roles()
        pid = self.pid(active)
        run_ = self.start_run(active, GROW, "prepare")
        since = time.monotonic()
        self.lab.sh(active, f"kill -STOP {pid}")
        self.partition(active, "add")
        before = self.progress(run_)
        epoch = self.await_takeover(standby, since)
        fenced = lambda: all(self.lab.claims()[it]["epoch"] == str(epoch["epoch"]) for it in ("s01", "s03"))
        eventually("the servers are fenced", fenced, 300)
        self.lab.sh(active, f"kill -CONT {pid}")
        self.partition(active, "del")
        self.assert_finishes(run_, before, "s01", "s02", "s03")
        self.assertEqual(self.await_roles(), (standby, active))
        self.assert_only_epoch_commits(epoch)
        self.assertEqual(self.pid(active), pid)

    def test_7_loss_of_etcds_leader_fails_no_run(self):
        active, standby = self.await_roles()
        self.etcd.make_leader(standby)
        epoch = self.etcd.epoch(WITNESS)
        run_ = self.start_run(active, SHRINK, "cordon")
        self.lab.ctl("off", standby)
        self.assert_finishes(run_, self.progress(run_), "s01", "s02")
        self.assertEqual(self.etcd.epoch(WITNESS), epoch, "the captain kept its lease")
        self.lab.ctl("on", standby)

    def test_8_loss_of_quorum_pauses_the_run(self):
        active, _ = self.await_roles()
        pids = [self.pid(host) for host in CAPTAINS]
        run_ = self.start_run(active, GROW, "prepare")
        gave_up = lambda: self.journal(active).count("the store is unavailable")
        outages = gave_up()
        for host in CAPTAINS:
            self.lab.sh(host, "systemctl stop store")
        eventually("the captain stands down", lambda: gave_up() > outages)
        before, applied = self.progress(run_), self.applied(run_)
        self.assertIn("the store is unavailable", self.pooldeck(active, "pool", "list", code=1))
        idle = lambda: not self.lab.sh("s03", "systemctl list-units --state=running --no-legend 'pooldeck-*-apply*'")
        eventually("the running step finishes on its own", idle, 300)
        time.sleep(10)  # long enough for a captain that ignored the outage to start the next step
        self.assertEqual(self.applied(run_), applied)
        for host in CAPTAINS:
            self.lab.sh(host, "systemctl start store")
        self.assert_finishes(run_, before, "s01", "s02", "s03")
        self.assertEqual([self.pid(host) for host in CAPTAINS], pids)

    def test_9_recover_into_a_new_prefix_from_a_state_backup(self):
        active, standby = self.await_roles()
        status = self.json(active, "store", "status")
        backup = lambda: self.json(active, "doctor", code=None)["overview"]["state_backup"]
        eventually("the store is backed up", backup, 120)
        for host in (standby, active):
            self.lab.sh(host, "systemctl stop pooldeck")
        self.configure(active, self.etcd.url + "-recovered")
        recovered = self.json(active, "recover", "--from-servers", "--yes")
        self.assertEqual(recovered["fleet"], status["fleet"])
        self.assertTrue(recovered["backups"])
        self.lab.sh(active, "systemctl start pooldeck")
        members = lambda: {it["name"] for it in self.json(active, "server", "list")["servers"] if it["pool"] == "web"}
        eventually("the pool is back", lambda: members() == set(SERVERS))


if __name__ == "__main__":
    unittest.main(verbosity=2)
