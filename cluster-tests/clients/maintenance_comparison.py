"""Compares the errors of redis-py, node-redis and ioredis with and without maintenance notifications.

Both groups of clients run at once through a planned event, and then through a crash. Every worker must recover from
each, and have no more errors than its twin without notifications, within a margin for chance. `balancer` and
`slow-failover` also require fewer errors where a notification is sent. The clients have default settings, except for
a short timeout in `slow-failover`.

Installs redis-py with pip in the directory that .ci/cache prints. HAProxy must be installed. node-redis and ioredis
run only with --node, and need their packages in NODE_PATH, as .ci/npm provides them.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from applications import (
    HAPROXY_OFFSET,
    PORTS,
    SOURCES,
    TOOLS,
    Application,
    install,
    restart_in_turn,
    settled_primary,
    start_haproxy,
)
from harness import PROXY_OFFSET, Connection, Node, call, form, free_ports, owners, settle, slot_of, start_single, wait

PATHS = {"PYTHONPATH": f"{TOOLS}/python"}
PROGRAMS = {"redis-py": [sys.executable, SOURCES / "notified_app.py"], "ioredis": ["node", SOURCES / "notified_app.js"]}
GROUPS = ("with", "without")
# How many workers a program starts for a target with default settings, including node-redis's. With a timeout, one.
WORKERS = {"redis-py": {"proxy": 5, "cluster": 2}, "ioredis": {"proxy": 4, "cluster": 4}}
# With the longer timeout, a busy machine causes no unplanned failover.
OPTIONS = ["--io-threads", "1", "--appendonly", "yes", "--cluster-failover-timeout", "3000"]
# A crash may or may not meet a request, and the outage may end just before or after a retry.
CRASH_MARGIN = 2


class CountError(Exception):
    """The numbers of errors speak against notifications."""


class Group:
    """The workers of all libraries, either with or without notifications."""

    def __init__(self, name, root, stack, programs, targets, timeout):
        self.name = name
        self.log = Path(root, f"{name}.log")
        self.size = sum(WORKERS[each][kind] if timeout == "default" else 1 for each in programs for kind in targets)
        self.processes = []
        arguments = [name, timeout, *(f"{kind}:{port}" for kind, port in targets.items())]
        with self.log.open("a") as log:
            for program in map(PROGRAMS.get, programs):
                process = subprocess.Popen([*program, *arguments], env=os.environ | PATHS, stdout=log, process_group=0)
                stack.callback(Application.stop, process)
                self.processes.append(process)

    def outcomes(self):
        assert all(process.poll() is None for process in self.processes), f"a client {self.name} notifications exited"
        return re.findall(r"(\S+) (.*)\n", self.log.read_text())

    def errors(self, pattern):
        return Counter(worker for worker, text in self.outcomes() if text != "ok" and re.search(pattern, text))

    def await_recovery(self):
        seen = len(self.outcomes())

        def has_recovered():
            streaks = Counter()
            for worker, text in self.outcomes()[seen:]:
                streaks[worker] = streaks[worker] + 1 if text == "ok" else 0
            # The first success may be from before the fault.
            return sum(streak >= 2 for streak in streaks.values()) == self.size

        wait(f"every worker {self.name} notifications succeeds, see {self.log}", has_recovered, every=0.2)


class Comparison:
    """The nodes and clients of one scenario."""

    def __init__(self, binary, programs, port, root, stack):
        self.binary = binary
        self.programs = programs
        self.port = port
        self.root = root
        self.stack = stack
        self.groups = []

    def start_node(self, number, options):
        port = self.port + number
        node = Node(self.binary, self.root, port, ["--proxy-port", str(port + PROXY_OFFSET), *options])
        self.stack.callback(node.kill)
        return node

    def start_sidecar(self, number):
        node = self.start_node(number, f"--io-threads 1 --proxy-only yes --join 127.0.0.1:{self.port}".split())
        wait("the sidecar serves", lambda: call(node.port + PROXY_OFFSET, "DBSIZE") >= 0)
        return node

    def start_trio(self, options):
        nodes = start_single(self.binary, self.root, self.port, [*OPTIONS, *options.split()], http=True)
        for node in nodes:
            self.stack.callback(node.kill)
        return nodes

    def start_clients(self, groups=GROUPS, timeout="default", **targets):
        self.groups += [Group(name, self.root, self.stack, self.programs, targets, timeout) for name in groups]

    def await_recovery(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(Group.await_recovery, self.groups))

    @contextmanager
    def phase(self, title, margin, helped=(), pattern=""):
        """Compares the errors that match the pattern. `margin` is how many more a worker can have by chance."""
        before = [group.errors(pattern) for group in self.groups]
        yield
        self.await_recovery()
        notified, plain = (group.errors(pattern) - old for group, old in zip(self.groups, before, strict=True))
        print(f"  {title}: {notified.total()} errors with notifications, {plain.total()} without", flush=True)
        for worker in sorted(notified | plain):
            print(f"    {worker}: {notified[worker]}, {plain[worker]}", flush=True)
        harmed = [worker for worker in notified if notified[worker] > plain[worker] + margin]
        if harmed:
            raise CountError(f"notifications have harmed {harmed}")
        for worker in helped:
            if notified[worker] >= plain[worker]:
                raise CountError(f"notifications have not helped {worker}")


def crash(nodes):
    for node in nodes:
        node.kill()
    with ThreadPoolExecutor() as pool:
        list(pool.map(Node.start, nodes))


def restart(node):
    node.stop()
    node.start()


def fail_over(successor):
    with closing(Connection(successor.port)) as operator:
        operator.pipeline([["CLIENT", "CAPA", "cluster"], ["CLUSTER", "FAILOVER"]])
    wait("the successor is the primary", lambda: call(successor.port, "ROLE")[0] == "master")


def run_sidecar(test):
    form([test.start_node(0, OPTIONS)], 1)
    # A node that waits for notified clients delays the others too, so each group has its own.
    sidecars = [test.start_sidecar(number) for number in (1, 2)]
    for group, node in zip(GROUPS, sidecars, strict=True):
        test.start_clients([group], proxy=node.port + PROXY_OFFSET)
    test.await_recovery()
    with test.phase("restart", CRASH_MARGIN), ThreadPoolExecutor() as pool:
        list(pool.map(restart, sidecars))
    with test.phase("crash", CRASH_MARGIN):
        crash(sidecars)


def run_balancer(test):
    nodes = test.start_trio(f"--proxy-drain-delay 1000 --proxy-balancer 127.0.0.1:{test.port + HAPROXY_OFFSET}")
    test.start_clients(proxy=start_haproxy(nodes, test.root, test.stack))
    test.await_recovery()
    # The balancer decides how many of the restarts a connection meets.
    with test.phase("rolling restart", len(nodes), helped=["redis-py/proxy/blpop"]):
        restart_in_turn(nodes)
    with test.phase("crash", CRASH_MARGIN):
        crash(nodes)


def run_failover(test):
    primary, successor, entry = nodes = [test.start_node(number, OPTIONS) for number in range(3)]
    form(nodes, 1)
    test.start_clients(proxy=entry.port + PROXY_OFFSET, cluster=primary.port)
    test.await_recovery()
    with test.phase("failover", 1):
        fail_over(successor)
    settle(nodes)
    with test.phase("failover, and a crash before its end is announced", CRASH_MARGIN):
        fail_over(primary)
        crash(nodes)
    with test.phase("crash of the primary", CRASH_MARGIN):
        crash([settled_primary(nodes)])


def run_resharding(test):
    *sources, target = nodes = [test.start_node(number, [*OPTIONS, "--cluster-replicas", "0"]) for number in range(3)]
    form(sources, 2)
    call(target.port, "CLUSTER", "MEET", "127.0.0.1", test.port)
    wait("the new node has joined", lambda: all(target.id in call(node.port, "CLUSTER", "NODES") for node in nodes))
    test.start_clients(proxy=test.port + PROXY_OFFSET, cluster=test.port)
    test.await_recovery()
    # One key of each source.
    slots = sorted(map(slot_of, ["key1", "key2"]))
    with test.phase("new shard", 0):
        for source, slot in zip(sources, slots, strict=True):
            call(source.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
        wait("the slots have moved", lambda: owners(target).count(target.id) == len(slots), every=0.1)
        # The end of an event is announced a second later.
        time.sleep(1.5)
    with test.phase("crash", CRASH_MARGIN):
        crash(nodes)


def run_slow_failover(test):
    nodes = test.start_trio("--cluster-failover-timeout 5000")
    laggard = test.start_sidecar(7)
    primary = settled_primary(nodes)
    successor, entry = (node for node in nodes if node is not primary)
    test.start_clients(timeout="0.5", proxy=entry.port + PROXY_OFFSET, data=primary.port)
    test.await_recovery()
    fail_over(successor)
    settle(nodes)
    helped = [f"{library}/{port}/incr" for library in test.programs for port in ("proxy", "data")]
    # Only timeouts count, because the data port refuses writes until its node is the primary again.
    with test.phase("failover", 0, helped, pattern="Timeout|timed out"):
        # A new primary holds writes until every proxy port has moved its clients, so a paused one delays the failover.
        laggard.process.send_signal(signal.SIGSTOP)
        fail_over(primary)
        time.sleep(3.5)
        laggard.process.send_signal(signal.SIGCONT)
    with test.phase("crash", CRASH_MARGIN):
        crash([entry])


SCENARIOS = {
    "sidecar": run_sidecar,
    "balancer": run_balancer,
    "failover": run_failover,
    "resharding": run_resharding,
    "slow-failover": run_slow_failover,
}


def run(name, binary, programs, port):
    root = tempfile.mkdtemp(prefix="nuthatch-maintenance-")
    print(f"{name} (a failure leaves its logs in {root})", flush=True)
    with ExitStack() as stack:
        SCENARIOS[name](Comparison(binary, programs, port, root, stack))
    shutil.rmtree(root)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--node", action="store_true", help="run node-redis and ioredis beside redis-py")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
    choice.add_argument("--share", type=int, metavar="N", help="only the scenario that this number chooses")
    arguments = parser.parse_args()
    install("redis-py")
    programs = list(PROGRAMS) if arguments.node else ["redis-py"]
    names = arguments.only if arguments.share is None else [list(SCENARIOS)[arguments.share % len(SCENARIOS)]]
    port = free_ports(PORTS)
    for name in names:
        run(name, arguments.binary, programs, port)


main()
