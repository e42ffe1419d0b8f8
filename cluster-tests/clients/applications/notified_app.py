"""The redis-py workers of maintenance_comparison.py. Prints `WORKER ok` or `WORKER ERROR` for each request.

usage: notified_app.py with|without TIMEOUT|default {proxy|data|cluster}:PORT...
"""

import asyncio
import itertools
import os
import sys
import threading
import time

import redis
import redis.asyncio
from redis.maint_notifications import MaintNotificationsConfig

# A stopping node closes a connection that is silent for 0.1 s. Near that value, chance would decide when it ends.
PAUSE = 0.05
PAUSE_AFTER_ERROR = 0.5


def start_worker(name, request):
    def work():
        for number in itertools.count():
            try:
                request(f"key{number % 4}")
                outcome = "ok"
            except Exception as error:
                outcome = f"{type(error).__name__}: {error}".splitlines()[0]
            os.write(1, f"redis-py/{name} {outcome}\n".encode())
            time.sleep(PAUSE if outcome == "ok" else PAUSE_AFTER_ERROR)

    threading.Thread(target=work).start()


def start_workers(kind, port, options):
    url = f"redis://127.0.0.1:{port}"
    client = (redis.RedisCluster if kind == "cluster" else redis.Redis).from_url(url, **options)
    start_worker(f"{kind}/incr", client.incr)
    if "socket_timeout" in options:
        return
    start_worker(f"{kind}/blpop", lambda _: client.blpop("jobs", 0.5))
    if kind == "cluster":
        return
    # Unlike from_url, the constructor retries by default.
    start_worker(f"{kind}/retrying", redis.Redis("127.0.0.1", port, **options).incr)
    subscriber = client.pubsub()
    subscriber.subscribe("news")
    start_worker(f"{kind}/subscriber", lambda _: subscriber.get_message(timeout=0.5))
    runner = asyncio.Runner()
    asynchronous = redis.asyncio.from_url(url, **options)
    start_worker(f"{kind}/asyncio", lambda key: runner.run(asynchronous.incr(key)))


def main():
    group, timeout, *targets = sys.argv[1:]
    options = {}
    if group == "without":
        options["maint_notifications_config"] = MaintNotificationsConfig(enabled=False)
    if timeout != "default":
        options["socket_timeout"] = float(timeout)
    for target in targets:
        kind, port = target.split(":")
        start_workers(kind, int(port), options)
    # redis-py starts threads for MOVING, which Python may refuse once the main thread has ended.
    threading.Event().wait()


main()
