#!/usr/bin/env python3
"""Has three shards become four and three again while clients write, and tells what they notice.

usage: moving_load.py BINARY [ROUNDS [KEYS [WRITES]]]

Each shard has a replica, and the fourth is of new processes each time (`scaling.py`): their start and their end count as parts of the moves.
The clients are those of `target/release/while-moving`: at least so many writes a second (20,000), and a read for nine of them, of so
many keys (2,097,152) with values of 1 KiB. If the binary is `redis-server`, `redis-cli --cluster reshard` moves the slots. Otherwise the cluster does,
and its sources write to their logs for how long slots waited when they changed hands.

Exits with 1 if anything was lost, a node answered with an error that is no redirection, the rate was not kept, or a
handover paused clients for more than 250 ms.
"""
import atexit
import os
import re
import shutil
import subprocess
import sys
from collections import Counter

import scaling
from harness import call, is_redis, start

PORT = 19101
HERE = os.path.relpath(os.path.dirname(__file__))
# No files, as for a cache; and a primary without slots stays one.
REDIS = ["--save", "", "--cluster-allow-replica-migration", "no", "--repl-diskless-sync-delay", "0"]
binary = sys.argv[1]
rounds = sys.argv[2] if len(sys.argv) > 2 else "5"
keys = sys.argv[3] if len(sys.argv) > 3 else str(2 << 20)
writes = int(sys.argv[4]) if len(sys.argv) > 4 else 20_000


def errors_of(node):
    return Counter({code: int(count) for code, count in re.findall(r"errorstat_(\w+):count=(\d+)", call(node.port, "INFO", "errorstats"))})


class Cluster:
    """Three shards, at times a fourth, and what those that have left had answered and logged."""

    def __init__(self):
        self.nodes = start(binary, PORT, options=REDIS if is_redis(binary) else [])
        self.errors, self.logs = Counter(), ""
        if not is_redis(binary):
            call(PORT, "CONFIG", "SET", "cluster-auto-rebalance", "yes")
        for node in self.nodes:
            call(node.port, "CONFIG", "RESETSTAT")

    def grow(self):
        self.nodes += scaling.add_shard(self.nodes)

    def shrink(self):
        scaling.drain(self.nodes[0], self.nodes[-2])
        for node in [self.nodes.pop(), self.nodes.pop()]:
            self.hear(node)
            scaling.remove(self.nodes[0], node)
            shutil.rmtree(node.dir)

    def hear(self, node):
        self.errors += errors_of(node)
        self.logs += node.log()


def run_clients(cluster):
    """What they say, if they come to an end. Their commands only wait at a pipe until the move is made here."""
    steps = {}
    for step in cluster.grow, cluster.shrink:
        pipe = os.path.join(os.path.dirname(cluster.nodes[0].dir), step.__name__)
        os.mkfifo(pipe)
        steps[f"cat {pipe}"] = step, pipe
    # A client that waits for an answer misses its turns, so a twentieth more is asked for than has to be done.
    words = [f"{HERE}/../target/release/while-moving", "--seed", f"127.0.0.1:{PORT}", "--keys", keys, "--rate", str(writes * 7 // 6), "--rounds", rounds]
    clients = subprocess.Popen([*words, *(f"--run={command}" for command in steps)], stdout=subprocess.PIPE, text=True)
    atexit.register(clients.kill)
    said = ""
    for line in clients.stdout:
        if line.startswith("running "):
            step, pipe = steps[line.removeprefix("running ").strip()]
            with open(pipe, "w"):
                step()
        else:
            said += print(line, end="", flush=True) or line
    return said if clients.wait() == 0 else sys.exit("the clients have failed")


def clients_are_content(said):
    *single, _settling, before, during = map(float, re.findall(r"p99 +([\d.]+)", said))
    calms, moves = single[::2], single[1::2]
    each = [move / calm for calm, move in zip(calms, moves)]
    print(f"p99 while slots move: {during / before:.2f} times that of before; of single moves", *(f"{ratio:.3f}" for ratio in each))
    print(f"beside the time before the first move: {during / calms[0]:.2f} times, of single moves {max(moves) / calms[0]:.2f} at most")
    print(f"p99 while nothing moves: {min(calms)} to {max(calms)} ms")
    keeps_rate = min(map(int, re.findall(r"(\d+)/s", said))) * 0.9 >= writes
    return keeps_rate and not re.search(r"(failed|stale|lost) [1-9]", said)


def only_redirect(errors):
    print(f"errors that the nodes have answered: {dict(errors)}")
    return errors.keys() <= {"MOVED", "ASK"}


def pauses_are_short(said):
    pauses = sorted(map(int, re.findall(r"paused_ms=(\d+)", said)))
    median, p90, p99 = (pauses[len(pauses) * part // 100] for part in (50, 90, 99))
    print(f"{len(pauses)} pauses: median {median} ms, p90 {p90} ms, p99 {p99} ms, longest {pauses[-1]} ms; {said.count('Requesting migration abort')} migrations given up")
    return pauses[-1] <= 250


def main():
    cluster = Cluster()
    said = run_clients(cluster)
    for node in cluster.nodes:
        cluster.hear(node)
    is_good = clients_are_content(said) & only_redirect(cluster.errors)
    if not is_redis(binary):
        is_good &= pauses_are_short(cluster.logs)
    sys.exit(not is_good)


if __name__ == "__main__":
    main()
