"""Runs `nuthatch dev` for the tests of the HTTP port."""

import contextlib
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from harness import TIMEOUT, Node, form, free_port, wait

NODES = 6
HTTP_OFFSET = 1000


def get(url):
    """Ignores any proxy that the environment names."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT) as response:
        return response.read().decode()


@contextlib.contextmanager
def running(command, log):
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


@contextlib.contextmanager
def cluster(binary, port, *options, tls=False):
    """Yields a scratch directory and the console's address, as `dev` prints it."""
    with tempfile.TemporaryDirectory(prefix="nuthatch-observability-") as name:
        work = Path(name)
        log = work / "dev.log"
        command = [binary, "dev", "--port", str(port), "--dir", work / "dev", *["--tls"] * tls]
        with running([*command, "--", "--io-threads", "1", "--cluster-auto-rebalance", "no", *options], log) as dev:
            wait("the cluster is ready", lambda: dev.poll() is not None or "Ctrl-C" in log.read_text())
            console = re.search(r"Console: (\S+)", log.read_text()) or sys.exit(log.read_text())
            yield work, console[1]


@contextlib.contextmanager
def standby(binary: str) -> Iterator[str]:
    """Pairs two clusters of one node each, and yields the address of the standby's console."""
    with contextlib.ExitStack() as stack:
        addresses = []
        for _ in range(2):
            work = stack.enter_context(tempfile.TemporaryDirectory(prefix="nuthatch-standby-"))
            http = free_port()
            options = f"--http-port {http} --io-threads 1"
            node = Node(binary, work, free_port(), options.split())
            stack.callback(node.kill)
            form([node], 1)
            addresses.append(f"127.0.0.1:{node.port}")
        subprocess.run([binary, "standby", "follow", *reversed(addresses)], check=True)
        yield f"http://127.0.0.1:{http}/"
