#!/usr/bin/env python3
"""Stand-ins for the kinds of registries that tests/scripts/real/image-lookup queries.

    registry.py CERTIFICATE KEY

Prints `NAME=PORT` for each server and then an empty line, and appends each request to ./requests.
Every registry has only the image `team/app:1`, also by the digest `sha256:abc`.
"""

import base64
import http.server
import json
import ssl
import sys
import threading

LOGIN = "Basic " + base64.b64encode(b"ops:s3cret").decode()
TOKEN = "t0ken/with+base64="
ports = {}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        kind, authorization = self.server.kind, self.headers.get("Authorization", "-")
        with open("requests", "a") as log:
            print(kind, self.command, self.path, authorization, file=log)
        path = self.path.partition("?")[0]
        if kind == "proxy":
            self.reply(200 if self.headers.get("Proxy-Authorization") == LOGIN else 407)
        elif path == "/token":
            is_valid = authorization == LOGIN and self.path.endswith(f"&scope=repository:{self.server.repository}:pull")
            # Like Docker Hub, this gives an anonymous client a token that is good for nothing.
            body = json.dumps({"token": TOKEN if is_valid else "anonymous", "expires_in": 300}, indent=1)
            self.reply(200 if authorization in (LOGIN, "-") else 401, body=body.replace("=", "\\u003d"))
        elif kind == "bearer" and authorization != f"Bearer {TOKEN}":
            self.server.repository = path.removeprefix("/v2/").partition("/manifests/")[0]
            realm = f"http://127.0.0.1:{ports[kind]}/token"
            self.reply(401, {"Www-Authenticate": f'Bearer realm="{realm}",service="a registry"'})
        elif kind in ("basic", "redirect") and authorization != LOGIN:
            self.reply(401, {"WWW-Authenticate": 'Basic realm="registry"'})
        elif kind == "redirect":
            self.reply(307, {"Location": f"http://127.0.0.1:{ports['open']}{path}"})
        elif kind == "portal":
            self.reply(200, {"Content-Type": "text/html"})
        elif kind == "headless" and self.command == "HEAD":
            self.reply(405)
        elif kind == "busy":
            self.reply(429)
        else:
            exists = path.replace("/v2/project/", "/v2/") in ("/v2/team/app/manifests/1", "/v2/team/app/manifests/sha256:abc")
            self.reply(200 if exists and "image.index" in self.headers["Accept"] else 404)

    do_HEAD = do_GET

    def reply(self, status: int, headers: dict | None = None, body=""):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


for name in ("open", "basic", "bearer", "redirect", "portal", "headless", "busy", "proxy", "tls"):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.kind, ports[name] = name, server.server_address[1]
    if name == "tls":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*sys.argv[1:])
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever).start()
    print(f"{name}={ports[name]}")
print(flush=True)
