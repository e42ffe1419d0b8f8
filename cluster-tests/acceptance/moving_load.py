#!/usr/bin/env python3
"""Has three shards become four and three again while clients write, and tells what they notice.

usage: moving_load.py BINARY [ROUNDS [KEYS [WRITES]]]

Each shard has a replica. The clients are those of `target/release/while-moving`: at least so many writes a second (20,000), and a read for nine of them, of so
many keys (2,097,152) with values of 1 KiB. If the binary is `redis-server`, `redis-cli --cluster reshard` moves the slots. Otherwise the cluster does,
and its sources write to their logs for how long slots waited when they changed hands.

Exits with 1 if anything was lost, a node answered with an error that is no redirection, the rate was not kept, the p99
of a move was more than twice that of the 20 s before it, or pauses were too long.
"""
import os
import re
import subprocess
import sys
from collections import Counter

from copies import call, is_redis, start

PORT = 19101
HERE = os.path.relpath(os.path.dirname(__file__))
# No files, as for a cache; and a primary without slots stays one.
REDIS = ["--save", "", "--cluster-allow-replica-migration", "no", "--repl-diskless-sync-delay", "0"]
binary = sys.argv[1]
rounds = sys.argv[2] if len(sys.argv) > 2 else "5"
keys = sys.argv[3] if len(sys.argv) > 3 else str(2 << 20)
writes = int(sys.argv[4]) if len(sys.argv) > 4 else 20_000


def weigh(way):
    return f"{sys.executable} {HERE}/weigh.py {PORT} {way}{' reshard' if is_redis(binary) else ''}"


def logs(nodes):
    return [open(os.path.join(node.dir, "log")).read() for node in nodes]


def clients_are_content():
    """Runs them, and the moves."""
    # A client that waits for an answer misses its turns, so a twentieth more is asked for than has to be done.
    words = [f"{HERE}/../../target/release/while-moving", "--seed", f"127.0.0.1:{PORT}", "--keys", keys, "--rate", str(writes * 7 // 6)]
    with subprocess.Popen([*words, "--rounds", rounds, "--run", weigh("in"), "--run", weigh("out")], stdout=subprocess.PIPE, text=True) as clients:
        said = "".join(print(line, end="", flush=True) or line for line in clients.stdout)
    *single, _settling, before, during = map(float, re.findall(r"p99 +([\d.]+)", said))
    calms, moves = single[::2], single[1::2]
    each = [move / calm for calm, move in zip(calms, moves)]
    print(f"p99 while slots move: {during / before:.2f} times that of before; of single moves", *(f"{ratio:.2f}" for ratio in each))
    print(f"beside the time before the first move: {during / calms[0]:.2f} times, of single moves {max(moves) / calms[0]:.2f} at most")
    print(f"p99 while nothing moves: {min(calms)} to {max(calms)} ms")
    keeps_rate = min(map(int, re.findall(r"(\d+)/s", said))) * 0.9 >= writes
    return clients.returncode == 0 and keeps_rate and not re.search(r"(failed|stale|lost) [1-9]", said) and max(each) <= 2


def only_redirect(nodes):
    errors = Counter()
    for node in nodes:
        errors.update({code: int(count) for code, count in re.findall(r"errorstat_(\w+):count=(\d+)", call(node.port, "INFO", "errorstats"))})
    print(f"errors that the nodes have answered: {dict(errors)}")
    return errors.keys() <= {"MOVED", "ASK"}


def pauses_are_short(said):
    pauses = sorted(map(int, re.findall(r"their clients waited for (\d+) ms", said)))
    median, p90, p99 = (pauses[len(pauses) * part // 100] for part in (50, 90, 99))
    print(f"{len(pauses)} pauses: median {median} ms, p90 {p90} ms, p99 {p99} ms, longest {pauses[-1]} ms; {said.count('is given up')} migrations given up")
    return p99 <= 20 and pauses[-1] <= 250


def main():
    nodes = start(binary, PORT, primaries=4, options=REDIS if is_redis(binary) else [])
    if not is_redis(binary):
        call(PORT, "CONFIG", "SET", "cluster-auto-rebalance", "yes")
    subprocess.run(weigh("out"), shell=True, check=True)
    before = logs(nodes)
    for node in nodes:
        call(node.port, "CONFIG", "RESETSTAT")
    is_good = clients_are_content() & only_redirect(nodes)
    if not is_redis(binary):
        is_good &= pauses_are_short("".join(log[len(old):] for old, log in zip(before, logs(nodes))))
    sys.exit(not is_good)


if __name__ == "__main__":
    main()
