"""Checks that maintenance notifications hide restarts and failovers from redis-py, which retries nothing.

First it counts behind HAProxy while the members restart in turn. With --slow-failover, it then counts with a
timeout of 0.2 s through a planned failover that takes longer.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing

from applications import (
    ENTRY_OFFSET,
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
from harness import PROXY_OFFSET, Connection, Node, call, free_ports, start_single, wait

PATHS = {"PYTHONPATH": f"{TOOLS}/python"}
REDIS_PY = [sys.executable, SOURCES / "counter_app.py"]


def start_counters(stack, command, *arguments):
    process = subprocess.Popen([*command, *map(str, arguments)], env=os.environ | PATHS, process_group=0)
    stack.callback(Application.stop, process)
    return process


def await_progress(cluster, processes):
    """Waits until every counter of these processes has risen, and returns their sum."""
    port = cluster[0].port + PROXY_OFFSET

    def read():
        assert all(process.poll() is None for process in processes), "a client has failed"
        keys = [call(port, "KEYS", f"*:{process.pid}") for process in processes]
        return {key: int(call(port, "GET", key)) for own in keys for key in own} if all(keys) else {}

    wait("the clients count", read)
    before = read()
    wait("every counter rises", lambda: all(count > before.get(key, 0) for key, count in read().items()), every=0.1)
    return sum(read().values())


def run_restarts(cluster, root, count):
    with ExitStack() as stack:
        port = start_haproxy(cluster, root, stack)
        processes = [start_counters(stack, REDIS_PY, port)]
        wait("the clients count", lambda: len(call(port, "KEYS", "*")) == 6)
        for _ in range(count):
            restart_in_turn(cluster)
            assert all(process.poll() is None for process in processes), "a client has failed"
        print(f"{count} rolling restarts: {await_progress(cluster, processes)} increments, no error", flush=True)


def run_slow_failover(cluster, root):
    # A new primary holds writes until every proxy port has moved its clients, so a paused one delays the failover.
    port = cluster[0].port + ENTRY_OFFSET
    options = f"--proxy-only yes --join 127.0.0.1:{cluster[0].port} --proxy-port {port + 1}"
    laggard = Node(cluster[0].binary, root, port, options.split())
    wait("the proxy-only node serves", lambda: call(port + 1, "DBSIZE") >= 0)
    primary = settled_primary(cluster)
    successor, entry = (node for node in cluster if node is not primary)
    with ExitStack() as stack:
        process = start_counters(stack, REDIS_PY, entry.port + PROXY_OFFSET, 0.2)
        wait("the client counts", lambda: len(call(primary.port, "KEYS", f"*:{process.pid}")) == 6)
        laggard.process.send_signal(signal.SIGSTOP)
        operator = stack.enter_context(closing(Connection(successor.port)))
        operator.pipeline([["CLIENT", "CAPA", "cluster"], ["CLUSTER", "FAILOVER"]])
        wait("writes are held", lambda: "paused_reason:failover" in call(successor.port, "INFO", "clients"))
        time.sleep(1)
        assert "paused_reason:failover" in call(successor.port, "INFO", "clients"), "the failover was too short"
        laggard.process.send_signal(signal.SIGCONT)
        print(f"a failover of over 1 s: {await_progress(cluster, [process])} increments, no timeout", flush=True)
    laggard.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--restarts", type=int, default=1, metavar="N", help="how many rolling restarts")
    parser.add_argument("--slow-failover", action="store_true", help="also that; it needs a quiet machine")
    arguments = parser.parse_args()
    install("rq")
    root = tempfile.mkdtemp(prefix="nuthatch-maintenance-")
    print(f"A failure leaves its logs in {root}", flush=True)
    port = free_ports(PORTS)
    # With the longer timeout, a busy machine causes no unplanned failover.
    options = "--appendonly yes --proxy-drain-delay 1000 --cluster-failover-timeout 5000"
    options += f" --proxy-balancer 127.0.0.1:{port + HAPROXY_OFFSET}"
    cluster = start_single(arguments.binary, root, port, options.split(), http=True)
    run_restarts(cluster, root, arguments.restarts)
    if arguments.slow_failover:
        run_slow_failover(cluster, root)
    for node in cluster:
        node.kill()
    shutil.rmtree(root)


main()
