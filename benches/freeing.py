#!/usr/bin/env python3
"""Measures how long a thread that serves clients is held up while a big value is freed, in a redis-server and in this server.

usage: freeing.py REDIS_SERVER OUR_BINARY [ROW ...]

A value of a million elements, or a string of 512 MB, is made and got rid of in one of many ways, while another client sends
PING after PING to the same thread for half a second. Shown is the longest time that one of them took, and behind it the time
of the command itself, in milliseconds; of each the least of three runs.

What the machine does to the longest PING is taken off: the kernel tells how long a thread was ready to run and had to wait
for a CPU (`/proc/PID/task/TID/schedstat`), and that is no time in which the server did anything. The row `nothing` shows what
is left with no value to free. The time of the command itself is shown as it is.
"""
import functools
import os
import sys
import threading
import time

from harness import Connection, encode
from side_by_side import Server, arguments_of

redis_server, ours, *wanted = sys.argv[1:]
MANY, RUNS, SECONDS = 1_000_000, 3, 0.5


def fill(name, make):
    return [[name, "big", *[word for index in range(first, first + 1_000) for word in make(index)]] for first in range(0, MANY, 1_000)]


VALUES = {
    "hash": lambda: fill("HSET", lambda index: (f"field:{index}", f"value:{index}")),
    "list": lambda: fill("RPUSH", lambda index: (f"item:{index}",)),
    "set": lambda: fill("SADD", lambda index: (f"member:{index}",)),
    "sorted set": lambda: fill("ZADD", lambda index: (str(index), f"member:{index}")),
    "string": lambda: [["SETRANGE", "big", "0", "x" * (16 << 20)]] + [["APPEND", "big", "x" * (16 << 20)]] * 31,
    "keys": lambda: [["MSET", *[word for index in range(first, first + 1_000) for word in (f"key:{index}", "x" * 50)]] for first in range(0, MANY, 1_000)],
    "nothing": lambda: [],
}


@functools.lru_cache(maxsize=1)
def requests(value):
    """What makes a value, encoded, and how many requests that are."""
    batches = VALUES[value]()
    return b"".join(map(encode, batches)), len(batches)


ENDS = {
    "DEL": [["DEL", "big"]],
    "UNLINK": [["UNLINK", "big"]],
    "SET over": [["SET", "big", "x"]],
    "RENAME over": [["SET", "small", "x"], ["RENAME", "small", "big"]],
    "expiry, found by a client": [["PEXPIRE", "big", "1"], ["EXISTS", "big"]],
    "expiry, found by the server": [["PEXPIRE", "big", "1"]],
    "FLUSHALL": [["FLUSHALL"]],
}
ROWS = [(value, end, commands) for value in ("hash", "list", "set", "sorted set", "string") for end, commands in ENDS.items()]
ROWS += [
    ("list", "LTRIM", [["LTRIM", "big", "1", "0"]]),
    ("sorted set", "ZREMRANGEBYRANK", [["ZREMRANGEBYRANK", "big", "0", "-1"]]),
    ("set", "SINTERSTORE over", [["SADD", "other", "x"], ["SINTERSTORE", "big", "other"]]),
    ("sorted set", "ZRANGESTORE over", [["ZADD", "other", "1", "x"], ["ZRANGESTORE", "big", "other", "0", "-1"]]),
    ("list", "SORT STORE over", [["RPUSH", "other", "x"], ["SORT", "other", "ALPHA", "STORE", "big"]]),
    ("keys", "FLUSHALL", [["FLUSHALL"]]),
    ("nothing", "PING", [["PING"]]),
]


class Pings(threading.Thread):
    """A client that waits for the reply to each PING before the next."""

    def __init__(self, server):
        super().__init__()
        self.tasks = f"/proc/{server.process.pid}/task"
        self.connection, self.longest, self.going = Connection(server.port, timeout=None).socket, 0.0, True

    def serving(self):
        """The thread of the server that serves clients."""
        for thread in os.listdir(self.tasks):
            with open(f"{self.tasks}/{thread}/comm") as name:
                if name.read().startswith("io-"):
                    return thread
        return self.tasks.split("/")[2]

    def run(self):
        ends = [f"{self.tasks}/{self.serving()}/schedstat", f"/proc/self/task/{threading.get_native_id()}/schedstat"]
        ends = [os.open(path, os.O_RDONLY) for path in ends]
        waited = lambda: sum(int(os.pread(end, 100, 0).split()[1]) for end in ends)
        while self.going:
            before, began = waited(), time.perf_counter_ns()
            self.connection.sendall(b"PING\r\n")
            self.connection.recv(64)
            took = time.perf_counter_ns() - began
            self.longest = max(self.longest, (took - (waited() - before)) / 1e6)
        for end in ends:
            os.close(end)


def measured(arguments, value, commands):
    """The longest PING, and how long the last command took, in milliseconds."""
    server = Server(arguments)
    server.fill(*requests(value))
    time.sleep(0.3)
    pings = Pings(server)
    pings.start()
    time.sleep(0.1)
    pings.longest = 0.0
    server.run(commands[:-1])
    if len(commands) > 1:
        time.sleep(0.01)
    began = time.perf_counter()
    server.run(commands[-1:])
    took = time.perf_counter() - began
    time.sleep(SECONDS)
    pings.going = False
    pings.join()
    server.kill()
    return pings.longest, took * 1e3


SERVERS = arguments_of(redis_server, ours, "--io-threads", "1")
print(f"{'longest PING in ms, least of 3 runs':36} {'redis':>8} {'ours':>8}   command itself: {'redis':>8} {'ours':>8}")
for value, end, commands in ROWS:
    row = f"{value}, {end}"
    if wanted and not any(word in row for word in wanted):
        continue
    figures = {name: [measured(arguments, value, commands) for _ in range(RUNS)] for name, arguments in SERVERS.items()}
    longest = [min(run[0] for run in runs) for runs in figures.values()]
    took = [min(run[1] for run in runs) for runs in figures.values()]
    print(f"{row:36} {longest[0]:8.2f} {longest[1]:8.2f}                   {took[0]:8.2f} {took[1]:8.2f}", flush=True)
