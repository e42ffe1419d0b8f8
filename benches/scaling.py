"""Has a shard of two new processes join a cluster and take its part of the slots, and give them back and leave, as an operator would.

Nuthatch's nodes come by `--join` and go by CLUSTER NODE DRAIN and FORGET. For those of Redis, `redis-cli --cluster` does `add-node`,
`reshard` with 100 keys in each MIGRATE, and `del-node`.
"""
import os
import subprocess

from harness import Node, call, is_redis, wait

MOVE_SECONDS = 600


def shares(node):
    """How many slots each primary has, by its id."""
    found = {}
    for line in call(node.port, "CLUSTER", "NODES").splitlines():
        fields = line.split()
        if "master" in fields[2]:
            ends = [(piece.split("-") * 2)[:2] for piece in fields[8:] if not piece.startswith("[")]
            found[fields[0]] = sum(int(last) - int(first) + 1 for first, last in ends)
    return found


def cli(*words):
    return subprocess.run(["redis-cli", "--cluster", *map(str, words)], stdout=subprocess.DEVNULL).returncode == 0


def address(node):
    return f"127.0.0.1:{node.port}"


def reshard(seed, source, target, slots):
    wait("all nodes agree", lambda: cli("check", address(seed)), every=0.2)
    sides = ["--cluster-from", source, "--cluster-to", target]
    assert cli("reshard", address(seed), *sides, "--cluster-slots", slots, "--cluster-yes", "--cluster-pipeline", 100)


def parts(slots, others):
    return [(other, len(range(number, slots, len(others)))) for number, other in enumerate(others)]


def add_shard(nodes):
    """Its primary and its replica, on the next two ports; they have their slots."""
    seed, port = nodes[0], nodes[-1].port + 1
    others = list(shares(seed))
    share = 16384 // (len(others) + 1)
    options = seed.options if is_redis(seed.binary) else [*seed.options, "--join", address(seed)]
    primary, replica = (Node(seed.binary, os.path.dirname(seed.dir), port + number, options) for number in range(2))
    if is_redis(seed.binary):
        assert cli("add-node", address(primary), address(seed)) and cli("add-node", address(replica), address(seed))
    wait("the replica knows its primary", lambda: primary.id in shares(replica), every=0.1)
    call(replica.port, "CLUSTER", "REPLICATE", primary.id)
    if is_redis(seed.binary):
        wait("all know the primary", lambda: all(primary.id in shares(node) for node in nodes), every=0.1)
        # For its first seconds it refuses the keys of MIGRATE, and redis-cli gives up.
        wait("the primary serves", lambda: "cluster_state:ok" in call(primary.port, "CLUSTER", "INFO"), every=0.1)
        for other, slots in parts(share, others):
            reshard(seed, other, primary.id, slots)
    wait("the slots have come", lambda: shares(seed).get(primary.id, 0) >= share, MOVE_SECONDS, every=0.5)
    return [primary, replica]


def drain(seed, primary):
    """Has the shard give all its slots to the others."""
    if is_redis(seed.binary):
        others = shares(seed)
        for other, slots in parts(others.pop(primary.id), others):
            reshard(seed, primary.id, other, slots)
    else:
        wait("it may go", lambda: call(seed.port, "CLUSTER", "NODE", "DRAIN", primary.id, "SHARD") == "OK", MOVE_SECONDS, every=0.5)


def remove(seed, node):
    """Takes a node without slots out of the cluster, and ends it."""
    if is_redis(seed.binary):
        wait("it is deleted", lambda: cli("del-node", address(seed), node.id), every=0.2)
    else:
        call(seed.port, "CLUSTER", "FORGET", node.id, timeout=20)
    node.stop()
