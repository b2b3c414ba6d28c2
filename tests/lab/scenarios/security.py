#!/usr/bin/env python3
"""Personal grants, single sign-on, hardening and kube-bench, and what a restore keeps of them."""

import json
import pathlib
import shlex
import unittest

import yaml

from harness.backups import BackupScenario
from harness.etcd import put_file
from harness.lab import ARTIFACTS, IMAGES, CheckFailed, eventually, run
from harness.oidc import OidcProvider

PLANE, WORKER = "s07", "s08"
# docs/reference/security.md gives the reason for each.
CIS_FAILURES = {"1.1.12", "1.2.5"}
UNAUTHORIZED = "unauthorized"
FINALIZER = {"finalizers": ["example.com/keep"]}
GROUPS = ("--oidc-group", "developers=edit@shop", "--oidc-group", "auditors=view")


class Security(BackupScenario):
    servers, named_servers = 0, (PLANE, WORKER)
    tokens: dict[str, str] = {}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.provider = OidcProvider(cls.lab)
        cls.addClassCleanup(cls.provider.stop)
        oidc = {"issuer": cls.provider.issuer, "client_id": "k8s-{pool}", "ca_certificates": [cls.provider.certificate.read_text()]}
        cls.lab.configure({"oidc": oidc, **cls.lab.serve_addon("network-policy")})

    def grant(self, *args) -> str:
        return yaml.safe_load(self.lab.kubeconfig("web", *args))["users"][0]["user"]["token"]

    def kubectl_as(self, user: str, arguments: str, code=0) -> str:
        """Returns stdout and stderr. `arguments` has shell quoting."""
        server = ("--server=https://web.pooldeck.internal:6443", "--certificate-authority=/etc/kubernetes/pki/ca.crt")
        command = ("kubectl", "--kubeconfig=/dev/null", *server, f"--token={self.tokens[user]}", arguments)
        return self.lab.sh(PLANE, " ".join(command) + " 2>&1", code=code)

    def can(self, user: str, request: str) -> str:
        """Returns `yes`, `no` or UNAUTHORIZED."""
        answer = self.kubectl_as(user, f"auth can-i {request}", code=None)
        return UNAUTHORIZED if "You must be logged in" in answer else answer.splitlines()[-1]

    def patch_metadata(self, user: str, target: str, metadata: dict):
        self.kubectl_as(user, f"patch {target} --type=merge -p {shlex.quote(json.dumps({'metadata': metadata}))}")

    def grant_ids(self, user: str) -> list[str]:
        grants = self.lab.json("pool", "list-grants", "web")["grants"]
        return sorted(grant["id"] for grant in grants if grant["user"] == user)

    def reconfigure(self, *args, code=0) -> str:
        request = ("pool", "reconfigure", "web", *args)
        eventually("it can be planned", lambda: self.lab.pooldeck(*request, "--plan-only"))
        return self.lab.pooldeck(*request, "--confirm", "web", "--yes", "--wait", code=code)

    def resume(self):
        self.lab.pooldeck("run", "resume", self.lab.json("run", "list")["runs"][0]["id"], "--yes", "--wait")

    def run_privileged_pod(self, *flags, code=0):
        self.kubectl("run", "root", f"--image={IMAGES}/busybox:1", "--privileged", *flags, "--command", "--", "sleep", "999", code=code)

    def assert_group_rights(self):
        for user, request, answer in (
            ("dev", "create deployments -n shop", "yes"),
            ("dev", "create rolebindings -n shop", "no"),
            ("dev", "get pods -n default", "no"),
            ("auditor", "list pods -A", "yes"),
            ("auditor", "get secrets -n shop", "no"),
            ("unbound", "get pods -n shop", "no"),
            ("other-pool", "get pods -n shop", UNAUTHORIZED),
        ):
            self.assertEqual(self.can(user, request), answer, f"{user}: {request}")

    def test_1_default_kubeconfig_is_personal_and_revocable(self):
        self.create("--control-plane-server", PLANE, "--server", WORKER)
        self.tokens["root"] = self.grant()
        self.tokens["ann"] = self.grant("--user", "ann", "--role", "cluster-admin")
        self.assertEqual(self.can("ann", "delete nodes -A"), "yes")
        self.assertIn("pooldeck-access:ann-", self.lab.sh(PLANE, "grep -h selfsubjectaccessreviews /var/log/kube-apiserver/* | tail -n 1"))
        # The backup has this finalizer too, and the restore must not wait for it.
        self.patch_metadata("ann", f"clusterrolebinding pooldeck-{self.grant_ids('ann')[0]}", FINALIZER)
        self.lab.pooldeck("pool", "backup", "web", "--to", self.lab.state, "--recipient", self.recipient, "--yes", "--wait")
        self.lab.pooldeck("pool", "revoke-grant", "web", "ann")
        eventually("the grant is refused", lambda: self.can("ann", "get pods") == UNAUTHORIZED, 30)
        self.assertEqual(self.can("root", "get pods"), "yes")

    def test_2_finalizers_do_not_block_a_revocation(self):
        self.kubectl("create", "namespace", "team")
        for holder in ("alice-1", "alice-2"):
            self.tokens[holder] = self.grant("--user", "alice", "--role", "admin", "--namespace", "team")
        self.tokens["bob"] = self.grant("--user", "bob", "--role", "cluster-admin")
        holders = ("alice-1", "alice-2", "bob")
        for holder in holders:
            self.assertEqual(self.can(holder, "get secrets -n team"), "yes", holder)

        binding = f"pooldeck-{self.grant_ids('alice')[0]}"
        self.patch_metadata("alice-1", f"rolebinding {binding} -n team", FINALIZER)
        # Without its label, the account is also missing from the list of grants.
        account = f"serviceaccount {self.grant_ids('bob')[0]} -n pooldeck-access"
        self.patch_metadata("bob", account, {**FINALIZER, "labels": None})

        for user in ("alice", "bob"):
            self.lab.pooldeck("pool", "revoke-grant", "web", user)
        # The API server caches an authentication for ten seconds. A finalizer on an account would add a minute.
        eventually("all tokens are refused", lambda: all(self.can(holder, "get secrets -n team") == UNAUTHORIZED for holder in holders), 30)
        self.assertEqual(self.can("root", "get pods"), "yes")
        held = json.loads(self.kubectl("-n", "team", "get", "rolebindings", "-o", "json"))["items"]
        self.assertEqual([(item["metadata"]["name"], "deletionTimestamp" in item["metadata"]) for item in held], [(binding, True)])

    def test_3_kube_bench_finds_only_the_documented_failures(self):
        program = pathlib.Path(run(ARTIFACTS / "compile", "kube-bench", timeout=1800)[0].strip()) / "kube-bench"
        source = run("go", "-C", ARTIFACTS / "kube-bench", "list", "-m", "-f", "{{.Dir}}", "github.com/aquasecurity/kube-bench")[0].strip()
        failures = {}
        for server, targets in ((PLANE, "master,etcd,controlplane,node"), (WORKER, "node")):
            put_file(self.lab, server, program, "/opt/kube-bench/kube-bench")
            run("cp", "-r", f"{source}/cfg", self.lab.dir / "servers" / server / "root/opt/kube-bench")
            report = json.loads(self.lab.sh(server, f"cd /opt/kube-bench; ./kube-bench run --benchmark cis-1.11 --targets {targets} --json"))
            for result in (result for control in report["Controls"] for group in control["tests"] for result in group["results"]):
                self.count(f"cis_{result['status'].lower()}")
                if result["status"] == "FAIL":
                    failures[result["test_number"]] = f"{server}: {result['test_desc']}"
        self.assertEqual(set(failures), CIS_FAILURES, failures)

    def test_4_groups_get_exactly_their_roles(self):
        groups = (*GROUPS, "--oidc-group", "interns=admin@shop")
        self.assertIn("cannot read https://", self.reconfigure(*groups, code=None))
        self.assertEqual(self.can("root", "get pods"), "yes")
        self.provider.start()
        self.resume()
        for user, client, groups in (
            ("dev", "k8s-web", ["developers"]),
            ("auditor", "k8s-web", ["auditors"]),
            ("intern", "k8s-web", ["interns"]),
            ("unbound", "k8s-web", ["system:masters"]),
            ("other-pool", "k8s-batch", ["developers"]),
        ):
            self.tokens[user] = self.provider.sign_in(client, f"{user}@example.org", *groups)
        eventually("the API server has the provider's keys", lambda: self.can("dev", "get pods -n shop") == "yes", 60)
        self.assert_group_rights()
        self.assertIn("--oidc-client-id=k8s-web", self.lab.kubeconfig("web", "--oidc"))

    def test_5_group_does_not_survive_its_removal(self):
        bindings = json.loads(self.kubectl("-n", "shop", "get", "rolebindings", "-o", "json"))["items"]
        (name,) = (binding["metadata"]["name"] for binding in bindings if binding["subjects"][0]["name"] == "oidc:interns")
        self.patch_metadata("intern", f"rolebinding {name} -n shop", {**FINALIZER, "labels": None})
        self.kubectl_as("intern", "create rolebinding copy -n shop --clusterrole=edit --group=oidc:interns")

        self.assertIn("shop/copy", self.reconfigure(*GROUPS, code=None))
        eventually("only the copy is in effect", lambda: self.can("intern", "create rolebindings -n shop") == "no", 30)
        self.assertEqual(self.can("intern", "get secrets -n shop"), "yes")

        self.kubectl("-n", "shop", "delete", "rolebinding", "copy")
        self.resume()
        self.assertEqual(self.can("intern", "get secrets -n shop"), "no")
        self.assert_group_rights()

    def test_6_hardening_waits_for_privileged_pods_to_be_fixed(self):
        self.lab.pooldeck("addon", "enable", "web", "network-policy", "--yes", "--wait")
        self.run_privileged_pod("--overrides", json.dumps({"spec": {"nodeName": PLANE}}))
        self.assertIn("would be rejected", self.reconfigure("--hardened", code=None))
        self.kubectl("delete", "pod", "root", "--now")
        self.resume()
        self.run_privileged_pod(code=1)
        status = ("--command", "--", "grep", "Seccomp:", "/proc/1/status")
        self.kubectl("run", "probe", f"--image={IMAGES}/busybox:1", "--restart=Never", *status)
        eventually("the pod has a seccomp filter", lambda: self.kubectl("logs", "probe").split() == ["Seccomp:", "2"])

    def test_7_restore_keeps_the_revocation_and_the_settings(self):
        self.restore("--from", next(self.lab.state.rglob("*.age")), "--identity", self.key)
        self.assertEqual(self.can("ann", "get pods"), UNAUTHORIZED)
        self.assertEqual(self.lab.json("pool", "list-grants", "web")["grants"], [])
        self.run_privileged_pod(code=1)
        self.assert_group_rights()

    def test_8_api_server_starts_without_the_provider(self):
        self.provider.stop()
        self.assertRaises(CheckFailed, self.provider.curl, "/jwks")
        started = lambda: self.lab.sh(PLANE, "pgrep -x kube-apiserver")
        before = started()
        self.lab.sh(PLANE, "pkill -KILL -x kube-apiserver")
        eventually("it is ready again", lambda: started() != before and self.kubectl("get", "--raw=/readyz"))
        self.tokens["root"] = self.grant()
        self.assertEqual((self.can("root", "get pods"), self.can("dev", "get pods -n shop")), ("yes", UNAUTHORIZED))


if __name__ == "__main__":
    unittest.main(verbosity=2, failfast=True)
