#!/usr/bin/env python3
"""Moves one slot with huge values while they are written to, and watches for how long any thread stalls.

usage: moving_big.py BINARY [KIND ...]      kinds: hash list (the default), set zset stream string deadlines keys melting wide, and
                                            long-hash long-list long-set long-zset long-stream with one element of 128 MiB

Two shards with a replica each. One client changes the values, one command after the other, and follows the slot. Others ask each
primary for a PING every two milliseconds, on eight connections, which all of its threads serve, and for DBSIZE, which needs the slot's lock. stalls.py watches the threads of all
four nodes, from before the move until the source has freed its copy. Exits with 1 if one stalled for more than 10 ms, or if anything
that was acknowledged is not there in the end.
"""
import functools
import itertools
import multiprocessing
import os
import sys
import time
from typing import Callable, NamedTuple

from harness import Connection, ReplyError, call, primary_of, start, wait
from stalls import Stalls

LIMIT_MS, CONNECTIONS, BATCH = 10, 8, 1000
FIELDS, ITEMS, MILLION, MEBIBYTE = (1 << 30) // 1000, 5_000_000, 1_000_000, 1 << 20


class Kind(NamedTuple):
    """A huge value: how it is made, its n-th change, and what must be answered after so many changes."""
    about: str
    fill: Callable
    change: Callable
    check: Callable


def batches(count, words):
    """The words for each of so many numbers, those of a thousand together."""
    for first in range(0, count, BATCH):
        yield [word for number in range(first, min(first + BATCH, count)) for word in words(number)]


def consume(key):
    return "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", key, ">"


def fill_stream(key):
    yield "XGROUP", "CREATE", key, "group", 0, "MKSTREAM"
    for number in range(MILLION):
        yield "XADD", key, "*", "number", number
        if number % BATCH == BATCH - 1:
            yield consume(key)


def fill_deadlines(key):
    for fields in batches(MILLION, lambda number: [number]):
        yield "HSET", key, *(word for field in fields for word in (field, "value"))
        yield "HEXPIRE", key, 100_000, "FIELDS", len(fields), *fields


def field(n):
    """No two changes are of the same field."""
    return n * 7919 % MILLION


