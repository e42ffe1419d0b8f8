"""Increments counters with redis-py, without retries, and exits at the first error or wrong count.

usage: counter_app.py PORT [SOCKET_TIMEOUT]
"""

import os
import sys
import threading
import time
import traceback

from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry


def connect():
    timeout = float(sys.argv[2]) if sys.argv[2:] else None
    return Redis("127.0.0.1", int(sys.argv[1]), socket_timeout=timeout, retry=Retry(NoBackoff(), 0))


def count(client, name, pause):
    key, expected = f"redis-py:{name}:{os.getpid()}", 0
    try:
        while True:
            expected += 1
            value = client.incr(key)
            assert value == expected, f"{key} is {value}, not {expected}"
            time.sleep(pause)
    except Exception:
        print(key, traceback.format_exc(), file=sys.stderr, flush=True)
        os._exit(1)


shared = connect()
# Connections that are busy, that share a pool, that pause within a drain, and that sleep through one.
workers = [(connect(), 0.002), (shared, 0.01), (shared, 0.03), (shared, 0.5), (connect(), 1.3), (connect(), 7)]
for number, (client, pause) in enumerate(workers):
    threading.Thread(target=count, args=[client, number, pause]).start()
