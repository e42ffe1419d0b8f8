#!/usr/bin/env python3
"""How well `nuthatch rebalance --by load` evens out a skewed load.

usage: skewed_load.py BINARY [PORT]

Three shards hold 30,000 keys. One client reads them at random, the first shard's keys with 70% of its requests. The
load of each shard is taken from its own count of GET commands, before and after one rebalance under that load.
"""

import random
import subprocess
import sys
import threading
import time

from harness import Connection, Node, call, owners, slot_of, start

KEYS, BATCH, SECONDS = 30_000, 200, 5


def read_keys(nodes: list[Node], stop: threading.Event) -> None:
    connections = {node.id: Connection(node.port) for node in nodes}
    owner, dice = owners(nodes[0]), random.Random(1)
    keys = [(key, slot_of(key)) for key in (f"key:{number}" for number in range(KEYS))]
    hot = [key for key in keys if owner[key[1]] == nodes[0].id]
    cold = [key for key in keys if owner[key[1]] != nodes[0].id]
    for node, connection in connections.items():
        connection.pipeline([("SET", key, "value") for key, slot in keys if owner[slot] == node])
    while not stop.wait(0.01):
        batch, is_stale = [dice.choice(hot if dice.random() < 0.7 else cold) for _ in range(BATCH)], False
        for node, connection in connections.items():
            commands = [("GET", key) for key, slot in batch if owner[slot] == node]
            connection.send(*commands)
            is_stale |= "-" in [connection.frame()[0] for _ in commands]
        if is_stale:
            owner = owners(nodes[0])


def reads(node: Node) -> int:
    return int(call(node.port, "INFO", "commandstats").split("cmdstat_get:calls=")[1].split(",")[0])


def report(label: str, nodes: list[Node]) -> None:
    before = [reads(node) for node in nodes]
    time.sleep(SECONDS)
    counts = [reads(node) - earlier for node, earlier in zip(nodes, before, strict=True)]
    total = sum(counts)
    shares = " ".join(f"{count / total:.1%}" for count in counts)
    print(f"{label}: {shares} of {total // SECONDS} requests/s; max/mean {max(counts) * len(counts) / total:.2f}")


def main() -> None:
    binary, port = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 21821
    nodes, stop = start(binary, port, replicas=0), threading.Event()
    reader = threading.Thread(target=read_keys, args=(nodes, stop))
    reader.start()
    try:
        time.sleep(3)
        report("before", nodes)
        subprocess.run([binary, "rebalance", f"127.0.0.1:{port}", "--by", "load"], check=True)
        report("after", nodes)
    finally:
        stop.set()
        reader.join()


main()
