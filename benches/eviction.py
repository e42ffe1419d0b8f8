#!/usr/bin/env python3
"""Measures what a limit on memory costs and whether it holds, in a redis-server and in this server.

usage: eviction.py REDIS_SERVER OUR_BINARY [MEGABYTES]

redis-benchmark sets four million keys, drawn from ten million, with values of 200 bytes and pipelines of 16, where there is room for
200 MB. Shown are how many keys are left, the most memory that was used and what is resident, and the CPU time per SET. Servers
take turns, three rounds; one IO thread.
"""
import statistics
import subprocess
import sys

from harness import info
from side_by_side import Server, arguments_of

redis_server, ours, *limit = sys.argv[1:]
LIMIT = int(limit[0]) if limit else 200
REQUESTS, ROUNDS = 4_000_000, 3
SERVERS = arguments_of(redis_server, ours, "--io-threads", "1")
ROWS = [("redis", "allkeys-lru"), ("ours", "allkeys-lru"), ("ours", "allkeys-s3fifo")]


def measured(name, policy):
    """Keys, the most memory used, resident memory, and microseconds of CPU per SET."""
    server = Server([*SERVERS[name], "--maxmemory", f"{LIMIT}mb", "--maxmemory-policy", policy])
    load = ["redis-benchmark", "-p", str(server.port), "-t", "set", "-d", "200", "-P", "16", "-r", "10000000", "-q"]
    subprocess.run([*load, "-n", str(REQUESTS)], stdout=subprocess.DEVNULL, check=True)
    cpu = server.cpu() * 1e6 / REQUESTS
    fields = info(server.port)
    server.kill()
    keys = int(fields["db0"].split(",")[0].removeprefix("keys="))
    return keys, int(fields["used_memory_peak"]) / 2**20, int(fields["used_memory_rss"]) / 2**20, cpu


rounds = [{row: measured(*row) for row in ROWS} for _ in range(ROUNDS)]
print("| server and policy | keys | most used, MB | resident, MB | CPU per SET, us |\n|---|---|---|---|---|")
for row in ROWS:
    keys, used, resident, cpu = (statistics.median(column) for column in zip(*(results[row] for results in rounds)))
    print(f"| {row[0]}, {row[1]} | {keys:,.0f} | {used:.1f} | {resident:.1f} | {cpu:.2f} |")
