"""Ordinary work with pylibmc."""

import sys
import time
from contextlib import suppress

import pylibmc

port, protocol, user, password = [*sys.argv[1:], None, None][:4]


def connect(password):
    sasl = {"username": user, "password": password} if protocol == "binary" else {}
    behaviors = {"cas": True, "tcp_nodelay": True}
    client = pylibmc.Client([f"127.0.0.1:{port}"], behaviors, binary=protocol == "binary", **sasl)
    if user and protocol == "text":
        with suppress(pylibmc.Error):
            client.set("login", f"{user} {password}".encode())
    return client


def attempt(method, *arguments):
    try:
        return method(*arguments)
    except pylibmc.Error as error:
        return type(error).__name__


def show(case, *results):
    print(f"{case}: {results}")


cache = connect(password)
show("get", cache.get("key"), cache.set("key", "hello"), cache.get("key"))
if user:
    show("login is not stored", cache.get("login"))
    show("wrong password", attempt(connect("wrong").get, "key") == "hello")
for name, value in {"empty": b"", "lines": b"a\r\nEND\r\n\0", "integer": -7, "dict": {"a": [1, None]}}.items():
    show(f"value {name}", cache.set(name, value), cache.get(name))
now = int(time.time())
# Django sends -1 for a timeout of 0.
times = {"none": 0, "negative": -1, "minus an hour": -3600, "30 days": 2592000, "31 days": 2678400}
for name, seconds in (times | {"past": now - 100, "future": now + 1000}).items():
    show(f"set time {name}", attempt(cache.set, "time", "x", seconds), cache.get("time"))
    show(f"touch time {name}", cache.set("time", "x"), attempt(cache.touch, "time", seconds), cache.get("time"))
for method in cache.replace, cache.append, cache.prepend, cache.add:
    name = method.__name__
    show(name, attempt(method, "key", name), attempt(method, "absent", "x"), cache.get("key"))
show("delete", cache.delete("absent"), cache.delete("absent"), cache.touch("absent", 100))
_, token = cache.gets("key")
show("cas", cache.cas("key", "a", token), cache.cas("key", "b", token), attempt(cache.cas, "absent", "c", token))
show("counter", cache.set("n", 9), cache.incr("n", 5), cache.decr("n", 20), cache.get("n"))
show("absent counter", attempt(cache.incr, "absent"))
show("counter of text", attempt(connect(password).incr, "key"))
items = {f"key:{number}": number for number in range(200)}
show("multi-get", cache.set_multi(items), cache.get_multi(["absent", *items]) == items)
show("multi-delete", cache.delete_multi(["key:1", "absent"]), cache.get_multi(["key:1", "key:2"]))
for size in 1000000, 2000000:
    value = b"x" * size
    show(f"size {size}", attempt(connect(password).set, "large", value), len(cache.get("large", b"")))
stats = cache.get_stats()[0][1]
show("stats", stats["limit_maxbytes"], stats["evictions"], stats["version"][:4])
show("flush", cache.flush_all(), cache.get("key"))
