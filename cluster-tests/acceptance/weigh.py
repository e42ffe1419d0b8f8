#!/usr/bin/env python3
"""Gives the primary on the highest port a part of the slots, or takes it away, and waits until they have moved.

usage: weigh.py PORT in|out [reshard]

By its weight, or with `reshard` by `redis-cli --cluster reshard`, 100 keys in each MIGRATE.
"""
import subprocess
import sys

from copies import Connection, wait

port, way = int(sys.argv[1]), sys.argv[2]
connection = Connection(port)


def primaries():
    """Id and number of slots of each primary, by port."""
    found = []
    for line in connection.call("CLUSTER", "NODES").splitlines():
        fields = line.split()
        if "master" in fields[2]:
            ends = [(piece.split("-") * 2)[:2] for piece in fields[8:] if not piece.startswith("[")]
            slots = sum(int(last) - int(first) + 1 for first, last in ends)
            found.append((int(fields[1].split("@")[0].rsplit(":", 1)[1]), fields[0], slots))
    return {node: slots for _, node, slots in sorted(found)}


def reshard(source, target, slots):
    words = ["reshard", f"127.0.0.1:{port}", "--cluster-from", source, "--cluster-to", target, "--cluster-slots", str(slots)]
    check = ["redis-cli", "--cluster", "check", f"127.0.0.1:{port}"]
    wait("all nodes agree", lambda: subprocess.run(check, stdout=subprocess.DEVNULL).returncode == 0)
    subprocess.run(["redis-cli", "--cluster", *words, "--cluster-yes", "--cluster-pipeline", "100"], stdout=subprocess.DEVNULL, check=True)


*others, node = primaries()
share = 16384 // (len(others) + 1)
if sys.argv[3:] == ["reshard"]:
    slots = share if way == "in" else primaries()[node]
    for number, other in enumerate(others):
        reshard(*((other, node) if way == "in" else (node, other)), len(range(number, slots, len(others))))
else:
    connection.call("CLUSTER", "NODE", "WEIGHT", node, 100 if way == "in" else 0)
wait("the slots have moved", lambda: primaries()[node] >= share if way == "in" else primaries()[node] == 0, 300, every=0.2)
