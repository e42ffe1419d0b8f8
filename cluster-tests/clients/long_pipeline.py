#!/usr/bin/env python3
"""Sends one pipeline of 300,000 commands through redis-py, which writes all requests before it reads a reply.

usage: long_pipeline.py PORT      (pip install redis)

The server may be standalone or in a cluster. The counters show a command that ran twice after a timeout and a retry.
"""

import sys
import uuid

import redis

from harness import info

ROUNDS, KEYS = 100_000, 100
# Requests and replies must both overflow the socket buffers of every shard.
VALUE = b"x" * 1000

port = int(sys.argv[1])
in_cluster = info(port)["cluster_enabled"] == "1"
client = (redis.RedisCluster if in_cluster else redis.Redis)(host="127.0.0.1", port=port, socket_timeout=60)
prefix, pipeline = uuid.uuid4().hex, client.pipeline(transaction=False)
for number in range(ROUNDS):
    key = f"{prefix}:{number % KEYS}"
    pipeline.set(key, VALUE).get(key).incr(f"{key}:count")
replies = pipeline.execute()
assert replies == [reply for number in range(ROUNDS) for reply in (True, VALUE, number // KEYS + 1)], "wrong replies"
print(f"redis-py {redis.__version__}: {len(replies)} commands in one pipeline")
