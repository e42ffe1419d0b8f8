#!/usr/bin/env python3
"""Has a cluster grow from three shards to six and shrink again, one at a time, and tells how many slots moved and how even they lie.

usage: growing.py BINARY

Exits with 1 if a step between N and N + 1 shards moved more than 1.15 x 16384 / (N + 1) slots, or left a shard more than 1.05 times the mean.
"""
import sys
from collections import Counter

from copies import call, start, wait

PORT = 18101


def owners():
    return [primary[2] for first, last, primary in sorted(call(PORT, "CLUSTER", "SLOTS")) for _ in range(first, last + 1)]


def weigh(nodes, weight):
    for node in nodes:
        call(PORT, "CLUSTER", "NODE", "WEIGHT", node.id, weight)
    is_over = lambda told: "success" in told or "failed" in told
    wait("the slots have moved", lambda: not call(PORT, "CLUSTER", "REBALANCE", "DRYRUN") and all(map(is_over, call(PORT, "CLUSTER", "GETSLOTMIGRATIONS"))), 120)


def main():
    nodes, is_good = start(sys.argv[1], PORT, primaries=6, replicas=0), True
    call(PORT, "CONFIG", "SET", "cluster-auto-rebalance", "yes")
    weigh(nodes[3:], 0)
    for number, weight in (3, 100), (4, 100), (5, 100), (5, 0), (4, 0), (3, 0):
        before = owners()
        weigh([nodes[number]], weight)
        after, allowed = owners(), int(1.15 * 16384 / (number + 1))
        moved, loads = sum(old != new for old, new in zip(before, after)), Counter(after).values()
        uneven = max(loads) * len(loads) / 16384
        print(f"to {len(loads)} shards: {moved} slots moved, {allowed} may; the largest has {uneven:.3f} times the mean")
        is_good &= moved <= allowed and uneven <= 1.05
    sys.exit(not is_good)


if __name__ == "__main__":
    main()
