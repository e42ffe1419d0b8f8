#!/usr/bin/env python3
"""Kills the nodes of a cluster one after the other with SIGKILL, restarts them, and checks that the metadata holds.

usage: kill_restart.py BINARY [TURNS] [BASE_PORT]

Starts BASE_PORT.. +2 as a cluster of three that share the slots. Each turn: one node dies, a slot changes hands
through a survivor (deleted and added again, timed), the node comes back on the same directory. It must return under
the same id, and in the end every node must tell the same owners. Every third turn the victim is the metadata leader.
Prints the commit times; exits with 1 at the first disagreement.
"""
import sys
import time

from copies import ReplyError, call, start, wait

binary = sys.argv[1]
turns = int(sys.argv[2]) if len(sys.argv) > 2 else 20
base = int(sys.argv[3]) if len(sys.argv) > 3 else 21501


def info(node, field):
    for line in call(node.port, "CLUSTER", "INFO").splitlines():
        name, _, value = line.partition(":")
        if name == field:
            return value
    return None


def owners(node):
    """Slots by owner, as this node tells it."""
    lines = [line.split() for line in call(node.port, "CLUSTER", "NODES").splitlines()]
    return sorted((words[0], words[8:]) for words in lines)


def change_slot(node, slot):
    """Takes one of its slots from the node and gives it back; returns the seconds until both are applied."""
    begin = time.monotonic()
    while True:
        try:
            if change_slot.step == 0:
                call(node.port, "CLUSTER", "DELSLOTS", slot)
                change_slot.step = 1
            call(node.port, "CLUSTER", "ADDSLOTS", slot)
            change_slot.step = 0
            return time.monotonic() - begin
        except ReplyError as error:
            text = str(error)
            if "unassigned" in text:
                change_slot.step = 1
            elif "busy" in text:
                change_slot.step = 0
                if any(words[0] == node.id and str(slot) in words[1] for words in owners(node)):
                    return time.monotonic() - begin
            elif time.monotonic() - begin > 20:
                sys.exit(f"no slot change in 20 s: {text}")
            time.sleep(0.01)


change_slot.step = 0
nodes = start(binary, base, replicas=0)
third = 16384 // 3
wait("three voters", lambda: all(info(node, "cluster_known_nodes") == "3" for node in nodes))
wait("three voters", lambda: info(nodes[0], "cluster_metadata_voters") in (None, "3"))

times, leader_times = [], []
for turn in range(turns):
    leader = info(nodes[0], "cluster_metadata_leader")
    victim = nodes[turn % 3]
    if turn % 3 == 2:
        victim = next((node for node in nodes if node.id == leader), victim)
    victim.kill()
    survivor = next(node for node in nodes if node is not victim)
    seconds = change_slot(survivor, nodes.index(survivor) * third + turn)
    (leader_times if victim.id == leader else times).append(seconds)
    victim.start()
    if call(victim.port, "CLUSTER", "MYID") != victim.id:
        sys.exit(f"turn {turn}: {victim.port} came back under another id")
    wait(f"turn {turn}: all tell the same owners", lambda: owners(nodes[0]) == owners(nodes[1]) == owners(nodes[2]))
for node in nodes:
    node.stop()


def line(what, values):
    values = sorted(values) or [float("nan")]
    print(f"{what}: {len(values)} turns, median {values[len(values) // 2]:.3f} s, max {values[-1]:.3f} s")


line("slot change after a follower was killed", times)
line("slot change after the metadata leader was killed", leader_times)
sys.exit(bool(leader_times) and max(leader_times) > 2.0)
