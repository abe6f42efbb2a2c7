"""Keeps the connections of a suite, and of its child processes, to the server under test.

Python loads this file at its start. Some tests name a fixed port of this machine and delete all data there, and others
try hosts that should not exist. So the usual ports lead to the server under test, a port that the process has bound
itself stays as it is, and all other addresses are refused without a packet.
"""

import errno
import os
import socket
from typing import Any

HOST, PORT = os.environ["SUITE_HOST"], int(os.environ["SUITE_PORT"])
LOOPBACK = ("localhost", "127.0.0.1")
# Redis's own, and those of redis-om and of fakeredis.
USUAL_PORTS = (6379, 6380, 6390)

own_ports: set[int] = set()
real_getaddrinfo, real_bind, real_connect = socket.getaddrinfo, socket.socket.bind, socket.socket.connect


def getaddrinfo(host: Any, port: Any, *arguments: Any, **options: Any) -> Any:
    name = host.decode() if isinstance(host, bytes) else host
    if name not in (*LOOPBACK, HOST):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return real_getaddrinfo("127.0.0.1" if name in LOOPBACK else name, port, *arguments, **options)


def bind(self: socket.socket, address: Any) -> None:
    real_bind(self, address)
    if self.family == socket.AF_INET:
        own_ports.add(self.getsockname()[1])


def connect(self: socket.socket, address: Any) -> None:
    host, port = address[:2] if isinstance(address, tuple) else (None, None)
    if (host, port) == (HOST, PORT) or (host in LOOPBACK and port in USUAL_PORTS):
        real_connect(self, (HOST, PORT))
    elif host in LOOPBACK and port in own_ports:
        real_connect(self, address)
    else:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")


socket.getaddrinfo = getaddrinfo
socket.socket.bind = bind  # type: ignore[method-assign, assignment]
socket.socket.connect = connect  # type: ignore[method-assign, assignment]
