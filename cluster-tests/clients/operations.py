"""Changes a cluster by each mode of `redis-cli --cluster`, and restarts its nodes in turn, while redis-py and redis-rs
write with their default settings. Fails if a client sees an error, or if a write is lost.

usage: operations.py BINARY BASE_PORT REDIS_RS_SMOKE      (pip install redis)
"""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from redis.cluster import RedisCluster

from harness import Node, Server, call, info, owners, primary_of, settle, start

binary, base, smoke = sys.argv[1], int(sys.argv[2]), sys.argv[3]
# With the longer timeout, a busy machine causes no unplanned failover.
nodes = start(binary, base, options=["--cluster-failover-timeout", "5000"])
root = Path(nodes[0].dir).parent
seed = f"127.0.0.1:{base}"
client = RedisCluster(host="127.0.0.1", port=base, decode_responses=True)
keys = [f"key:{number}" for number in range(5000)]
done = threading.Event()


def write_with_redis_py():
    while not done.wait(0.005):
        key = f"key:{len(keys)}"
        client.set(key, key)
        keys.append(key)


def write_with_redis_rs():
    while not done.wait(0.1):
        subprocess.run([smoke, ",".join(str(node.port) for node in nodes), "2000"], check=True)


def cli(line, members=nodes):
    for words in (line, f"check {seed}"):
        command = ["redis-cli", "--cluster", *words.split(), "--cluster-yes"]
        result = subprocess.run(command, input="yes\n", capture_output=True, text=True, check=False)
        output = result.stdout + result.stderr
        assert result.returncode == 0 and "replied with error" not in output, f"{words}: {output[-1500:]}"
        assert "[ERR]" not in output or words.startswith("fix"), f"{words}: {output[-1500:]}"
        settle(members)


def expect_slots(node, expected):
    count = owners(nodes[0]).count(node.id)
    assert abs(count - expected) <= 3, f"{node.port} has {count} slots, not about {expected}"


def reshard():
    """Moves few slots, because redis-cli moves them one at a time."""
    cli(f"reshard {seed} --cluster-from {nodes[0].id} --cluster-to {nodes[1].id} --cluster-slots 20")
    expect_slots(nodes[1], 5481)
    cli(f"rebalance {seed} --cluster-threshold 0.1")
    expect_slots(nodes[1], 5461)
    added = Node(binary, root, base + 6)
    cli(f"add-node 127.0.0.1:{added.port} {seed}", [*nodes, added])
    cli(f"rebalance {seed} --cluster-use-empty-masters --cluster-weight {added.id}=0.01", [*nodes, added])
    expect_slots(added, 54)
    cli(f"rebalance {seed} --cluster-weight {added.id}=0", [*nodes, added])
    assert added.id not in owners(nodes[0])
    # The clients retry these errors without a word.
    for node in [*nodes, added]:
        assert not info(node.port).keys() & {"errorstat_ASK", "errorstat_TRYAGAIN", "errorstat_CLUSTERDOWN"}
    cli(f"del-node {seed} {added.id}")
    # As in Redis, the deleted node is blank. redis-rs would retry its CLUSTERDOWN for minutes without a new slot map.
    added.stop()


source = Server("redis-server", root, base + 7, ["--save", ""])
call(source.port, "MSET", *(word for key in keys[:1000] for word in (key, key)))
cli(f"import {seed} --cluster-from 127.0.0.1:{source.port} --cluster-copy --cluster-replace")
client.mset_nonatomic({key: key for key in keys[1000:]})
with ThreadPoolExecutor() as pool:
    writers = [pool.submit(write_with_redis_py), pool.submit(write_with_redis_rs)]
    try:
        reshard()
        for node in nodes:
            node.stop()
            node.start()
            settle(nodes)
    finally:
        done.set()
for writer in writers:
    writer.result()
call(primary_of(nodes, 16383).port, "CLUSTER", "DELSLOTS", 16383)
cli(f"fix {seed}")
lost = [key for key in keys if client.get(key) != key]
assert not lost, f"{len(lost)} of {len(keys)} keys are lost, such as {lost[0]}"
print(f"{len(keys)} keys written, no error and no loss")
