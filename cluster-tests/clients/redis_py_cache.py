#!/usr/bin/env python3
"""Checks that redis-py's client-side cache serves reads, and hears of writes, expiry and a flush.

usage: redis_py_cache.py PORT      (pip install redis)

The server may be standalone or in a cluster. It is flushed.
"""

import sys
import time

from redis import Redis, RedisCluster
from redis.cache import CacheConfig

address = {"host": "127.0.0.1", "port": int(sys.argv[1])}
connect = RedisCluster if Redis(**address).info("cluster")["cluster_enabled"] else Redis
writer = connect(**address)
reader = connect(**address, protocol=3, cache_config=CacheConfig())
owner = writer.get_node_from_key("key").redis_connection if connect is RedisCluster else writer


def expect(value: bytes | None) -> None:
    deadline = time.monotonic() + 120
    while reader.get("key") != value:
        if time.monotonic() > deadline:
            sys.exit(f"the cache never showed {value!r}")
        time.sleep(0.01)


for change, result in [
    (lambda: writer.set("key", "new"), b"new"),
    (lambda: writer.pexpire("key", 100), None),
    (writer.flushall, None),
]:
    writer.set("key", "old")
    expect(b"old")
    hits = owner.info("stats")["keyspace_hits"]
    for _ in range(100):
        expect(b"old")
    # The invalidation for that SET may arrive after the first read, which costs one more.
    if owner.info("stats")["keyspace_hits"] > hits + 1:
        sys.exit("repeated reads reached the server")
    change()
    expect(result)
print("ok")
