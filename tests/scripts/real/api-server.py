"""Usage: api-server.py FILE...

Serves objects to `kubectl get` on a free loopback port, which it prints. Each file is a YAML mapping from the
resources in KINDS to lists of objects. All resources are in the core API group, and pods need `--all-namespaces`.
"""

import json
import sys
from functools import reduce
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qs, urlsplit

import yaml

KINDS = {
    "events": "Event",
    "nodes": "Node",
    "persistentvolumes": "PersistentVolume",
    "pods": "Pod",
    "widgets": "Widget",
}
SHORT_NAMES = {"persistentvolumes": ["pv"]}


def matches(item, field_selector):
    path, value = field_selector.split("=")
    return reduce(dict.get, path.split("."), item) == value


def document(path, field_selectors):
    match path.split("/")[1:]:
        case ["api"]:
            return {"kind": "APIVersions", "versions": ["v1"]}
        case ["apis"]:
            return {"kind": "APIGroupList", "groups": []}
        case ["api", "v1"]:
            resources = [
                {"name": name, "kind": kind, "shortNames": SHORT_NAMES.get(name), "namespaced": name == "pods"}
                for name, kind in KINDS.items()
            ]
            return {"kind": "APIResourceList", "groupVersion": "v1", "resources": resources}
        case ["api", "v1", resource]:
            items = [item for item in objects[resource] if all(matches(item, term) for term in field_selectors)]
            return {"kind": KINDS[resource] + "List", "items": items}
        case ["api", "v1", resource, name]:
            item = next(item for item in objects[resource] if item["metadata"]["name"] == name)
            return {"kind": KINDS[resource], **item}
    return {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        body = {"apiVersion": "v1", **document(url.path, parse_qs(url.query).get("fieldSelector", []))}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


objects = {}
for file_name in sys.argv[1:]:
    with open(file_name, encoding="utf-8") as file:
        objects.update(yaml.safe_load(file))
for pod in objects["pods"]:
    pod.setdefault("status", {"phase": "Running"})
server = HTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
