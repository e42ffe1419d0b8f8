#!/usr/bin/env python3
"""Measures what streams cost in a redis-server and in this server: CPU for a request, and memory for an entry.

usage: streams.py REDIS_SERVER OUR_BINARY

redis-benchmark sends a million of each request, in pipelines of 16. Servers take turns, three rounds, medians; one IO thread.
"""
import statistics
import subprocess
import sys

from side_by_side import Server, arguments_of

SERVERS = arguments_of(*sys.argv[1:], "--io-threads", "1")
REQUESTS, ROUNDS = 1_000_000, 3
# Each with what it leaves behind, if that is to be weighed.
LOADS = {
    "XADD s * sensor __rand_int__ state on": "an entry",
    "XREADGROUP GROUP g c COUNT 1 STREAMS s >": "a pending entry",
    "XREAD COUNT 10 STREAMS s 0": None,
    "XADD capped MAXLEN 1000 * sensor __rand_int__": None,
    "XREVRANGE capped + - COUNT 1": None,
}


def measured(arguments):
    server, rows = Server(arguments), {}
    server.run([["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"]])
    for load, left in LOADS.items():
        memory, cpu = server.resident(), server.cpu()
        bench = ["redis-benchmark", "-p", str(server.port), "-P", "16", "-r", "1000000", "-n", str(REQUESTS), "-q"]
        subprocess.run([*bench, *load.split()], stdout=subprocess.DEVNULL, check=True)
        rows[f"`{load}`, us"] = (server.cpu() - cpu) * 1e6 / REQUESTS
        if left:
            rows[f"{left}, bytes"] = (server.resident() - memory) / REQUESTS
    server.kill()
    return rows


rounds = [{name: measured(arguments) for name, arguments in SERVERS.items()} for _ in range(ROUNDS)]
print("| | redis | ours | ratio |\n|---|---|---|---|")
for row in rounds[0]["ours"]:
    theirs, ours = (statistics.median(results[name][row] for results in rounds) for name in SERVERS)
    print(f"| {row} | {theirs:.2f} | {ours:.2f} | {ours / theirs:.2f} |")
