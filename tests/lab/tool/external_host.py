#!/usr/bin/env python3
"""external_host.py ADDRESS SUBNET ROUTED_SUBNET: serves HTTP and DNS from outside the server subnets.

Resolves `external.lab`, `sNN.lab`, `rNN.lab` and `fNN.lab`, and returns NXDOMAIN for any other name.
"""

import http.server
import re
import socketserver
import struct
import sys
import threading

ADDRESS, SUBNET, ROUTED_SUBNET = sys.argv[1:4]
A, NO_ERROR, NXDOMAIN = 1, 0, 3


def address_of(name: str) -> str | None:
    if name == "external.lab":
        return ADDRESS
    server = re.fullmatch(r"([srf])(\d\d)\.lab", name)
    subnet = ROUTED_SUBNET if name.startswith("r") else SUBNET
    return server and f"{subnet}.{int(server[2]) + (200 if server[1] == 'f' else 10)}"


def answer(query: bytes) -> bytes:
    """The response to one DNS query with one question (RFC 1035, section 4)."""
    labels, offset = [], 12
    while query[offset]:
        labels.append(query[offset + 1 : offset + 1 + query[offset]].decode("ascii", "replace"))
        offset += 1 + query[offset]
    end = offset + 5
    (kind,) = struct.unpack(">H", query[offset + 1 : offset + 3])
    found = address_of(".".join(labels).lower())
    record = b""
    if found and kind == A:
        record = b"\xc0\x0c" + struct.pack(">HHIH", A, 1, 30, 4) + bytes(map(int, found.split(".")))
    flags = 0x8580 | (NO_ERROR if found else NXDOMAIN)
    return query[:2] + struct.pack(">HHHHH", flags, 1, bool(record), 0, 0) + query[12:end] + record


class UdpHandler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        query, socket = self.request
        if len(query) > 16:
            socket.sendto(answer(query), self.client_address)


class TcpHandler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        while len(length := self.rfile.read(2)) == 2:
            reply = answer(self.rfile.read(struct.unpack(">H", length)[0]))
            self.wfile.write(struct.pack(">H", len(reply)) + reply)


class HttpHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = f"external host, client {self.client_address[0]}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Dns(socketserver.ThreadingTCPServer):
    allow_reuse_address = True


for server in (socketserver.ThreadingUDPServer((ADDRESS, 53), UdpHandler), Dns((ADDRESS, 53), TcpHandler)):
    threading.Thread(target=server.serve_forever, daemon=True).start()
http.server.ThreadingHTTPServer((ADDRESS, 80), HttpHandler).serve_forever()
