"""Clients that count keys up and read them, for the scripts beside this file: whatever happens to the cluster, no acknowledged write may
be missing and no read older than what was acknowledged before it. They count by INCR, so no later write hides a loss: a number is
acknowledged twice, or one that is too low."""
import binascii
import random
import threading
import time

import copies
from copies import Connection, ReplyError, call


def slot_of(key):
    return binascii.crc_hqx(key.encode(), 0) % 16384


def owners(node):
    """Whose each slot is, as that node says."""
    told = [None] * 16384
    for first, end, primary, *_ in call(node.port, "CLUSTER", "SLOTS"):
        for slot in range(first, end + 1):
            assert told[slot] is None, f"{node.port} names two owners of {slot}"
            told[slot] = primary[2]
    return told


def is_whole(nodes):
    """Whether all nodes agree on who owns each slot, and every copy is in sync."""
    first = owners(nodes[0])
    return None not in first and all(owners(node) == first for node in nodes) and copies.in_sync(nodes)


class Counters:
    """Clients that go wherever the slots are. Every other one waits for as long as a node is stopped. `nodes` may grow meanwhile."""

    def __init__(self, nodes, keys, writers=8):
        self.nodes, self.keys = nodes, keys
        self.acked, self.asked = dict.fromkeys(keys, 0), dict.fromkeys(keys, 0)
        self.numbers = {key: set() for key in keys}
        self.done, self.lock, self.wrong, self.reads = threading.Event(), threading.Lock(), [], 0
        self.longest_gap, self.last = 0.0, time.monotonic()
        self.threads = []
        for number in range(writers):
            self.begin(self.work, 20 if number % 2 else 0.3)

    @property
    def writes(self):
        return sum(map(len, self.numbers.values()))

    def begin(self, work, *arguments):
        """One more client."""
        self.threads.append(threading.Thread(target=work, args=arguments, daemon=True))
        self.threads[-1].start()

    def complain(self, port, what):
        self.wrong.append(f"{time.strftime('%H:%M:%S')} node {port}: {what}")

    def read(self, connection, port):
        """Nobody may see less than what was acknowledged before, or more than what was asked for."""
        key = random.choice(self.keys)
        before = self.acked[key]
        value = int(connection.call("GET", key) or 0)
        self.reads += 1
        if not before <= value <= self.asked[key]:
            self.complain(port, f"{key} is {value}, acknowledged {before}, asked {self.asked[key]}")

    def write(self, connection, port):
        key = random.choice(self.keys)
        with self.lock:
            before = self.acked[key]
            self.asked[key] += 1
        value = connection.call("INCR", key)
        with self.lock:
            if value <= before or value in self.numbers[key]:
                self.complain(port, f"{key} is counted up to {value}, acknowledged {self.acked[key]}")
            self.numbers[key].add(value)
            self.acked[key], now = max(self.acked[key], value), time.monotonic()
            self.longest_gap, self.last = max(self.longest_gap, now - self.last), now

    def work(self, patience):
        port, connection = self.nodes[0].port, None
        while not self.done.is_set():
            try:
                connection = connection or Connection(port, patience)
                random.choice([self.read, self.write, self.write])(connection, port)
            except ReplyError as error:
                if str(error).startswith("MOVED"):
                    port, connection = int(str(error).rpartition(":")[2]), None
                else:
                    time.sleep(0.02)
            except OSError:
                connection, port = None, random.choice(self.nodes).port
                time.sleep(0.01)

    def end(self):
        """Has all clients stop. How many keys have less than what was acknowledged."""
        self.done.set()
        for thread in self.threads:
            thread.join()
        ports, told = {node.id: node.port for node in self.nodes}, owners(self.nodes[0])
        return sum(int(call(ports[told[slot_of(key)]], "GET", key) or 0) < self.acked[key] for key in self.keys)
