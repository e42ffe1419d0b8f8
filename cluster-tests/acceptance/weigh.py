#!/usr/bin/env python3
"""Gives the primary on the highest port a part of the slots, or takes it away, and waits until they have moved.

usage: weigh.py PORT in|out
"""
import sys
import time

from copies import Connection

connection, way = Connection(int(sys.argv[1])), sys.argv[2]


def primaries():
    """Port, id and number of slots of each primary, by port."""
    found = []
    for line in connection.call("CLUSTER", "NODES").splitlines():
        fields = line.split()
        if "master" in fields[2]:
            ends = [(piece.split("-") * 2)[:2] for piece in fields[8:] if not piece.startswith("[")]
            slots = sum(int(last) - int(first) + 1 for first, last in ends)
            found.append((int(fields[1].split("@")[0].rsplit(":", 1)[1]), fields[0], slots))
    return sorted(found)


node, share = primaries()[-1][1], 16384 // len(primaries())
connection.call("CLUSTER", "NODE", "WEIGHT", node, 100 if way == "in" else 0)
end = time.monotonic() + 300
while time.monotonic() < end:
    slots = next((slots for _, known, slots in primaries() if known == node), 0)
    if slots == 0 if way == "out" else slots >= share:
        sys.exit(0)
    time.sleep(0.2)
sys.exit("the slots have not moved within 300 s")
