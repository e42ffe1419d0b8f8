#!/usr/bin/env python3
"""Moves slots with keys by every mode of `redis-cli --cluster`, and by the server's own commands, while clients write.

usage: reshard.py BINARY [KEYS] [CLIENTS] [BASE_PORT] [STEP ...]

Three primaries with a replica each hold KEYS keys (default 20000); CLIENTS connections (default 4) count their own keys up all the
time and follow redirections by themselves. After each step the cluster must be whole in the eyes of `redis-cli --cluster
check`. In the end every key is read: one that is missing or older than what was answered is a loss. Prints how long each
step took; exits with 1 if a mode failed, anything was lost, or a client saw an error that is no redirection.
"""
import re
import subprocess
import sys
import tempfile
import threading
import time

import harness
from harness import Connection, Node, ReplyError, call, wait

binary = sys.argv[1]
count = int(sys.argv[2]) if len(sys.argv) > 2 else 20_000
writers = int(sys.argv[3]) if len(sys.argv) > 3 else 4
base = int(sys.argv[4]) if len(sys.argv) > 4 else 21701
wanted = sys.argv[5:]

nodes = harness.start(binary, base)
first = f"127.0.0.1:{base}"
root = tempfile.mkdtemp(prefix="nuthatch-reshard-")
failures, errors = [], []
done = threading.Event()


class Client:
    """Follows redirections; anything else that it is told is an error."""

    def __init__(self):
        self.connections, self.owners = {}, {}

    def ask(self, key, *words):
        port = self.owners.get(key, base)
        while True:
            try:
                if port not in self.connections:
                    self.connections[port] = Connection(port, 30)
                answer = self.connections[port].call(*words)
                self.owners[key] = port
                return answer
            except ReplyError as error:
                if not str(error).startswith("MOVED"):
                    errors.append(str(error))
                    time.sleep(0.01)
                else:
                    port = int(str(error).rpartition(":")[2])


class Writer(threading.Thread):
    """Counts keys of its own up, one after the other, and knows what it was answered."""

    def __init__(self, number):
        super().__init__(daemon=True)
        self.keys = {f"writer:{number}:{place}": 0 for place in range(500)}
        self.answers, self.longest = 0, 0.0

    def run(self):
        client = Client()
        while not done.is_set():
            for key in self.keys:
                begin = time.monotonic()
                value = client.ask(key, "INCR", key)
                self.longest = max(self.longest, time.monotonic() - begin)
                self.answers += 1
                if value != self.keys[key] + 1:
                    errors.append(f"{key} is {value} after {self.keys[key]}")
                self.keys[key] = value


def cli(*words, stdin=None):
    """Runs `redis-cli --cluster`; ends the run if it fails."""
    ran = subprocess.run(["redis-cli", "--cluster", *map(str, words)], capture_output=True, text=True, input=stdin,
                         timeout=600, check=False)
    text = ran.stdout + ran.stderr
    if ran.returncode != 0 or "[ERR]" in text or "replied with error" in text:
        failures.append(f"{' '.join(map(str, words))}: status {ran.returncode}\n{text[-1500:]}")
    return text


def check():
    text = cli("check", first)
    if "All 16384 slots covered" not in text or "agree about slots" not in text:
        failures.append("check: " + text[-800:])


def slots(node):
    """How many slots a node has."""
    line = next(line for line in call(base, "CLUSTER", "NODES").splitlines() if line.startswith(node.id))
    spans = [word.split("-") for word in line.split(" ")[8:]]
    return sum(int(span[-1]) - int(span[0]) + 1 for span in spans)


def reshard():
    cli("reshard", first, "--cluster-from", nodes[0].id, "--cluster-to", nodes[1].id, "--cluster-slots", 200, "--cluster-yes")
    assert slots(nodes[1]) > 5500, slots(nodes[1])


def rebalance():
    cli("rebalance", first, "--cluster-threshold", 1)


def weights():
    cli("rebalance", first, "--cluster-weight", f"{nodes[0].id}=1.2", "--cluster-threshold", 1)
    assert slots(nodes[0]) > 5700, slots(nodes[0])


def add_node():
    node = Node(binary, root, base + 50)
    nodes.append(node)
    cli("add-node", f"127.0.0.1:{node.port}", first)
    wait("all agree", lambda: all(node.id in call(other.port, "CLUSTER", "NODES") for other in nodes))
    cli("rebalance", first, "--cluster-use-empty-masters", "--cluster-threshold", 1)
    assert slots(node) > 3900, slots(node)


