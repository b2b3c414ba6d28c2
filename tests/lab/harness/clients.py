"""Clients on the lab's host that send requests at a fixed rate, and count those that fail.

Each request has a connection of its own, and is never retried. A slow one does not delay the next.
"""

import asyncio
import json
import pathlib
import ssl
import struct
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from itertools import pairwise

# Long enough that a busy host does not fail a request. A delay still shows in the longest gap.
TIMEOUT_SECONDS = 10
POSTGRESQL_PROTOCOL = 3 << 16


@dataclass
class Target:
    host: str
    port: int
    # Requests per second.
    rate: float = 10
    path: str = "/"
    # The Host header, if it differs from `host`.
    virtual_host: str = ""
    # An object to POST.
    body: dict | None = None
    # A file with a client certificate and its key, for HTTPS.
    certificate: str = ""
    # A statement to send to PostgreSQL instead of an HTTP request.
    sql: str = ""


@dataclass
class Figures:
    # The time of each successful response.
    successes: list[float] = field(default_factory=list)
    errors: Counter = field(default_factory=Counter)

    @property
    def failures(self) -> int:
        return self.errors.total()

    @property
    def requests(self) -> int:
        return len(self.successes) + self.failures

    @property
    def longest_gap(self) -> float:
        """Returns the longest time between two successful responses, in seconds."""
        return max(later - earlier for earlier, later in pairwise(self.successes))


def read_log(log: pathlib.Path, names, since: float) -> dict[str, Figures]:
    """Returns the figures of the requests that were sent after `since`."""
    figures = {name: Figures() for name in names}
    for line in log.read_text().split("\n")[:-1]:
        name, sent, answered, error = json.loads(line)
        if sent < since:
            continue
        if error:
            figures[name].errors[error] += 1
        else:
            figures[name].successes.append(answered)
    return figures


@contextmanager
def sending(lab, targets: dict[str, Target]):
    """Sends requests during the block. Yields a dict that has each target's `Figures` afterwards.

    The measurement starts and ends when every target answers, so that it covers the whole of an outage.
    """
    from .lab import LAB_SOURCE, CheckFailed, eventually

    log = lab.work / "requests.jsonl"
    settings = json.dumps({name: asdict(target) for name, target in targets.items()})
    command = [LAB_SOURCE / "lab", "inside", sys.executable, "-I", __file__, settings]

    def await_answers():
        def all_answer():
            figures = read_log(log, targets, since)
            if silent := {name: found.errors for name, found in figures.items() if len(found.successes) < 3}:
                raise CheckFailed(silent)
            return True

        since = time.time()
        eventually("every target answers", all_answer, 300, 2)

    figures = {}
    # Leaving this block closes the clients' input, which ends them.
    with log.open("w") as output, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, env=lab.environment()):
        await_answers()
        started = time.time()
        await_answers()
        yield figures
        await_answers()
    figures |= read_log(log, targets, started)


async def request_page(target: Target, reader, writer) -> str:
    body = json.dumps(target.body) if target.body else ""
    headers = f"Host: {target.virtual_host or target.host}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    writer.write(f"{'POST' if body else 'GET'} {target.path} HTTP/1.0\r\n{headers}\r\n\r\n{body}".encode())

    status = (await reader.readuntil(b"\r\n")).decode().split()[1]
    await reader.read()
    return "" if status.startswith("2") else f"HTTP {status}"


async def execute_sql(target: Target, reader, writer) -> str:
    """Needs `trust` authentication for the user `app`. See "Message Formats" in PostgreSQL's manual."""
    startup, query = b"user\0app\0\0", target.sql.encode() + b"\0"
    messages = (struct.pack("!II", len(startup) + 8, POSTGRESQL_PROTOCOL) + startup, struct.pack("!cI", b"Q", len(query) + 4) + query)

    for message in messages:
        writer.write(message)
        kind = None
        while kind != b"Z":  # ReadyForQuery
            kind, length = struct.unpack("!cI", await reader.readexactly(5))
            await reader.readexactly(length - 4)
            if kind == b"E":
                return "SQL error"

    writer.write(struct.pack("!cI", b"X", 4))
    return ""


async def send(name: str, target: Target, tls: ssl.SSLContext | None):
    sent, writer = time.time(), None
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            reader, writer = await asyncio.open_connection(target.host, target.port, ssl=tls)
            error = await (execute_sql if target.sql else request_page)(target, reader, writer)
    except (OSError, EOFError) as failure:
        error = type(failure).__name__
    if writer:
        writer.close()
    print(json.dumps([name, sent, time.time(), error]), flush=True)


async def send_until(stopped: asyncio.Future, name: str, target: Target):
    tls = None
    if target.certificate:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        tls.load_cert_chain(target.certificate)

    due = time.monotonic()
    async with asyncio.TaskGroup() as requests:
        while not stopped.done():
            requests.create_task(send(name, target, tls))
            due += 1 / target.rate
            await asyncio.sleep(due - time.monotonic())


async def main(targets: dict[str, dict]):
    stopped = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    await asyncio.gather(*(send_until(stopped, name, Target(**target)) for name, target in targets.items()))


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
