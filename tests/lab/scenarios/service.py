#!/usr/bin/env python3
"""A team with only a token creates a pool with `apply` and resizes it with curl, over TLS."""

import json
import unittest

from harness.injection import FaultScenario
from harness.lab import BINARY, LAB_SOURCE, eventually, run

URL = "https://127.0.0.1:7443"


class Service(FaultScenario):
    servers = 4
    tokens = {}

    def inside(self, *args, env=None, **options):
        return run(LAB_SOURCE / "lab", "inside", *args, env={**self.lab.env, **(env or {})}, **options)

    def remote(self, token: str, *args, code=0) -> str:
        """Runs the CLI without a store, an inventory or a usable SSH configuration."""
        env = {"POOLDECK_TOKEN": self.tokens[token], "POOLDECK_API_CA": str(self.lab.work / "tls.crt")}
        command = ("env", "POOLDECK_SSH_CONFIG=/nonexistent", BINARY, "--api", URL, *args)
        out, err = self.inside(*command, env=env, code=code, stdin="", timeout=900)
        return out if code == 0 else err

    def curl(self, token: str, path: str, *args) -> tuple[int, str]:
        header = f"Authorization: Bearer {self.tokens[token]}"
        options = ("-sS", "--noproxy", "*", "--cacert", self.lab.work / "tls.crt", "-H", "@-", "-w", "\n%{http_code}")
        body, _, status = self.inside("curl", *options, *args, URL + path, stdin=header)[0].rpartition("\n")
        return int(status), body

    def plan_and_apply(self, token: str, **request) -> tuple[int, dict]:
        status, body = self.curl(token, "/v1/plans", "-d", json.dumps(request))
        if status == 200:
            status, body = self.curl(token, f"/v1/plans/{json.loads(body)['id']}/apply", "-d", "{}")
        return status, json.loads(body)

    def cores(self, *servers: str) -> int:
        return sum(self.lab.json("server", "show", it)["capacity"]["cores"] for it in servers)

    def test_1_serve(self):
        key, certificate = self.lab.work / "tls.key", self.lab.work / "tls.crt"
        extensions = ("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE")
        run("openssl", "req", "-x509", "-nodes", "-subj", "/CN=pooldeck", *extensions, "-keyout", key, "-out", certificate)
        self.restart_captain(POOLDECK_LISTEN="0.0.0.0:7443", POOLDECK_TLS_CERT=str(certificate), POOLDECK_TLS_KEY=str(key))
        quota = self.cores("s01", "s02", "s03", "s04") - 1
        for name, *args in (
            ("shop", "--role", "operator", "--pool", "web*", "--quota-cores", quota),
            ("other", "--role", "operator", "--pool", "other", "--no-quota"),
            ("wall", "--role", "viewer"),
        ):
            self.tokens[name] = self.lab.json("token", "create", name, *args)["secret"]
        eventually("the API is ready", lambda: self.curl("wall", "/readyz")[0] == 200)

    def test_2_apply_creates_the_pool_once(self):
        file = self.lab.work / "pools.yaml"
        file.write_text("pools:\n  web:\n    cores: 1\n    automation: {auto_heal: auto}\n")
        self.remote("wall", "diff", "-f", file, code=1)
        self.remote("shop", "apply", "-f", file, "--yes")
        self.assertEqual(len(self.lab.members("web")), 2)
        self.remote("wall", "diff", "-f", file)
        self.remote("shop", "apply", "-f", file, "--yes")
        self.assertEqual([it["by"] for it in self.lab.json("run", "list")["runs"]], ["token:shop"])

    def test_3_curl_resizes_it(self):
        cores = json.loads(self.curl("shop", "/v1/pools/web")[1])["cpu_millicores"]["capacity"] // 1000
        status, started = self.plan_and_apply("shop", operation="pool-resize", pool="web", cores=cores + 1)
        self.assertEqual(status, 200, started)
        events = self.curl("shop", f"/v1/runs/{started['run']['id']}/events", "-H", "Accept: text/event-stream")[1]
        self.assertIn('"outcome":"succeeded"', events.partition("event: end")[2])
        self.assertEqual(list(self.lab.nodes(self.lab.control_planes()["web"]).values()), [True] * 3)

    def test_4_tokens_are_refused_outside_their_role_scope_and_quota(self):
        (spare,) = set(self.lab.servers()) - self.lab.members("web")
        for token, reason in (("wall", "operator role"), ("other", "outside the scope"), ("shop", "exceeds the quota")):
            status, body = self.plan_and_apply(token, operation="pool-resize", pool="web", add=[spare])
            self.assertEqual(status, 403, body)
            self.assertIn(reason, str(body))
        self.assertIn("admin role", self.remote("shop", "pool", "set-sources", "web", "--yes", code=1))
        self.assertEqual(len(self.lab.json("run", "list")["runs"]), 2)
        self.assertEqual(self.lab.leftovers(spare), [])

    def test_5_kubeconfigs_need_no_ssh(self):
        plane = self.lab.control_planes()["web"]
        kubectl = lambda config, *args, code=0: self.lab.ctl(
            "exec", plane, "kubectl", "--kubeconfig", "/dev/stdin", *args, stdin=config, code=code
        )
        kubectl(self.remote("shop", "pool", "kubeconfig", "web"), "get", "nodes")
        limited = self.remote("shop", "pool", "kubeconfig", "web", "--user", "ann", "--role", "view")
        kubectl(limited, "get", "pods")
        kubectl(limited, "get", "secrets", code=1)
        self.assertIn("ann", self.remote("shop", "pool", "list-grants", "web"))
        self.remote("shop", "pool", "revoke-grant", "web", "ann")
        self.remote("wall", "pool", "kubeconfig", "web", code=1)
        self.assertRegex(self.lab.pooldeck("timeline"), r"token:shop.*grant access to web as shop-")
        self.assertNotIn(self.tokens["shop"], self.log.read_text())


if __name__ == "__main__":
    unittest.main(verbosity=2)
