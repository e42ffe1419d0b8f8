#!/usr/bin/env python3
"""How fast slots move while no client asks for anything, and at what cost, here and in Redis Cluster.

usage: moving_speed.py BINARY [REDIS_SERVER [MEGABYTES]]

Of each kind two nodes, one of which has all slots and values of 1 KB in them. Half of the slots go to the other: here with CLUSTER
MIGRATESLOTS, in Redis with `redis-cli --cluster reshard`, 100 keys in each MIGRATE. Shown are the data that moved, the time, and what CPU
the nodes (and redis-cli) took for a GiB of it. Exits with 1 if keys are missing afterwards, or the move is not five times as fast as that of Redis.
"""
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time

from harness import Connection, Node, call, wait

ours = os.path.abspath(sys.argv[1])
redis = sys.argv[2] if len(sys.argv) > 2 else "/usr/bin/redis-server"
megabytes = int(sys.argv[3]) if len(sys.argv) > 3 else 2048
VALUE, HALF, BATCH = 1024, 8192, 500


def fill(port):
    client = Connection(port)
    for first in range(0, megabytes * 1024 * 1024 // VALUE, BATCH):
        client.pipeline([("SET", f"key:{number}", os.urandom(VALUE // 2).hex()) for number in range(first, first + BATCH)])
    client.close()


def keys(port):
    return call(port, "DBSIZE")


def move_here(source, target):
    call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", str(HALF - 1), "NODE", call(target, "CLUSTER", "MYID"))
    wait("the slots have moved", lambda: f"0-{HALF - 1}" in myself(target), 600)


def myself(port):
    return next(line for line in call(port, "CLUSTER", "NODES").splitlines() if "myself" in line)


def move_redis(source, target):
    ids = [call(port, "CLUSTER", "MYID") for port in (source, target)]
    words = ["redis-cli", "--cluster", "reshard", f"127.0.0.1:{source}", "--cluster-from", ids[0], "--cluster-to", ids[1]]
    words += ["--cluster-slots", str(HALF), "--cluster-yes", "--cluster-pipeline", "100"]
    subprocess.run(words, stdout=subprocess.DEVNULL, check=True)


def measure(name, binary, move, source, target):
    root = tempfile.mkdtemp()
    nodes = [Node(binary, root, port, ["--save", ""]) for port in (source, target)]
    try:
        call(source, "CLUSTER", "ADDSLOTSRANGE", "0", "16383")
        call(source, "CLUSTER", "MEET", "127.0.0.1", str(target))
        for port in source, target:
            wait("the nodes know each other", lambda port=port: "cluster_known_nodes:2" in call(port, "CLUSTER", "INFO"))
            wait("all slots are covered", lambda port=port: "cluster_state:ok" in call(port, "CLUSTER", "INFO"))
        fill(source)
        # A node yields to clients that were at work within the last 1.6 s, as the one that has filled it was.
        time.sleep(2)
        filled = keys(source)
        helpers = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        before, began = sum(map(Node.cpu, nodes)), time.monotonic()
        move(source, target)
        took = time.monotonic() - began
        used = sum(map(Node.cpu, nodes)) - before + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - helpers
        assert keys(source) + keys(target) == filled and keys(target) > filled * 0.49, "keys are missing"
        moved = keys(target) * VALUE / (1 << 30)
        print(f"{name:8} {moved:.2f} GiB in {took:6.1f} s: {moved / took:.3f} GiB/s, {used / moved:5.1f} s of CPU for a GiB", flush=True)
        return moved / took
    finally:
        for node in nodes:
            node.kill()
        shutil.rmtree(root)


speeds = [
    measure("redis", redis, move_redis, 21801, 21802),
    measure("nuthatch", ours, move_here, 21811, 21812),
]
print(f"{speeds[1] / speeds[0]:.1f} times as fast")
sys.exit(speeds[1] < 5 * speeds[0])
