#!/usr/bin/env python3
"""Pipelines GETs without reading a reply, and watches the server's resident memory.

usage: slow_reader.py PORT PID

The server must read on up to client-query-buffer-limit, then disconnect the client and count that in INFO. The replies
would be 45 times as large as the requests, so the memory limit holds only if the server's output stays bounded.
"""

import sys

from harness import Connection, call, encode, info, resident, wait

QUERY_LIMIT = 16 << 20
MEMORY_LIMIT = 64 << 20
# More than the kernel's buffers hold at both ends of a socket.
IN_FLIGHT = 64 << 20
OPTION, COUNTER = "client-query-buffer-limit", "client_query_buffer_limit_disconnections"

port, pid = map(int, sys.argv[1:])
_, previous = call(port, "CONFIG", "GET", OPTION)
call(port, "CONFIG", "SET", OPTION, QUERY_LIMIT)
call(port, "SET", "slow", "x" * 1024)
disconnections = int(info(port).get(COUNTER, 0))
before = highest = resident(pid)
client, chunk, sent = Connection(port), encode(["GET", "slow"]) * 2000, 0
try:
    while sent < QUERY_LIMIT + IN_FLIGHT:
        sent += len(chunk)
        client.socket.sendall(chunk)
        highest = max(highest, resident(pid))
    sys.exit(f"still connected after {sent} bytes")
except TimeoutError:
    sys.exit(f"the server stopped reading after {sent} bytes")
except ConnectionError:
    print(f"disconnected after {sent} bytes; the server grew by {highest - before} bytes at most")
finally:
    call(port, "CONFIG", "SET", OPTION, previous)
assert sent >= QUERY_LIMIT, "disconnected below the limit"
assert highest - before <= MEMORY_LIMIT, "the server buffered too much"
assert call(port, "PING") == "PONG"
wait("INFO counts the disconnection", lambda: int(info(port)[COUNTER]) == disconnections + 1)