def del_node():
    node = nodes[-1]
    cli("rebalance", first, "--cluster-weight", f"{node.id}=0")
    assert slots(node) == 0, slots(node)
    cli("del-node", first, node.id)
    nodes.pop().kill()


def fix():
    call(nodes[2].port, "CLUSTER", "DELSLOTS", 16383)
    # It says first what is wrong, and clients are told that the cluster is down; what counts is the check that follows.
    text = subprocess.run(["redis-cli", "--cluster", "fix", first], capture_output=True, text=True, input="yes\n", timeout=60, check=False).stdout
    errors[:] = [error for error in errors if not error.startswith("CLUSTERDOWN")]
    assert "Covering slot 16383" in text, text[-800:]


def import_keys():
    port = base + 60
    server = harness.Server("redis-server", root, port, ["--save", ""])
    try:
        for number in range(1000):
            call(port, "SET", f"imported:{number}", number)
        cli("import", first, "--cluster-from", f"127.0.0.1:{port}", "--cluster-copy", "--cluster-replace")
    finally:
        server.stop()
    client = Client()
    lost = [number for number in range(1000) if client.ask(f"imported:{number}", "GET", f"imported:{number}") != str(number)]
    if lost:
        failures.append(f"import: {len(lost)} of 1000 keys did not come")


def migrate_slots():
    before = slots(nodes[2])
    call(base, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 299, "NODE", nodes[2].id)
    wait("300 slots have moved", lambda: slots(nodes[2]) >= before + 300 and not under_way(), 120)


def under_way():
    jobs = [dict(zip(job[::2], job[1::2])) for job in call(base, "CLUSTER", "GETSLOTMIGRATIONS")]
    return [job for job in jobs if job["state"] not in ("success", "failed", "cancelled")]


def planner():
    """The server's own way out and in: nobody says which slots."""
    node = Node(binary, root, base + 51, ["--join", first])
    nodes.append(node)
    call(base, "CLUSTER", "REBALANCE")
    wait("the ring is in order", lambda: call(base, "CLUSTER", "REBALANCE", "DRYRUN") == [] and not under_way(), 180)
    assert slots(node) > 3800, slots(node)
    wait("the node may go", lambda: call(base, "CLUSTER", "NODE", "DRAIN", node.id) == "OK", 180)
    call(base, "CLUSTER", "FORGET", node.id)
    nodes.pop().kill()


STEPS = {
    "reshard": reshard, "rebalance": rebalance, "weights": weights, "add-node": add_node, "del-node": del_node, "fix": fix,
    "import": import_keys, "migrateslots": migrate_slots, "planner": planner,
}

filler = Client()
for number in range(count):
    filler.ask(f"key:{number}", "SET", f"key:{number}", f"{number}:" + "x" * 100)
threads = [Writer(number) for number in range(writers)]
for thread in threads:
    thread.start()
for name, step in STEPS.items():
    if wanted and name not in wanted:
        continue
    begin, seen = time.monotonic(), len(failures)
    for thread in threads:
        thread.longest = 0.0
    try:
        step()
    except (AssertionError, ReplyError, OSError, subprocess.TimeoutExpired) as error:
        failures.append(f"{name}: {error!r}")
    longest = max((thread.longest for thread in threads), default=0.0)
    took = time.monotonic() - begin
    check()
    print(f"{name}: {'failed' if len(failures) > seen else 'ok'}, {took:.1f} s, longest write {longest * 1000:.0f} ms", flush=True)
done.set()
for thread in threads:
    thread.join()

reader = Client()
lost = [number for number in range(count) if not str(reader.ask(f"key:{number}", "GET", f"key:{number}")).startswith(f"{number}:")]
for thread in threads:
    lost += [key for key, value in thread.keys.items() if reader.ask(key, "GET", key) not in (str(value), None if value == 0 else "")]
answers = sum(thread.answers for thread in threads)
print(f"{count} keys and {answers} writes: {len(lost)} lost {lost[:5]}, {len(errors)} errors {sorted(set(errors))[:5]}")
for failure in failures:
    print(re.sub(r"\x1b\[[0-9;]*m", "", failure), file=sys.stderr)
sys.exit(bool(lost or errors or failures))
