#!/usr/bin/env python3
"""Restarts all nodes of a cluster one after the other while clients write, and checks that nobody notices.

usage: rolling_restart.py BINARY [ROUNDS] [BASE_PORT] [REDIS_RS_SMOKE]      (pip install redis)

Three primaries with a replica each. A node gets SIGTERM, hands over, ends, is started again, and the next follows when every
copy is in sync. Meanwhile redis-py's cluster client, with its default settings, writes rising numbers to keys over all slots,
some 1,000 a second; if the path of `clients/redis-rs`' program is given, that runs as well, again and again. Any exception of a client, and
any write that was answered and is gone, ends the run with exit code 1.
"""
import subprocess
import sys
import threading
import time

from redis.cluster import RedisCluster

import harness

binary = sys.argv[1]
rounds = int(sys.argv[2]) if len(sys.argv) > 2 else 1
nodes = harness.start(binary, int(sys.argv[3]) if len(sys.argv) > 3 else 21701)
smoke = sys.argv[4] if len(sys.argv) > 4 else None

KEYS, WRITERS, PACE = 250, 4, 0.004
errors, gaps = [], []
done = threading.Event()


class Writer(threading.Thread):
    """One client with keys of its own; nobody else writes to them."""

    def __init__(self, number):
        super().__init__(daemon=True)
        self.number, self.acknowledged, self.writes = number, {}, 0
        self.client = RedisCluster(host="127.0.0.1", port=nodes[number].port)

    def run(self):
        last = time.monotonic()
        while not done.is_set():
            self.writes += 1
            key = f"w{self.number}:{self.writes % KEYS}"
            try:
                self.client.set(key, self.writes)
                self.acknowledged[key] = self.writes
            except Exception as error:  # noqa: BLE001: each is a finding
                errors.append(f"{type(error).__name__}: {error}")
            now = time.monotonic()
            gaps.append(now - last)
            last = now
            time.sleep(PACE)

    def check(self):
        for key, value in self.acknowledged.items():
            found = int(self.client.get(key) or 0)
            if found != value:
                errors.append(f"{key} is {found}, and {value} was answered OK")


def run_smoke():
    # All of them: one node may be away at any time.
    seeds = ",".join(str(node.port) for node in nodes)
    while not done.is_set():
        ran = subprocess.run([smoke, seeds, "20000"], capture_output=True, text=True, check=False)
        if ran.returncode != 0:
            errors.append(f"redis-rs: {ran.stderr.strip() or ran.stdout.strip()}")
        runs.append(ran.returncode)


writers = [Writer(number) for number in range(WRITERS)]
for writer in writers:
    writer.start()
runs = []
beside = threading.Thread(target=run_smoke, daemon=True)
if smoke:
    beside.start()
time.sleep(1)
ends = []
for _ in range(rounds):
    for node in nodes:
        ends.append(node.stop())
        node.start()
        harness.settle(nodes)
time.sleep(1)
done.set()
for writer in writers:
    writer.join()
    writer.check()
if smoke:
    beside.join()
gaps.sort()
print(f"{len(ends)} restarts, a node ended after {max(ends):.2f} s at most")
print(f"redis-py: {sum(writer.writes for writer in writers)} writes, the slowest took {gaps[-1] * 1000:.0f} ms")
if smoke:
    print(f"redis-rs: {len(runs)} runs of 20,000 commands")
print(f"{len(errors)} errors", *sorted(set(errors))[:10], sep="\n  ")
sys.exit(bool(errors))
