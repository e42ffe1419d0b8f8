"""Lets a suite connect only to the server under test. The ports that some tests have fixed lead there too."""

import os
import socket

PORT = int(os.environ["SEARCH_PORT"])
LOOPBACK = ("localhost", "127.0.0.1", "::1")
connect, resolve = socket.socket.connect, socket.getaddrinfo


def connect_to_server(self, address):
    if self.family != socket.AF_INET or address[0] not in LOOPBACK or address[1] not in (PORT, 6379, 6380):
        raise ConnectionRefusedError(f"the suite may not connect to {address}")
    connect(self, ("127.0.0.1", PORT))


def resolve_loopback(host, *arguments, **options):
    if host not in LOOPBACK:
        raise socket.gaierror(f"the suite may not look up {host}")
    return resolve("127.0.0.1", *arguments, **options)


socket.socket.connect = connect_to_server
socket.getaddrinfo = resolve_loopback
