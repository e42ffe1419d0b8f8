"""Runs a compose file's command lines as local processes, which must form a cluster and serve its clients.

usage: compose_file.py BINARY FILE

Each service gets a directory and a loopback address, and the ports move out of the way of a local Redis.
"""

import atexit
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml

from deployed import check_clients
from harness import TIMEOUT, free_port, wait

binary, file = (Path(argument).resolve() for argument in sys.argv[1:])
services = yaml.safe_load(file.read_text())["services"]
single = "single" in file.name
addresses = {name: f"127.0.45.{n + 1}" for n, name in enumerate(services)}
PORTS = {port: str(free_port()) for port in ("26379", "6379", "6380", "8080")}
environment = os.environ | dict.fromkeys(services["node-1"]["environment"], "test-password")
scratch = tempfile.TemporaryDirectory(prefix="nuthatch-compose-")


def local(name, line):
    for old, new in (PORTS | addresses | dict.fromkeys(["0.0.0.0", "localhost"], addresses[name])).items():
        line = line.replace(old, new)
    return line


def start(name):
    directory = Path(scratch.name, name)
    directory.mkdir()
    own = f" --port 6379 --bind {name} --cluster-announce-ip {name} --io-threads 1 --loglevel warning"
    arguments = local(name, services[name]["command"] + own).split()
    process = subprocess.Popen([binary, *arguments], cwd=directory, env=environment)
    atexit.register(lambda: (process.kill(), process.wait()))
    return process


def healthy(name):
    _, check = services[name]["healthcheck"]["test"]
    result = subprocess.run(["sh", "-c", local(name, check)], env=environment, capture_output=True, check=False)
    return result.returncode == 0


def status_of(name):
    command = [binary, "status", local(name, "localhost:6379"), "--json"]
    return subprocess.run(command, env=environment, capture_output=True, check=False)


def formed(name):
    assert all(process.poll() is None for process in processes), "a node has exited"
    status = status_of(name)
    if status.returncode != 0:
        raise OSError((status.stderr or status.stdout).decode())
    sizes = [len(shard["nodes"]) for shard in json.loads(status.stdout)["shards"] if shard["slots"]]
    return sizes == ([3] if single else [2, 2, 2])


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
first, *others = services
processes = [start(first)]
wait("the first node answers", lambda: status_of(first).returncode != 1, every=0.2)
assert not healthy(first), "a node without its cluster is healthy"
processes += map(start, others)
wait("the cluster forms", lambda: all(map(formed, services)), seconds=2 * TIMEOUT, every=1)
wait("all health checks pass", lambda: all(map(healthy, services)), every=0.2)
check_clients(addresses.values(), PORTS["6380"], PORTS["26379"] if single else None, environment)
processes[0].kill()
wait("the cluster is degraded", lambda: status_of(others[0]).returncode == 2, every=0.2)
wait("only the killed node is unhealthy", lambda: list(filter(healthy, services)) == others, every=0.2)
print(f"{file.name} formed a cluster of {len(services)} nodes")
