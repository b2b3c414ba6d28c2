"""An admission webhook in the lab's network that allows everything.

BusyBox has no TLS server, so the webhook's pod relays its connections to this one.
"""

import base64
import http.server
import json
import ssl
import subprocess
import sys
import threading

PORT = 18443


def start_responder(scenario, service_name: str) -> str:
    """Serves PORT until the test ends, with a certificate for `service_name`. Returns that certificate in Base64."""
    from .lab import LAB_SOURCE, run

    certificate, key = scenario.lab.work / "admission.crt", scenario.lab.work / "admission.key"
    options = f"-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=webhook -addext subjectAltName=DNS:{service_name}"
    run("openssl", "req", *options.split(), "-out", certificate, "-keyout", key)

    command = [LAB_SOURCE / "lab", "inside", sys.executable, "-I", __file__, certificate, key]
    responder = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, env=scenario.lab.environment())
    # This closes its input, which ends it.
    scenario.addCleanup(responder.communicate)
    return base64.b64encode(certificate.read_bytes()).decode()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["content-length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        body = json.dumps(review).encode()

        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*sys.argv[1:])
    server = http.server.ThreadingHTTPServer(("", PORT), Handler)
    # A readiness probe connects without a handshake, which must not block the next connection.
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.stdin.read()
