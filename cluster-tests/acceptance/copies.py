"""A cluster of primaries and replicas for the scripts beside this file: real processes, and a few questions to them."""
import atexit
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time


class ReplyError(Exception):
    """An error reply."""


class Connection:
    """One connection that speaks RESP2."""

    def __init__(self, port, timeout=10):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def call(self, *words):
        self.send(words)
        return self.read()

    def send(self, *commands):
        """Sends them in one piece, and reads no reply."""
        pieces = []
        for words in commands:
            pieces.append(b"*%d\r\n" % len(words))
            pieces += (b"$%d\r\n%s\r\n" % (len(word), word) for word in (str(word).encode() for word in words))
        self.socket.sendall(b"".join(pieces))

    def read(self):
        line = self.reader.readline()
        if not line:
            raise OSError("closed")
        kind, rest = line[:1], line[1:].strip()
        if kind == b"-":
            raise ReplyError(rest.decode())
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == b"-1" else self.reader.read(int(rest) + 2)[:-2].decode()
        if kind == b"*":
            return [self.read() for _ in range(int(rest))]
        return rest.decode()

    def close(self):
        self.reader.close()
        self.socket.close()


def call(port, *words, timeout=10):
    connection = Connection(port, timeout)
    try:
        return connection.call(*words)
    finally:
        connection.close()


def wait(what, condition, seconds=30, every=0.01):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (OSError, ReplyError):
            pass
        time.sleep(every)
    sys.exit(f"waited {seconds} s in vain: {what}")


def is_redis(binary):
    return os.path.basename(binary) == "redis-server"


class Node:
    """A server process in a directory of its own; of Redis, if the binary is `redis-server`."""

    def __init__(self, binary, root, port, options=(), failpoints=False):
        self.binary, self.port, self.options, self.failpoints = binary, port, options, failpoints
        self.dir = os.path.join(root, str(port))
        os.makedirs(self.dir)
        self.start()
        self.id = call(port, "CLUSTER", "MYID")

    def start(self):
        log = open(os.path.join(self.dir, "log"), "a")
        arguments = [self.binary, *([] if is_redis(self.binary) else ["server"]), "--port", str(self.port), "--bind", "127.0.0.1"]
        arguments += ["--cluster-enabled", "yes", "--dir", self.dir, *self.options]
        # A node with failpoints looks for their file at each step of a migration.
        environment = {**os.environ, "NUTHATCH_FAILPOINTS": os.path.join(self.dir, "failpoints")} if self.failpoints else None
        self.process = subprocess.Popen(arguments, stdout=log, stderr=log, env=environment)
        wait(f"{self.port} answers", self.answers)

    def answers(self):
        if self.process.poll() is not None:
            sys.exit(f"{self.port} ended at its start, and says why in {self.dir}/log")
        # Whoever is there from an earlier run does not answer for it.
        return f"process_id:{self.process.pid}\r" in call(self.port, "INFO", "server")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """SIGTERM; the seconds until the process has ended."""
        begin = time.monotonic()
        self.process.send_signal(signal.SIGTERM)
        if self.process.wait(timeout=30) != 0:
            sys.exit(f"{self.port} ended with {self.process.returncode}")
        return time.monotonic() - begin


def start(binary, base, primaries=3, replicas=1, options=(), failpoints=False):
    """A cluster on the ports from `base` on: the primaries first. Every copy is in sync."""
    root = tempfile.mkdtemp(prefix="nuthatch-copies-")
    nodes = []
    # Who ends the script, `timeout` for one, ends its nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    atexit.register(lambda: [node.process.kill() for node in nodes])
    for number in range(primaries * (1 + replicas)):
        nodes.append(Node(binary, root, base + number, options, failpoints))
    for number, node in enumerate(nodes[:primaries]):
        first, last = (16384 * part // primaries for part in (number, number + 1))
        call(node.port, "CLUSTER", "ADDSLOTSRANGE", first, last - 1)
    for node in nodes[1:]:
        call(node.port, "CLUSTER", "MEET", "127.0.0.1", nodes[0].port)
    for number, node in enumerate(nodes[primaries:]):
        # Redis takes its time to meet.
        primary = nodes[number % primaries]
        wait("a replica knows its primary", lambda: primary.id in call(node.port, "CLUSTER", "NODES"))
        call(node.port, "CLUSTER", "REPLICATE", primary.id)
    wait("every copy is in sync", lambda: in_sync(nodes))
    return nodes


def in_sync(nodes):
    """Whether all nodes say of each other that they are there, and clients are told of every replica."""
    for node in nodes:
        told = {member[2] for slots in call(node.port, "CLUSTER", "SLOTS") for member in slots[2:]}
        if told != {node.id for node in nodes} or "cluster_state:ok" not in call(node.port, "CLUSTER", "INFO"):
            return False
    return True


def primary_of(nodes, slot=0):
    """The node that the first one takes for the primary of the slot."""
    for first, last, primary, *_ in call(nodes[0].port, "CLUSTER", "SLOTS"):
        if first <= slot <= last:
            return next(node for node in nodes if node.id == primary[2])
    return None
