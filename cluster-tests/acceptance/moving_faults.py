#!/usr/bin/env python3
"""Ends or stops a side of a migration at each of its steps, while clients write and read the slots that move.

usage: moving_faults.py BINARY [BASE_PORT] [PLACE:source|target|stop[:MICROSECONDS] ...]

64 slots move between three shards with a replica each; writes are acknowledged by all copies in sync. At each place that
`server/node/src/failpoints.rs` names the source's primary is killed, and another time the target's: if the place is the other side's, that
stands still there meanwhile. And the source is stopped for 5 seconds right after it gave the slots up. After each fault the cluster must be whole and all nodes agree on who owns each slot. Some clients ask one node only,
whoever owns the slots. Exits with 1 if an acknowledged write was lost or acknowledged twice, a read was older than what was acknowledged before it,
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
orders = sys.argv[3:] or [f"{name}:{side}" for name in names for side in ("source", "target")] + [f"source-granted:stop:{after}" for after in (0, 500, 3000)]

SLOTS = (0, 63)
options = ["--cluster-durability", "insync", "--enable-debug-command", "yes"]
nodes = copies.start(binary, base, options=options, failpoints=True)


keys = [key for key in (f"k{number}" for number in range(100_000)) if SLOTS[0] <= slot_of(key) <= SLOTS[1]][:240]
clients = Counters(nodes, keys)


def look(node):
    """Reads from one node only, as a client with an old map."""
    connection = None
    while not clients.done.is_set():
        try:
            connection = connection or Connection(node.port, 10)
            clients.read(connection, node.port)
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


def arm(node, *order):
    """The file that is gone when the node has carried that out."""
    file = os.path.join(node.dir, "failpoints")
    with open(file + ".new", "w") as orders:
        orders.write(" ".join(order))
    os.rename(file + ".new", file)
    return file


def is_stopped(node):
    return open(f"/proc/{node.process.pid}/stat").read().rsplit(") ", 1)[1][0] == "T"


def begin(owner, target):
    """Nobody waits for the answer: the node may be gone or stopped by then."""
    connection = Connection(owner.port)
    connection.send(("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *SLOTS, "NODE", target.id))
    return connection


def strike(order):
    place, act, *after = order.split(":")
    homes = {copies.primary_of(nodes, slot): slot for slot in (5000, 10000, 16000)}
    owner = copies.primary_of(nodes, SLOTS[0])
    target = next(node for node in homes if node is not owner)
    sides = {"source": owner, "target": target}
    there, victim = sides[place.split("-")[0]], sides.get(act)
    stopped = {there}
    if place == "source-overdue":
        arm(target, "target-granted", "stop")
        stopped.add(target)
    file = arm(there, place, "kill" if victim is there else "stop", *after)
    clients.longest_gap, asked = 0.0, begin(owner, target)
    wait(f"{place} is reached", lambda: not os.path.exists(file) and (victim is there or is_stopped(there)), every=0.001)
    begun = time.monotonic()
    if victim is None:
        time.sleep(5)
    elif victim is there:
        victim.process.wait()
    else:
        victim.kill()
    for node in stopped - {victim}:
        node.process.send_signal(signal.SIGCONT)
    if victim:
        wait("somebody takes writes", lambda: clients.last > begun + 0.05)
        witness = next(node for node in nodes if node not in sides.values())
        wait("its replica leads", lambda: owners(witness)[homes[victim]] != victim.id)
        victim.start()
    wait("it goes on to its end", lambda: all(state([node])[0] == "success" for node in nodes))
    wait("the cluster is whole", lambda: is_whole(nodes), 60)
    assert nodes.index(copies.primary_of(nodes, SLOTS[0])) % 3 == nodes.index(target) % 3, "the slots have not moved"
    wait("the slots take writes", lambda: clients.last > time.monotonic() - 0.02)
    wait("the source has dropped its copy", lambda: all(state([node]) == ("success", "") for node in nodes), every=0.1)
    wait("nobody keeps what is not its own", lambda: all(call(node.port, "DEBUG", "HIDDEN-KEYS") == 0 for node in nodes), every=0.1)
    asked.close()
    print(f"{order:28} no write for {clients.longest_gap:5.2f} s, {len(clients.wrong)} wrong", flush=True)


for node in nodes:
    clients.begin(look, node)
time.sleep(1)
for order in orders:
    strike(order)
lost, wrong = clients.end(), clients.wrong
for number in range(3):
    shard = nodes[number::3]
    wait("the copies are equal", lambda: len({call(node.port, "DEBUG", "DIGEST") for node in shard}) == 1)
print("\n".join(wrong[:10]))
print(f"{len(orders)} faults, {clients.writes} writes, {clients.reads} reads, {len(wrong)} wrong; {lost} of {len(keys)} keys lost writes")
sys.exit(bool(wrong or lost))
