#!/usr/bin/env python3
"""Previews every operation with extreme values on the demo's pools, which random data rarely reaches.

Usage: plans.py URL CA_FILE TOKEN_FILE. Fails on a 5xx response, or if an operation never yields a plan.
"""

import collections
import itertools
import json
import pathlib
import ssl
import sys
import urllib.error
import urllib.request

url, ca_file, token_file = sys.argv[1:]
context = ssl.create_default_context(cafile=ca_file)
headers = {"Authorization": f"Bearer {pathlib.Path(token_file).read_text().strip()}"}

CORES = [None, 0, 1, 120, 2**32 - 1]
MEMORY = [None, "0GiB", "1GiB", "8388607TiB", "1e9GiB"]
VERSIONS = ["1.37", "1.37.9", "1.38", "0", "1.99999999999999999999", "1.37.3+$(id)", "\u00e9"]
ADDONS = [["metallb"], ["prometheus"], ["traefik", "traefik"], ["calico"], ["unknown"]]
SETTINGS = [[], ["metallb.addresses=0.0.0.0/0"], ["replicas=99999999999999999999"], ["traefik.replicas={{ x }}\n"]]
FIELDS = {
    "pool-create": [
        {"cores": CORES, "memory": MEMORY},
        {"cores": [8], "control_planes": [0, 2, 3, 255], "vip": [None, "0.0.0.0", "255.255.255.255"]},
        {"cores": [8], "version": VERSIONS},
    ],
    "pool-resize": [{"cores": CORES, "memory": MEMORY, "shrink": [True]}, {"add": [[], ["r1-01"]], "remove": [["r1-01"], ["x"]]},
                    {"control_planes": [0, 1, 2, 3, 5, 255]}],
    "pool-upgrade": [{"version": VERSIONS, "surge": [False, True]}],
    "pool-reboot": [{"update_os": [False, True]}],
    "pool-backup": [{}],
    "addon-enable": [{"addons": ADDONS, "set": SETTINGS}],
    "addon-disable": [{"addons": ADDONS}],
    "pool-destroy": [{"without_drain": [False, True]}],
}

failed = False
for operation, variants in FIELDS.items():
    statuses = collections.Counter()
    for fields, pool in itertools.product(variants, ["web", "new"]):
        for values in itertools.product(*fields.values()):
            options = {field: value for field, value in zip(fields, values) if value is not None}
            body = json.dumps({"operation": operation, "pool": pool, **options})
            request = urllib.request.Request(f"{url}/v1/plans", body.encode(), headers)
            try:
                statuses[urllib.request.urlopen(request, context=context).status] += 1
            except urllib.error.HTTPError as error:
                statuses[error.code] += 1
                if error.code >= 500:
                    print(body, error.read().decode())
    print(operation, dict(statuses))
    failed |= max(statuses) >= 500 or 200 not in statuses
sys.exit(failed)
