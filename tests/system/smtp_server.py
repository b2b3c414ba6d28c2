"""smtp_server.py PORT starttls|implicit|none: aiosmtpd that appends messages to ./mail.

With TLS it uses ./tls.crt and ./tls.key, and accepts only the login ops:s3cret.
"""

import signal
import ssl
import sys

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

port, mode = sys.argv[1:]


class Handler:
    async def handle_DATA(self, _server, session, envelope):
        if mode != "none" and not session.authenticated:
            return "530 Authentication required"
        with open("mail", "ab") as file:
            file.write(envelope.content)
        return "250 OK"


def authenticate(_server, _session, _envelope, _mechanism, login):
    return AuthResult(success=tuple(login) == (b"ops", b"s3cret"), handled=False)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("tls.crt", "tls.key")
options = {
    "starttls": {"tls_context": context},
    # aiosmtpd counts only STARTTLS as TLS.
    "implicit": {"ssl_context": context, "auth_require_tls": False},
    "none": {},
}[mode]
Controller(Handler(), "127.0.0.1", int(port), ready_timeout=60, authenticator=authenticate, **options).start()
signal.pause()
