#!/usr/bin/env python3
"""Moves one slot with a huge hash, list and stream while they are written to, and watches for how long any thread is busy.

usage: moving_big.py BINARY [MEGABYTES [ITEMS]]

Two shards with a replica each. The hash has values of 1,000 bytes, so many megabytes of them (1024), the list so many items (5,000,000).
The stream has a fifth as many entries, all pending in a group.
One client changes fields, appends to the list and removes from it, and adds and consumes entries, one after the other, and follows the slot. Others ask each primary for a PING every two
milliseconds, on eight connections, which all of its threads serve: who waits long has met a busy thread, or a busy machine, and therefore
the same is measured for about as long before anything moves. In the end everything that was acknowledged must be there.
"""
import multiprocessing
import os
import random
import sys
import time

from copies import Connection, ReplyError, call, primary_of, start, wait

binary = sys.argv[1]
fields = (int(sys.argv[2]) if len(sys.argv) > 2 else 1024) * 1024 * 1024 // 1000
items = int(sys.argv[3]) if len(sys.argv) > 3 else 5_000_000
HASH, LIST, CONNECTIONS, CALM = "{big}hash", "{big}list", 8, 100
STREAM, entries = "{big}stream", items // 5
CONSUME = ("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", STREAM, ">")


def send_all(connection, commands):
    """Many commands at once; none may fail."""
    request = b"".join(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words) for words in commands)
    connection.socket.sendall(request)
    for _ in commands:
        connection.read()


def fill(port):
    connection = Connection(port, 60)
    for first in range(0, fields, 2000):
        pairs = (b"%d %s" % (number, os.urandom(495).hex().encode()) for number in range(first, min(first + 2000, fields)))
        send_all(connection, [(b"HSET", HASH.encode(), *pair.split(b" ")) for pair in pairs])
    for first in range(0, items, 10_000):
        numbers = [b"%d" % number for number in range(first, min(first + 10_000, items))]
        send_all(connection, [(b"RPUSH", LIST.encode(), *numbers)])
    connection.call("XGROUP", "CREATE", STREAM, "group", 0, "MKSTREAM")
    for first in range(0, entries, 2000):
        send_all(connection, [(b"XADD", STREAM.encode(), b"*", b"number", b"%d" % number) for number in range(first, min(first + 2000, entries))])
        connection.call(*CONSUME)
    connection.close()


def probe(port, stop, out):
    """The longest time that a PING took, in milliseconds."""
    connections, longest = [Connection(port) for _ in range(CONNECTIONS)], 0
    while not stop.is_set():
        for connection in connections:
            begin = time.perf_counter()
            connection.call("PING")
            longest = max(longest, time.perf_counter() - begin)
            time.sleep(0.002)
    out.put((port, longest * 1000))


def write(port, stop, out):
    """Changes fields and appends; what was acknowledged, how often, and the longest time that it took."""
    connection, changed, appended, longest = Connection(port), {}, items, 0
    while not stop.is_set():
        field, value = random.randrange(fields), f"new{appended}"
        of_list = ("RPUSH", LIST, appended), ("LPUSH", LIST, "passing"), ("LREM", LIST, 1, "passing")
        for words in ("HSET", HASH, field, value), *of_list, ("XADD", STREAM, "*", "number", appended), CONSUME:
            begin = time.perf_counter()
            while True:
                try:
                    connection.call(*words)
                    break
                except ReplyError as error:
                    if not str(error).startswith("MOVED"):
                        raise
                    connection.close()
                    connection = Connection(int(str(error).rsplit(":", 1)[1]))
            longest = max(longest, time.perf_counter() - begin)
        changed[field] = value
        appended += 1
    out.put((changed, appended, longest * 1000))


def watch(ports, during):
    """The longest PING of each port while that runs, and what it returns."""
    stop, out = multiprocessing.Event(), multiprocessing.Queue()
    probes = [multiprocessing.Process(target=probe, args=(port, stop, out)) for port in ports]
    [process.start() for process in probes]
    result = during()
    stop.set()
    longest = dict(out.get() for _ in probes)
    [process.join() for process in probes]
    return [longest[port] for port in ports], result


def move(source, target, slot):
    begin = time.monotonic()
    call(source.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
    wait("the slot has moved", lambda: primary_of([target, source], slot) is target, 600)
    return time.monotonic() - begin


def main():
    nodes = start(binary, 21901, primaries=2)
    slot = call(nodes[0].port, "CLUSTER", "KEYSLOT", HASH)
    source = primary_of(nodes, slot)
    target = next(node for node in nodes[:2] if node is not source)
    fill(source.port)
    ports = [source.port, target.port]
    stop, out = multiprocessing.Event(), multiprocessing.Queue()
    writer = multiprocessing.Process(target=write, args=(source.port, stop, out))
    writer.start()
    before, _ = watch(ports, lambda: time.sleep(CALM))
    during, took = watch(ports, lambda: move(source, target, slot))
    stop.set()
    changed, appended, longest = out.get()
    writer.join()
    print(f"{fields} fields, {items} items and {entries} entries moved in {took:.1f} s, {len(changed)} fields changed, {appended - items} items appended")
    print(f"longest PING at source and target before: {before[0]:.1f} and {before[1]:.1f} ms, while they moved: {during[0]:.1f} and {during[1]:.1f} ms")
    print(f"longest write, with the change of hands: {longest:.1f} ms")
    here = Connection(target.port, 60)
    sizes = here.call("HLEN", HASH), here.call("LLEN", LIST), here.call("XLEN", STREAM), here.call("XPENDING", STREAM, "group")[0]
    expected = (fields, appended, *[entries + appended - items] * 2)
    wrong = sum(here.call("HGET", HASH, field) != value for field, value in changed.items())
    tail = here.call("LRANGE", LIST, items - 1000, -1)
    if sizes != expected or wrong or tail != [str(number) for number in range(items - 1000, appended)]:
        sys.exit(f"something is lost: {sizes} instead of {expected}, {wrong} fields are wrong")
    print("nothing is lost")


if __name__ == "__main__":
    main()
