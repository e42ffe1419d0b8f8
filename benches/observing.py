#!/usr/bin/env python3
"""What metrics, a scrape every second and key sampling cost a server under pipelined GETs.

usage: observing.py BINARY [ROUNDS [REQUESTS [PORT]]]

One server for each setting runs on CPU 0 with 200,000 keys of 64 bytes. They take turns under redis-benchmark on CPU 1:
50 connections, pipelines of 16. Shown is the median of the process's CPU time per request, and of each round's ratio to
the first setting.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from http.client import HTTPConnection

from harness import Server, call

KEYS = 200_000
SETTINGS = {
    "no HTTP port, no sampling": None,
    "scraped, key-sampling": "",
    "and HOTKEYS, SAMPLE 100": "START METRICS 2 CPU NET SAMPLE 100",
    "and HOTKEYS, SAMPLE 1": "START METRICS 2 CPU NET",
}


def cpu_seconds(server: Server) -> float:
    """From the process's CPU clock, which is precise and includes threads that have ended."""
    return time.clock_gettime(~server.process.pid << 3 | 2)


def benchmark(server: Server, test: str, requests: int, is_scraped: bool = False) -> float:
    """Returns the server's CPU time per request, in nanoseconds."""
    command = f"taskset -c 1 redis-benchmark -p {server.port} -t {test} -n {requests} -r {KEYS} -d 64 -c 50 -P 16 -q"
    before = cpu_seconds(server)
    load = subprocess.Popen(command.split(), stdout=subprocess.DEVNULL)
    while load.poll() is None:
        if is_scraped:
            with closing(HTTPConnection("127.0.0.1", server.port + 1)) as scraper:
                scraper.request("GET", "/metrics")
                assert b"redis_up 1" in scraper.getresponse().read()
        time.sleep(1)
    assert load.returncode == 0
    return (cpu_seconds(server) - before) * 1e9 / requests


def main() -> None:
    given = [int(word) for word in sys.argv[2:]]
    rounds, requests, port = given + [9, 3_000_000, 21831][len(given) :]
    os.sched_setaffinity(0, {0})
    with tempfile.TemporaryDirectory() as root:
        servers = {}
        for number, (name, hotkeys) in enumerate(SETTINGS.items()):
            own = port + 2 * number
            options = ["--key-sampling", "no"] if hotkeys is None else ["--http-port", str(own + 1)]
            servers[name] = Server(sys.argv[1], root, own, options)
            benchmark(servers[name], "set", 5 * KEYS)
            if hotkeys:
                call(own, "HOTKEYS", *hotkeys.split())
        os.sched_setaffinity(0, {1})
        costs = [
            [benchmark(server, "get", requests, SETTINGS[name] is not None) for name, server in servers.items()]
            for _ in range(rounds)
        ]
    for index, name in enumerate(SETTINGS):
        ratios = [one[index] / one[0] for one in costs]
        cost, ratio = statistics.median(one[index] for one in costs), statistics.median(ratios)
        print(f"{name:26} {cost:6.1f} ns  ratio {ratio:.3f} ({min(ratios):.3f} to {max(ratios):.3f})")


main()