KINDS = {
    "hash": Kind(
        f"a hash of 1 GiB in {FIELDS:,} fields",
        lambda key: (("HSET", key, *words) for words in batches(FIELDS, lambda n: (n, os.urandom(500).hex()))),
        lambda key, n: [("HSET", key, field(n), n)],
        lambda key, count: [(("HLEN", key), FIELDS), *((("HGET", key, field(n)), str(n)) for n in range(count)[-MILLION:])]),
    "list": Kind(
        f"a list of {ITEMS:,} items",
        lambda key: (("RPUSH", key, *words) for words in batches(ITEMS, lambda n: [n])),
        lambda key, n: [("RPUSH", key, ITEMS + n), ("LPUSH", key, "passing"), ("LREM", key, 1, "passing")],
        lambda key, count: [(("LLEN", key), ITEMS + count), (("LRANGE", key, ITEMS - 9, -1), list(map(str, range(ITEMS - 9, ITEMS + count))))]),
    "set": Kind(
        f"a set of {ITEMS:,} members",
        lambda key: (("SADD", key, *words) for words in batches(ITEMS, lambda n: [n])),
        lambda key, n: [("SADD", key, ITEMS + n), ("SREM", key, n)],
        lambda key, count: [(("SCARD", key), ITEMS), *((("SMISMEMBER", key, n, ITEMS + n), [0, 1]) for n in range(count))]),
    "zset": Kind(
        f"a sorted set of {2 * MILLION:,} members",
        lambda key: (("ZADD", key, *words) for words in batches(2 * MILLION, lambda n: (n, n))),
        lambda key, n: [("ZADD", key, 2 * MILLION + n, 2 * MILLION + n), ("ZPOPMIN", key)],
        lambda key, count: [(("ZCARD", key), 2 * MILLION), (("ZCOUNT", key, count, 2 * MILLION + count), 2 * MILLION)]),
    "stream": Kind(
        f"a stream of {MILLION:,} pending entries",
        fill_stream,
        lambda key, n: [("XADD", key, "*", "number", n), consume(key)],
        lambda key, count: [(("XLEN", key), MILLION + count), (("EVAL", "return redis.call('XPENDING', KEYS[1], 'group')[1]", 1, key), MILLION + count)]),
    "string": Kind(
        "a string of 400 MiB",
        lambda key: (("APPEND", key, os.urandom(MEBIBYTE // 2).hex()) for _ in range(400)),
        lambda key, n: [("SETRANGE", key, field(n) * 400, f"{n:9}")],
        lambda key, count: [(("STRLEN", key), 400 * MEBIBYTE), *((("GETRANGE", key, field(n) * 400, field(n) * 400 + 8), f"{n:9}") for n in range(count)[-MILLION:])]),
    "deadlines": Kind(
        f"a hash of {MILLION:,} fields with deadlines",
        fill_deadlines,
        lambda key, n: [("HPERSIST", key, "FIELDS", 1, field(n))],
        lambda key, count: [(("HLEN", key), MILLION), *((("HTTL", key, "FIELDS", 1, field(n)), [-1]) for n in range(count))]),
    "keys": Kind(
        f"{2 * MILLION:,} keys with deadlines",
        lambda key: (("SET", f"{key}{n}", n, "EX", 100_000) for n in range(2 * MILLION)),
        lambda key, n: [("SET", f"{key}{field(n)}", "new")],
        lambda key, count: [(("GET", f"{key}{field(n)}"), "new") for n in range(count)]),
    "melting": Kind(
        "a hash of 1 GiB that loses its fields, 50 at a time",
        lambda key: KINDS["hash"].fill(key),
        lambda key, n: [("HDEL", key, *(min(n * 50 + more, MILLION - 1) for more in range(50)))],
        lambda key, count: [(("HLEN", key), FIELDS - min(count * 50, MILLION))]),
}


@functools.cache
def long_text():
    return os.urandom(64 * MEBIBYTE).hex()


def with_long_element(name, add, length, is_there):
    """A kind of which the first element is long. `add` has the words for an element; `is_there` a question about the long one, and its answer."""
    return Kind(
        f"a {name} with an element of 128 MiB",
        lambda key: [add(key, "long", long_text())],
        lambda key, n: [add(key, n, n)],
        lambda key, count: [((length, key), count + 1), is_there(key, long_text())])


KINDS.update({f"long-{name}": with_long_element(name, *ways) for name, *ways in [
    ("hash", lambda key, name, text: ("HSET", key, name, text), "HLEN", lambda key, text: (("HGET", key, "long"), text)),
    ("list", lambda key, _, text: ("RPUSH", key, text), "LLEN", lambda key, text: (("LINDEX", key, 0), text)),
    ("set", lambda key, _, text: ("SADD", key, text), "SCARD", lambda key, text: (("SISMEMBER", key, text), 1)),
    ("zset", lambda key, _, text: ("ZADD", key, 1, text), "ZCARD", lambda key, text: (("ZSCORE", key, text), "1")),
    ("stream", lambda key, name, text: ("XADD", key, "0-*", name, text), "XLEN", lambda key, text: (("XRANGE", key, "0-1", "0-1"), [["0-1", ["long", text]]])),
]})
KINDS["wide"] = Kind(
    "a stream with an entry of 2,000,000 fields",
    lambda key: [("XADD", key, "0-*", *(word for n in range(2 * MILLION) for word in (n, "x" * 20)))],
    lambda key, n: [("XADD", key, "0-*", n, n)],
    lambda key, count: [(("XLEN", key), count + 1)])
binary = sys.argv[1]
kinds = {f"{{big}}{name}": KINDS[name] for name in sys.argv[2:] or ["hash", "list"]}


def ask_all(port, commands):
    """The replies; many commands are on their way at once."""
    connection, commands = Connection(port, 60), iter(commands)
    while some := list(itertools.islice(commands, 50)):
        connection.send(*some)
        yield from (connection.read() for _ in some)


def probe(port, stop, out):
    """The longest time that a PING took, in milliseconds."""
    connections, longest = [Connection(port) for _ in range(CONNECTIONS)], 0
    while not stop.is_set():
        for connection in connections:
            begin = time.perf_counter()
            connection.call("PING")
            longest = max(longest, time.perf_counter() - begin)
            connection.call("DBSIZE")
            time.sleep(0.002)
    out.put(longest * 1000)


def write(port, stop, out):
    """Changes all values in turn; how often, and the longest time that a command took."""
    connection, count, longest = Connection(port), 0, 0
    while not stop.is_set():
        for words in (words for key, kind in kinds.items() for words in kind.change(key, count)):
            begin = time.perf_counter()
            try:
                connection.call(*words)
            except ReplyError as error:
                if not str(error).startswith("MOVED"):
                    raise
                connection = Connection(int(str(error).rsplit(":", 1)[1]))
                connection.call(*words)
            longest = max(longest, time.perf_counter() - begin)
        count += 1
    out.put((count, longest * 1000))


def move(source, target, slot):
    """For how many seconds it took."""
    begin = time.monotonic()
    call(source.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
    wait("the slot has moved", lambda: primary_of([target, source], slot) is target, 900)
    took = time.monotonic() - begin
    wait("the source has dropped its copy", lambda: "lazyfree_pending_objects:0\r" in call(source.port, "INFO", "memory") and call(source.port, "DEBUG", "HIDDEN-KEYS") == 0, 60)
    time.sleep(2)
    return took


def main():
    nodes = start(binary, 21901, primaries=2, options=["--enable-debug-command", "yes"])
    slot = call(nodes[0].port, "CLUSTER", "KEYSLOT", "big")
    source = primary_of(nodes, slot)
    target = next(node for node in nodes[:2] if node is not source)
    for key, kind in kinds.items():
        for _ in ask_all(source.port, kind.fill(key)):
            pass
    stop, pings, writes = multiprocessing.Event(), multiprocessing.Queue(), multiprocessing.Queue()
    clients = [(write, source.port, writes), (probe, source.port, pings), (probe, target.port, pings)]
    with Stalls() as stalls:
        for work, port, out in clients:
            multiprocessing.Process(target=work, args=(port, stop, out), daemon=True).start()
        took = move(source, target, slot)
        stop.set()
        (count, longest_write), longest_ping = writes.get(timeout=60), max(pings.get(timeout=60) for _ in range(2))
    print(f"{', '.join(kind.about for kind in kinds.values())}: moved in {took:.1f} s, each changed {count:,} times")
    print(f"longest PING {longest_ping:.1f} ms, longest write {longest_write:.1f} ms, with the change of hands")
    names = {node.process.pid: "source" if node.port % 2 == source.port % 2 else "target" for node in nodes}
    names.update({node.process.pid: f"{names[node.process.pid]}'s replica" for node in nodes[2:]})
    turns = stalls.turns(names)
    for turn in turns[:3]:
        print(f"stall of {turn.stall:.1f} ms in a turn of {turn.whole:.1f} ms: {turn.thread} of the {names[turn.process]}, after {turn.since / 1000:.1f} s")
    print(f"longest turn, with its waits for a core: {max((turn.whole for turn in turns), default=0):.1f} ms")
    for key, kind in kinds.items():
        questions, expected = zip(*kind.check(key, count))
        if wrong := sum(answer != right for answer, right in zip(ask_all(target.port, questions), expected)):
            sys.exit(f"{key}: {wrong} of {len(expected)} answers are wrong")
    print("nothing is lost")
    sys.exit(any(turn.stall > LIMIT_MS for turn in turns))


if __name__ == "__main__":
    main()
