"""An OIDC provider in the lab's network: PyPI's `oidc-provider-mock`, over TLS."""

import json
import os
import pathlib
import signal
import subprocess
import sys
import urllib.parse

from .lab import IMAGES, Lab, eventually, run

VERSION = "0.3.4"
CACHE = pathlib.Path(os.environ.get("POOLDECK_LAB_CACHE", pathlib.Path.home() / ".cache/pooldeck-lab"))
VENV = CACHE / f"oidc-provider-mock-{VERSION}"
HOST, PORT = IMAGES.split(":")[0], 9400
SERVE = f"import oidc_provider_mock, sys; oidc_provider_mock.app().run('{HOST}', {PORT}, False, ssl_context=tuple(sys.argv[1:]))"


class OidcProvider:
    issuer = f"https://{HOST}:{PORT}"

    def __init__(self, lab: Lab):
        self.lab, self.certificate, self.key = lab, lab.work / "oidc.crt", lab.work / "oidc.key"
        if not (VENV / "bin/oidc-provider-mock").exists():
            run(sys.executable, "-m", "venv", VENV)
            # Its authorization endpoint fails with Authlib 1.10.
            run(VENV / "bin/pip", "install", f"oidc-provider-mock=={VERSION}", "authlib==1.6.5")
        run(
            *("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=sso"),
            *("-addext", f"subjectAltName=IP:{HOST}", "-keyout", self.key, "-out", self.certificate),
        )
        self.process = None

    def start(self):
        command = [*self.lab.command()[:2], VENV / "bin/python", "-c", SERVE, self.certificate, self.key]
        with open(self.lab.work / "oidc.log", "a", encoding="utf-8") as log:
            self.process = subprocess.Popen(command, env=self.lab.environment(), stdout=log, stderr=log, start_new_session=True)
        eventually("the provider responds", lambda: self.curl("/jwks"), 60)

    def stop(self):
        if self.process:
            # The provider is a child of the process that entered the lab's network.
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def curl(self, path: str, *args) -> str:
        return self.lab.ctl("inside", "curl", "-fsS", "--noproxy", "*", "--cacert", self.certificate, *args, self.issuer + path)

    def sign_in(self, client: str, email: str, *groups: str) -> str:
        """Follows the authorization code flow, and returns the ID token."""
        claims = json.dumps({"email": email, "email_verified": True, "groups": groups})
        self.curl(f"/users/{email}", "-X", "PUT", "--json", claims)
        redirect = "redirect_uri=http://localhost:8000"
        authorize = f"/oauth2/authorize?response_type=code&scope=openid+email&client_id={client}&{redirect}"
        location = self.curl(authorize, "-d", f"sub={email}", "-o", "/dev/null", "-w", "%{redirect_url}")
        exchange = f"grant_type=authorization_code&{urllib.parse.urlsplit(location).query}&{redirect}"
        return json.loads(self.curl("/oauth2/token", "-u", f"{client}:secret", "-d", exchange))["id_token"]
