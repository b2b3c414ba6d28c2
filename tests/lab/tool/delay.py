#!/usr/bin/env python3
"""delay.py HOST PORT MILLISECONDS: an SSH ProxyCommand that adds latency in both directions."""

import os
import queue
import socket
import sys
import threading
import time


def relay(read, write, close) -> None:
    """Copies chunks from `read` to `write` in order, each after the same delay."""
    pending: queue.Queue = queue.Queue()

    def deliver() -> None:
        while True:
            due, chunk = pending.get()
            time.sleep(max(0.0, due - time.monotonic()))
            if not chunk:
                close()
                return
            write(chunk)

    writer = threading.Thread(target=deliver, daemon=True)
    writer.start()
    while True:
        chunk = read(65536)
        pending.put((time.monotonic() + delay, chunk))
        if not chunk:
            writer.join()
            return


host, port, delay = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]) / 1000
link = socket.create_connection((host, port))
up = threading.Thread(
    target=relay, args=(lambda n: os.read(0, n), link.sendall, lambda: link.shutdown(socket.SHUT_WR)), daemon=True
)
up.start()
relay(link.recv, lambda chunk: os.write(1, chunk), lambda: None)
