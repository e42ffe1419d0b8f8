#!/usr/bin/env python3
"""Has a cluster grow from three shards to six and shrink to three again, five times, while any of its nodes is killed every few seconds.

usage: growing_faults.py BINARY [BASE_PORT] [SEED]

Every shard has a replica, and writes are acknowledged by all copies in sync. Slots move by themselves: to the new shards when
they have come, and away when their weight is 0. Meanwhile a node that the dice choose is killed, started again, and the next
waits until every copy is in sync. Exits with 1 if an acknowledged write was lost, a read was older than what was acknowledged
before it, or copies differ in the end.
"""
import random
import sys
import time

import copies
from copies import Node, call, wait
from counters import Counters, owners

binary = sys.argv[1]
base = int(sys.argv[2]) if len(sys.argv) > 2 else 21801
dice = random.Random(int(sys.argv[3]) if len(sys.argv) > 3 else 1)

ROUNDS, PAUSE, LIMIT = 5, 3, 300
options = ["--cluster-durability", "insync", "--enable-debug-command", "yes"]
nodes = copies.start(binary, base, options=options)
call(base, "CONFIG", "SET", "cluster-auto-rebalance", "yes")
clients = Counters(nodes, [f"k{number}" for number in range(2_000)])
shards = [(nodes[number], nodes[number + 3]) for number in range(3)]
kills, begun = 0, time.monotonic()


def add(primary=None):
    """One node more: a new shard's, or a replica."""
    node = Node(binary, nodes[0].dir + "-more", base + len(nodes), options)
    call(node.port, "CLUSTER", "MEET", "127.0.0.1", base)
    wait(f"{node.port} is a member", lambda: node.id in call(base, "CLUSTER", "NODES"))
    if primary:
        wait("it copies", lambda: call(node.port, "CLUSTER", "REPLICATE", primary.id) == "OK")
    nodes.append(node)
    return node


def share(shard):
    """How many slots a shard has, whoever leads it."""
    told = owners(nodes[0])
    return sum(told.count(node.id) for node in shard)


def in_sync():
    """Whether clients are told of both nodes of each shard that has slots."""
    for node in nodes:
        told = {member[2] for slots in call(node.port, "CLUSTER", "SLOTS") for member in slots[2:]}
        if any((one.id in told) != (other.id in told) for one, other in shards):
            return False
    return len({tuple(owners(node)) for node in nodes}) == 1


def strike():
    """Kills a node and starts it again."""
    global kills
    victim = dice.choice(nodes)
    victim.kill()
    time.sleep(dice.random())
    victim.start()
    kills += 1
    wait("every copy is in sync", in_sync, 60)


def weigh(weight):
    """Says what part of the slots the three later shards are to have."""
    for node, _ in shards[3:]:
        call(base, "CLUSTER", "NODE", "WEIGHT", node.id, weight)


def strike_until(what, condition):
    """Kills nodes until the slots are where they should be."""
    end = time.monotonic() + LIMIT
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"waited {LIMIT} s in vain: {what}")
        next_strike = time.monotonic() + PAUSE
        strike()
        time.sleep(max(0, next_strike - time.monotonic()))
    shares = [share(shard) for shard in shards]
    print(f"{time.monotonic() - begun:4.0f} s, {kills} kills: {what}: {shares}, {len(clients.wrong)} wrong", flush=True)


for _ in range(3):
    primary = add()
    shards.append((primary, add(primary)))
wait("every copy is in sync", in_sync)
for _ in range(ROUNDS):
    weigh(100)
    strike_until("six shards share the slots", lambda: all(share(shard) > 2_500 for shard in shards))
    weigh(0)
    strike_until("three shards have all slots", lambda: not any(share(shard) for shard in shards[3:]))

lost = clients.end()
for shard in shards:
    wait("the copies are equal", lambda: len({call(node.port, "DEBUG", "DIGEST") for node in shard}) == 1)
print("\n".join(clients.wrong[:10]))
writes = clients.writes
print(f"{kills} kills, {writes} writes, {clients.reads} reads, {len(clients.wrong)} wrong; {lost} keys lost writes")
sys.exit(bool(clients.wrong or lost))
