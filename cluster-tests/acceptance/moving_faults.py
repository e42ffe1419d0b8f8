#!/usr/bin/env python3
"""Ends or stops a side of a migration at each of its steps, while clients write and read the slots that move.

usage: moving_faults.py BINARY [BASE_PORT] [PLACE:ACT[:MICROSECONDS] ...]

64 slots move between three shards with a replica each; writes are acknowledged by all copies in sync. At each place that
`server/node/src/failpoints.rs` names the process there is killed, and the source is stopped for 5 seconds right after it gave the
slots up. After each fault the cluster must be whole and all nodes agree on who owns each slot. Some clients ask one node only,
whoever owns the slots. Exits with 1 if an acknowledged write was lost, a read was older than what was acknowledged before it,
copies differ in the end, or a node keeps keys of slots that are not its shard's.
"""
import os
import re
import signal
import sys
import time

import copies
from copies import Connection, ReplyError, call, wait
from counters import Counters, is_whole, owners, slot_of

binary = sys.argv[1]
base = int(sys.argv[2]) if len(sys.argv) > 2 else 22701
source = os.path.join(os.path.dirname(__file__), "../../server/node/src/failpoints.rs")
names = re.findall(r'=> "((?:source|target)-\w+)"', open(source).read())
orders = sys.argv[3:] or [f"{name}:kill" for name in names] + ["source-granted:stop:500", "source-granted:stop:3000"]

SLOTS = (0, 63)
options = ["--cluster-durability", "insync", "--enable-debug-command", "yes"]
nodes = copies.start(binary, base, options=options)


keys = [key for key in (f"k{number}" for number in range(100_000)) if SLOTS[0] <= slot_of(key) <= SLOTS[1]][:240]
clients = Counters(nodes, keys)


def look(node):
    """Reads from one node only, as a client with an old map."""
    connection, turn = None, 0
    while not clients.done.is_set():
        turn += 1
        key = keys[turn * 7 % len(keys)]
        try:
            connection = connection or Connection(node.port, 10)
            before = clients.acked[key]
            clients.check(key, before, connection.call("GET", key), f"node {node.port}")
        except ReplyError:
            pass
        except OSError:
            connection = None
        time.sleep(0.003)


def state(sides):
    """What became of the newest migration between these two, as the first of them that is there says."""
    for node in sides:
        try:
            told = call(node.port, "CLUSTER", "GETSLOTMIGRATIONS")
        except (OSError, EOFError):
            continue
        if told:
            fields = dict(zip(told[0][::2], told[0][1::2]))
            return fields["state"], fields["message"]
    return "unknown", ""


def strike(order):
    place, act, *rest = order.split(":")
    owner = copies.primary_of(nodes, SLOTS[0])
    others = [copies.primary_of(nodes, slot) for slot in (5000, 10000, 16000)]
    target = next(node for node in others if node is not owner)
    victim = owner if place.startswith("source") else target
    homes = {slot: copies.primary_of(nodes, slot) for slot in (5000, 10000, 16000, SLOTS[0])}
    file = os.path.join(victim.dir, "failpoints")
    with open(file + ".new", "w") as orders:
        orders.write(" ".join([place, act, *rest]))
    os.rename(file + ".new", file)
    clients.longest_gap = 0.0
    try:
        begun = call(owner.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *SLOTS, "NODE", target.id)
        assert begun == "OK", begun
    except OSError:
        # Its process may be gone before it has answered.
        assert victim is owner, "nobody ends the other one"
    wait(f"{place} is reached", lambda: not os.path.exists(file))
    begun = time.monotonic()
    if act == "kill":
        wait("the process ends", lambda: victim.process.poll() is not None)
        wait("somebody takes writes", lambda: clients.last > begun + 0.05)
        witness = next(node for node in nodes if node is not victim and node is not owner and node is not target)
        # One that stays the shard's, if it has any: the others may have moved.
        home = next(slot for slot in (5000, 10000, 16000, SLOTS[0]) if homes[slot] is victim)
        wait("its replica leads", lambda: owners(witness)[home] != victim.id)
        victim.start()
    else:
        time.sleep(5)
        victim.process.send_signal(signal.SIGCONT)
    wait("it goes on to its end", lambda: all(state([node])[0] == "success" for node in nodes))
    wait("the cluster is whole", lambda: is_whole(nodes), 60)
    wait("the slots take writes", lambda: clients.last > time.monotonic() - 0.02)
    moved = copies.primary_of(nodes, SLOTS[0]).id == target.id
    print(f"{order:28} {' '.join(state((owner, target))):50} no write for {clients.longest_gap:5.2f} s, {len(clients.wrong)} wrong", flush=True)
    return moved


for node in nodes:
    clients.begin(look, node)
time.sleep(1)
for order in orders:
    strike(order)
lost, wrong = clients.end(), clients.wrong
wait("nobody keeps what is not its own", lambda: all(call(n.port, "DEBUG", "HIDDEN-KEYS") == 0 for n in nodes), 60)
for number in range(3):
    shard = nodes[number::3]
    wait("the copies are equal", lambda: len({call(node.port, "DEBUG", "DIGEST") for node in shard}) == 1)
print("\n".join(wrong[:10]))
print(f"{len(orders)} faults, {sum(clients.acked.values())} writes, {clients.reads} reads, {len(wrong)} wrong; {lost} of {len(keys)} keys lost writes")
sys.exit(bool(wrong or lost))
