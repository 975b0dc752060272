"""A relay that makes a download from libvirtd safe for provider 0.8.

On a busy host, libvirtd sometimes sends the first data of a download before its reply to the call. The provider's
client, go-libvirt, then takes that reply for the end of the data, and deadlocks on the next packet. Every read of a
`libvirt_cloudinit_disk` is such a download. Provider 0.9 downloads nothing.
"""

from __future__ import annotations

import socket
import struct
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingUnixStreamServer
from threading import Thread
from typing import BinaryIO

from tests.support.libvirt_host import Host

#: The length, type and serial number in the header of a packet. See https://libvirt.org/kbase/internals/rpc.html.
HEADER = struct.Struct(">I12xII4x")
REPLY = 1
STREAM = 3


def replies_first(packets: BinaryIO) -> Iterator[bytes]:
    """Yield the server's packets, and hold back the stream of each call until its reply."""
    answered: set[int] = set()
    early: dict[int, list[bytes]] = defaultdict(list)
    while len(header := packets.read(HEADER.size)) == HEADER.size:
        length, type_, serial = HEADER.unpack(header)
        packet = header + packets.read(length - HEADER.size)
        if type_ == STREAM and serial not in answered:
            early[serial].append(packet)
            continue
        yield packet
        if type_ == REPLY:
            answered.add(serial)
            yield from early.pop(serial, [])


def _send_calls(client: socket.socket, server: socket.socket) -> None:
    with suppress(ConnectionError):
        while data := client.recv(65536):
            server.sendall(data)
    server.shutdown(socket.SHUT_RDWR)


@contextmanager
def relayed_uri(host: Host) -> Iterator[str]:
    """Start the relay, and yield the URI that reaches the host through it."""

    class Connection(BaseRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX) as server, server.makefile("rb") as packets:
                server.connect(str(host.socket))
                calls = Thread(target=_send_calls, args=(self.request, server), daemon=True)
                calls.start()
                with suppress(ConnectionError):
                    for packet in replies_first(packets):
                        self.request.sendall(packet)
                self.request.shutdown(socket.SHUT_RDWR)
                calls.join()

    path = host.socket.with_name("relay-sock")
    with ThreadingUnixStreamServer(str(path), Connection) as relay:
        relay.daemon_threads = True
        Thread(target=relay.serve_forever, daemon=True).start()
        try:
            yield f"qemu:///system?socket={path}"
        finally:
            relay.shutdown()
            path.unlink()
