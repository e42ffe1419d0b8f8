#!/usr/bin/env python3
"""Upgrades 3 primaries and 3 replicas under load.

If the cluster version rises, the old release must then be shut out. Otherwise all nodes must be able to go back to it.

usage: rolling_upgrade.py OLD_BINARY NEW_BINARY      (pip install redis)

Every write goes to a key of its own, so a later write cannot hide a lost one. Each
string comes with a JSON document and a Bloom filter, whose records then pass between the releases in both directions.
"""

import json
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from redis.cluster import RedisCluster
from redis.exceptions import RedisError

import harness
from harness import Node, ReplyError, call, wait


def write(port: int, done: threading.Event) -> list[str]:
    """Returns the acknowledged keys, and prints each error that the client does not retry by default."""
    client = RedisCluster(host="127.0.0.1", port=port)
    keys: list[str] = []
    while not done.wait(0.002):
        key = f"{port}:{len(keys)}"
        try:
            client.set(key, key)
            client.json().set(f"{key}:json", "$", {"old": 1})
            client.json().set(f"{key}:json", "$.key", key)
            client.json().delete(f"{key}:json", "$.old")
            client.bf().add(f"{key}:bloom", key)
            keys.append(key)
        except RedisError as error:
            print(f"not acknowledged: {error}")
    return keys


def is_whole(client: RedisCluster, key: str) -> bool:
    if client.get(key) != key:
        return False
    return client.json().get(f"{key}:json") == {"key": key} and client.bf().exists(f"{key}:bloom", key) == 1


def doctor_sees_mixed_releases(binary: str, node: Node) -> bool:
    report = subprocess.run([binary, "doctor", f"127.0.0.1:{node.port}", "--json"], capture_output=True, check=False)
    return any(finding["check"] == "mixed-versions" for finding in json.loads(report.stdout)["findings"])


def version(node: Node) -> int:
    fields = dict(line.split(":") for line in call(node.port, "CLUSTER", "INFO").split())
    return int(fields["cluster_version"])


def latest_version(binary: str, root: str, port: int) -> int:
    node = Node(binary, root, port)
    harness.form([node], 1)
    latest = version(node)
    node.stop()
    return latest


def restart(nodes: list[Node], node: Node, binary: str) -> None:
    node.stop()
    node.binary = binary
    node.start()
    harness.settle(nodes)


def roll(nodes: list[Node], old: str, new: str, old_version: int, new_version: int) -> None:
    """Upgrades every node. The first one is also rolled back once, and its old metadata file is kept."""
    first = nodes[0]
    restart(nodes, first, new)
    assert doctor_sees_mixed_releases(new, first)
    restart(nodes, first, old)
    first.stop()
    shutil.copy(Path(first.dir, "metadata.redb"), Path(first.dir, "metadata.old"))
    for node in nodes:
        assert set(map(version, nodes[1:])) == {old_version}, "the version rose while an old node was a member"
        restart(nodes, node, new)
    wait("all nodes have the new version", lambda: set(map(version, nodes)) == {new_version})
    assert not doctor_sees_mixed_releases(new, first)
    if new_version == old_version:
        for node in nodes:
            restart(nodes, node, old)


def run_on_files(binary: str, node: Node) -> subprocess.CompletedProcess[str]:
    command = [binary, "server", *node.mode, "--bind", "127.0.0.1", "--port", str(node.port), "--dir", node.dir]
    return subprocess.run(command, capture_output=True, text=True, timeout=harness.TIMEOUT, check=False)


def check_old_release_is_shut_out(nodes: list[Node], old: str, new: str, old_version: int) -> None:
    refusal = f"the node supports only version {old_version}"
    first = nodes[0]
    stranger = Node(old, str(Path(first.dir).parent), nodes[-1].port + 1)
    for asked, other in ((stranger, first), (first, stranger)):
        try:
            reply = call(asked.port, "CLUSTER", "MEET", "127.0.0.1", other.port)
        except ReplyError as error:
            reply = str(error)
        assert refusal in reply, reply

    first.stop()
    refused = run_on_files(old, first)
    assert refused.returncode == 1 and f"has format {version(nodes[1])}" in refused.stderr, refused

    shutil.copy(Path(first.dir, "metadata.old"), Path(first.dir, "metadata.redb"))
    first.binary = old
    first.start()
    wait("the old node logs why it is refused", lambda: refusal in first.log())
    assert "cluster_state:fail" in call(first.port, "CLUSTER", "INFO")
    restart(nodes, first, new)
    assert version(first) > old_version
    assert not any("rolled back" in node.log() for node in nodes), "a node reports lost metadata"


def check_held_cluster_is_refused(old: str, new: str, held_version: int) -> None:
    """The new release must leave a member's files as they are, and start on them after a full stop."""
    nodes = harness.start(old, harness.free_ports(3), replicas=0, options=["--cluster-max-version", str(held_version)])
    first = nodes[0]
    if version(first) > held_version:
        return
    first.stop()
    before = {path: path.read_bytes() for path in Path(first.dir).iterdir()}
    refused = run_on_files(new, first)
    assert refused.returncode == 1 and "Upgrade all nodes to release" in refused.stderr, refused
    assert before == {path: path.read_bytes() for path in Path(first.dir).iterdir()}
    for node in nodes[1:]:
        node.stop()
    for node in nodes:
        node.binary = new
        node.start()
    wait("the version rises", lambda: all(version(node) > held_version for node in nodes))
    print("a held cluster is refused, and starts after a full stop")


def check_async_is_kept(old: str, new: str) -> None:
    """The old release does not store `async`. The first upgraded node must not overrule it with its own default."""
    nodes = harness.start(old, harness.free_ports(3), 1, 2, ["--cluster-durability", "async"])
    for node in nodes:
        restart(nodes, node, new)
        for other in nodes:
            assert "async" in call(other.port, "CONFIG", "GET", "cluster-durability")
    for node in nodes:
        node.stop()


def main(old: str, new: str) -> None:
    nodes = harness.start(old, harness.free_ports(8))
    old_version = version(nodes[0])
    new_version = latest_version(new, str(Path(nodes[0].dir).parent), nodes[-1].port + 2)
    assert new_version >= old_version
    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, node.port, done) for node in nodes[3:]]
        try:
            roll(nodes, old, new, old_version, new_version)
        finally:
            done.set()
    keys = [key for writer in writers for key in writer.result()]
    client = RedisCluster(host="127.0.0.1", port=nodes[0].port, decode_responses=True)
    lost = [key for key in keys if not is_whole(client, key)]
    print(f"{len(keys)} writes acknowledged, {len(lost)} lost")
    assert keys and not lost, lost[:10]
    if new_version > old_version:
        check_old_release_is_shut_out(nodes, old, new, old_version)
        print("the old release is shut out")
    check_held_cluster_is_refused(old, new, old_version - 1)
    check_async_is_kept(old, new)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
