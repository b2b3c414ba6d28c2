"""redfish.py DIR NAME,ADDRESS,UUID...: runs sushy-emulator with a driver for the lab's servers.

Each address lists only its own server, as a real BMC does. DIR has the password and the TLS key pair.
If DIR/NAME.health exists, that server reports its content as `Status.HealthRollup`.
"""

import json
import pathlib
import subprocess
import sys

import bcrypt
import flask
from sushy_tools.emulator import main
from sushy_tools.emulator.resources.systems import fakedriver

STATE = pathlib.Path(sys.argv[1])
SYSTEMS = [dict(zip(("name", "address", "uuid"), arg.split(",")), nics=[]) for arg in sys.argv[2:]]


class LabDriver(fakedriver.FakeDriver):
    @property
    def systems(self):
        return [system["uuid"] for system in SYSTEMS if system["address"] == flask.request.host]

    def chassis(self, identity, *args):
        lab = pathlib.Path(__file__).resolve().parent.parent / "lab"
        return subprocess.check_output([lab, "chassis", self.name(identity), *args], text=True).strip()

    def get_power_state(self, identity):
        return {"power:0": "Off", "power:1": "On"}[self.chassis(identity, "get", "power")]

    def set_power_state(self, identity, state):
        self.chassis(identity, "set", "power", {"ForceOff": "0", "On": "1"}[state])


@main.app.after_request
def add_health(response):
    for system in SYSTEMS:
        file = STATE / f"{system['name']}.health"
        if flask.request.path.endswith(system["uuid"]) and response.status_code == 200 and file.exists():
            resource = json.loads(response.get_data())
            resource["Status"] = {"Health": "OK", "HealthRollup": file.read_text()}
            response.set_data(json.dumps(resource))
    return response


if __name__ == "__main__":
    fakedriver.FakeDriver = LabDriver
    digest = bcrypt.hashpw((STATE / "password").read_bytes().strip(), bcrypt.gensalt(4))
    (STATE / "htpasswd").write_bytes(b"operator:" + digest + b"\n")
    main.app.configure(
        extra_config={
            "SUSHY_EMULATOR_AUTH_FILE": str(STATE / "htpasswd"),
            "SUSHY_EMULATOR_FAKE_DRIVER": True,
            "SUSHY_EMULATOR_FAKE_SYSTEMS": SYSTEMS,
            "SUSHY_EMULATOR_FEATURE_SET": "minimum",
            "SUSHY_EMULATOR_STATE_DIR": str(STATE / "sushy"),
        }
    )
    main.app.run(host="0.0.0.0", port=443, ssl_context=(str(STATE / "tls.crt"), str(STATE / "tls.key")))
