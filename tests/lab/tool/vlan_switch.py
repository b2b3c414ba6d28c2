#!/usr/bin/env python3
"""vlan_switch.py SOCKET TAP VLAN: a switch that connects the tagged ports of one server to an untagged tap device.

Each connection to the Unix socket is a port, and each message is an Ethernet frame, as in the `bess` transport of
User-mode Linux. Frames of other VLANs and untagged frames are dropped. The host's kernel needs no VLAN support.
"""

import fcntl
import os
import select
import socket
import struct
import sys

# From linux/if_tun.h.
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
# An IEEE 802.1Q tag follows the two MAC addresses. The low 12 bits of its second field are the VLAN.
TAG_OFFSET, TAG_END, TAG_TYPE, VLAN_MASK = 12, 16, 0x8100, 0xFFF
MAX_FRAME = 65536


def open_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TAP | IFF_NO_PI))
    return tap


def is_in_vlan(frame: bytes, vlan: int) -> bool:
    if len(frame) < TAG_END:
        return False
    tag_type, control = struct.unpack_from("!HH", frame, TAG_OFFSET)
    return tag_type == TAG_TYPE and control & VLAN_MASK == vlan


def receive(port: socket.socket) -> bytes:
    """Returns the next frame, or nothing if the server has closed the port."""
    try:
        return port.recv(MAX_FRAME)
    except ConnectionError:
        return b""


def flood(ports: list[socket.socket], frame: bytes):
    """Sends the frame to every port. A bond ignores what arrives at its backup port."""
    for port in ports:
        try:
            port.send(frame, socket.MSG_DONTWAIT)
        except (BlockingIOError, ConnectionError):
            pass  # a real switch drops frames too


def main(path: str, tap_name: str, vlan: int):
    tap, tag = open_tap(tap_name), struct.pack("!HH", TAG_TYPE, vlan)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(path)
    listener.listen()

    ports = []
    while True:
        for source in select.select([listener, tap, *ports], [], [])[0]:
            if source is listener:
                ports.append(listener.accept()[0])
            elif source == tap:
                frame = os.read(tap, MAX_FRAME)
                flood(ports, frame[:TAG_OFFSET] + tag + frame[TAG_OFFSET:])
            elif not (frame := receive(source)):
                ports.remove(source)
                source.close()
            elif is_in_vlan(frame, vlan):
                os.write(tap, frame[:TAG_OFFSET] + frame[TAG_END:])


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
