"""An HTTP server in the lab's network that records the captain's notifications."""

import http.server
import json
import os
import pathlib
import subprocess
import sys
import tempfile


class WebhookSink:
    """Accepts every POST below `url`, until `lab down`."""

    def __init__(self, lab):
        self.log = pathlib.Path(tempfile.mkdtemp(dir=lab.dir)) / "requests"
        self.log.touch()
        source = pathlib.Path(__file__).resolve()
        command = [source.parent.parent / "lab", "inside", sys.executable, source, self.log]
        self.process = subprocess.Popen(
            command, env={**os.environ, **lab.env}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        with self.process.stdout as output:
            self.url = f"http://127.0.0.1:{int(output.readline())}"

    def requests(self) -> list[dict]:
        """Returns `path`, `headers` (with lower-case names) and the parsed `body` of each request."""
        return [json.loads(line) for line in self.log.read_text().split("\n")[:-1]]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = json.loads(self.rfile.read(int(headers["content-length"])))
        with open(sys.argv[1], "a", encoding="utf-8") as log:
            print(json.dumps({"path": self.path, "headers": headers, "body": body}), file=log)
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
    print(server.server_port, flush=True)
    server.serve_forever()
