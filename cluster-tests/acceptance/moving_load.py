#!/usr/bin/env python3
"""Has three shards become four and three again while clients write, and tells for how long slots waited when they changed hands.

usage: moving_load.py BINARY [ROUNDS [KEYS]]

Each shard has a replica. The clients are those of `while-moving`, which must lie beside the binary: 20,000 writes a second, and a read for
nine of them, of so many keys (2,097,152) with values of 1 KiB. The pauses are those that the sources write to their logs.
"""
import os
import re
import subprocess
import sys

from copies import call, start

PORT, OPERATIONS = 19101, 22_500
binary = sys.argv[1]
rounds = sys.argv[2] if len(sys.argv) > 2 else "5"
keys = sys.argv[3] if len(sys.argv) > 3 else str(2 << 20)


def weigh(way):
    return f"{sys.executable} {os.path.relpath(os.path.dirname(__file__))}/weigh.py {PORT} {way}"


def logs(nodes):
    return [open(os.path.join(node.dir, "log")).read() for node in nodes]


def main():
    nodes = start(binary, PORT, primaries=4)
    call(PORT, "CONFIG", "SET", "cluster-auto-rebalance", "yes")
    subprocess.run(weigh("out"), shell=True, check=True)
    before = logs(nodes)
    clients = [os.path.join(os.path.dirname(binary), "while-moving"), "--seed", f"127.0.0.1:{PORT}", "--keys", keys, "--rate", str(OPERATIONS)]
    subprocess.run([*clients, "--rounds", rounds, "--run", weigh("in"), "--run", weigh("out")], check=True)
    said = "".join(log[len(old):] for old, log in zip(before, logs(nodes)))
    pauses = sorted(map(int, re.findall(r"their clients waited for (\d+) ms", said)))
    median, p90, p99 = (pauses[len(pauses) * part // 100] for part in (50, 90, 99))
    print(f"{len(pauses)} pauses: median {median} ms, p90 {p90} ms, p99 {p99} ms, longest {pauses[-1]} ms; {said.count('is given up')} migrations given up")


if __name__ == "__main__":
    main()
