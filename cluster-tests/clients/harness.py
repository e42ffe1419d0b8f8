"""Starts servers and talks RESP to them, for the Python scripts.

The Rust harness forms the clusters. Cargo builds its `form-cluster`, unless NUTHATCH_FORM_CLUSTER names that program.

Run as a program, this prints the first of 99 free ports, and reserves them until its standard input closes.
"""

import atexit
import binascii
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import cache, cached_property
from itertools import islice
from pathlib import Path
from typing import Any, Literal

# How many seconds a condition or a reply may take on the slowest machine. It only ends a script that has failed.
TIMEOUT = 120
# The longest lease, with which a busy machine causes no failover. It also delays a restart after a crash.
LONG_LEASE = ("--cluster-failover-timeout", "30000")
SLOTS = 16384
HTTP_OFFSET = 3
SENTINEL_OFFSET = 10
PROXY_OFFSET = 20
# The blocks of `DEV_CLUSTERS` in harness/src/ports.rs, which explains their locks.
BLOCK_LEN = 100
BLOCKS = range(10_300, 11_000, BLOCK_LEN)
# A port comes with its cluster port, and with the ports that `nuthatch dev` derives from it.
DERIVED_OFFSETS = (0, 10_000, 1000, -1000, -2000, -3000)
Command = Sequence[object]
# A reply as it came: its type character, and bytes, None or a list of frames (of pairs of frames, for a map).
Frame = tuple[str, Any]


class ReplyError(Exception):
    """An error reply."""


class Status(str):
    """A simple string, as opposed to a bulk string."""


def encode(command: Command) -> bytes:
    words = (word if isinstance(word, bytes) else str(word).encode() for word in command)
    return b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def decode(frame: Frame) -> Any:
    """The Python value of a reply. Raises ReplyError for an error."""
    kind, body = frame
    if body is None or kind == "_":
        return None
    match kind:
        case "$":
            return body.decode()
        case "+":
            return Status(body.decode())
        case ":":
            return int(body)
        case "-":
            raise ReplyError(body.decode())
        case "*" | "~" | ">":
            return [decode(item) for item in body]
        case "%":
            return {decode(key): decode(value) for key, value in body}
        case "=":
            return body[len("txt:") :].decode()
        case ",":
            return float(body)
        case "#":
            return body == b"t"
    raise ValueError(f"unknown reply type {kind!r}")


class Connection:
    """A loopback connection that never retries or follows a redirection. With `protocol`, it sends HELLO first."""

    def __init__(self, port: int, timeout: float | None = TIMEOUT, protocol: int | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.hello = self.call("HELLO", protocol) if protocol else None

    def call(self, *words: object) -> Any:
        self.send(words)
        return self.read()

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        self.send(*commands)
        return [self.read() for _ in commands]

    def send(self, *commands: Command) -> None:
        self.socket.sendall(b"".join(map(encode, commands)))

    def read(self) -> Any:
        return decode(self.frame())

    def frame(self) -> Frame:
        line = self.reader.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        kind, rest = chr(line[0]), line[1:-2]
        if kind in "$=!":
            return kind, None if rest == b"-1" else self.reader.read(int(rest) + 2)[:-2]
        if kind in "*~>":
            return kind, None if rest == b"-1" else [self.frame() for _ in range(int(rest))]
        if kind == "%":
            return kind, [[self.frame(), self.frame()] for _ in range(int(rest))]
        return kind, rest

    def close(self) -> None:
        self.reader.close()
        self.socket.close()


def call(port: int, *words: object) -> Any:
    """Runs one command on a new connection."""
    connection = Connection(port)
    try:
        return connection.call(*words)
    finally:
        connection.close()


def info(port: int) -> dict[str, str]:
    return dict(line.split(":", 1) for line in call(port, "INFO", "all").splitlines() if ":" in line)


def wait(what: str, condition: Callable[[], object], seconds: float = TIMEOUT, every: float = 0.01) -> None:
    """Waits until the condition holds, or exits. Connection errors and error replies count as false."""
    end, last_error = time.monotonic() + seconds, ""
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (OSError, ReplyError) as error:
            last_error = f" (last error: {error})"
        time.sleep(every)
    sys.exit(f"timed out after {seconds} s: {what}{last_error}")


def resident(pid: int) -> int:
    """The resident memory of a process, in bytes."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@cache
def reserved_ports() -> Iterator[int]:
    """Locks a block until the script ends, and returns its ports."""
    for block in BLOCKS:
        ports = range(block + 1, block + BLOCK_LEN)
        with suppress(OSError), ExitStack() as lock:
            lock.enter_context(socket.create_server(("127.0.0.1", block)))
            # Another program, or a server that an earlier run left, may have a port.
            for port in ports:
                for offset in DERIVED_OFFSETS:
                    socket.create_server(("127.0.0.1", port + offset)).close()
            atexit.register(lock.pop_all().close)
            return iter(ports)
    sys.exit(f"every block of ports from {BLOCKS.start} to {BLOCKS.stop} is in use")


def free_ports(count: int) -> int:
    """The first of `count` consecutive ports that no other script or test gets."""
    ports = list(islice(reserved_ports(), count))
    assert len(ports) == count, "the script has used up its block of ports"
    return ports[0]


def free_port() -> int:
    return free_ports(1)


def is_redis(binary: str) -> bool:
    return os.path.basename(binary) in ("redis-server", "valkey-server")


class Server:
    """Nuthatch, Redis or Valkey, running in `root`/`port` until the script ends."""

    mode: Sequence[str] = ()

    def __init__(self, binary: str, root: str, port: int, options: Sequence[str] = ()) -> None:
        self.binary, self.port, self.options = binary, port, options
        self.dir = os.path.join(root, str(port))
        os.makedirs(self.dir)
        # By default SIGTERM skips the exit handlers.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
        self.start()

    def start(self) -> None:
        program = [self.binary] if is_redis(self.binary) else [self.binary, "server"]
        place = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", self.dir]
        with open(os.path.join(self.dir, "log"), "a") as log:
            self.process = subprocess.Popen([*program, *place, *self.mode, *self.options], stdout=log, stderr=log)
        atexit.register(self.process.kill)
        wait(f"{self.port} answers", self.answers)

    def answers(self) -> bool:
        if self.process.poll() is not None:
            sys.exit(f"the server on port {self.port} exited at startup:\n{self.log()}")
        # Another program may have taken the port.
        return info(self.port)["process_id"] == str(self.process.pid)

    def log(self) -> str:
        return Path(self.dir, "log").read_text()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        """Sends SIGTERM and expects a clean exit."""
        self.process.terminate()
        if self.process.wait(timeout=TIMEOUT) != 0:
            sys.exit(f"{self.port} ended with {self.process.returncode}")


class Node(Server):
    """A server in cluster mode."""

    mode = ("--cluster-enabled", "yes")

    @cached_property
    def id(self) -> str:
        return str(call(self.port, "CLUSTER", "MYID"))


def start(binary: str, base: int, primaries: int = 3, replicas: int = 1, options: Sequence[str] = ()) -> list[Node]:
    """Starts a cluster on consecutive ports, primaries first, and waits until it is healthy."""
    root = tempfile.mkdtemp(prefix="nuthatch-cluster-")
    nodes = [Node(binary, root, base + number, options) for number in range(primaries * (1 + replicas))]
    form(nodes, primaries)
    return nodes


def start_single(binary: str, root: str, base: int, options: Sequence[str] = (), http: bool = False) -> list[Node]:
    """Starts three nodes in the single layout, with Sentinel, proxy and optionally HTTP ports at their offsets."""
    nodes = []
    for port in range(base, base + 3):
        own = f"--cluster-layout single --sentinel-port {port + SENTINEL_OFFSET} --proxy-port {port + PROXY_OFFSET}"
        if http:
            own += f" --http-port {port + HTTP_OFFSET}"
        join = ["--join", f"127.0.0.1:{base}"] if port != base else []
        nodes.append(Node(binary, root, port, [*own.split(), *join, *options]))
    form(nodes, "single")
    return nodes


def form(nodes: Sequence[Node], shape: int | Literal["single", "formed"]) -> None:
    """Waits until the cluster is healthy. A number first makes so many nodes primaries, and the others replicas."""
    manifest = Path(__file__).resolve().parents[1] / "harness/Cargo.toml"
    built = os.environ.get("NUTHATCH_FORM_CLUSTER")
    program = [built] if built else ["cargo", "run", "-q", "--locked", f"--manifest-path={manifest}", "--"]
    subprocess.run([*program, str(shape), *(f"127.0.0.1:{node.port}" for node in nodes)], check=True)


def settle(nodes: Sequence[Node]) -> None:
    """Waits until all nodes agree, every replica is in sync and a voter may be lost."""
    form(nodes, "formed")


def slot_of(key: str) -> int:
    """The slot of a key that has no hash tag."""
    return binascii.crc_hqx(key.encode(), 0) % SLOTS


def owners(node: Node) -> list[str | None]:
    """The id of each slot's primary, according to this node."""
    ids: list[str | None] = [None] * SLOTS
    for first, last, primary, *_ in call(node.port, "CLUSTER", "SLOTS"):
        assert not any(ids[first : last + 1]), f"{node.port} names two owners within slots {first}-{last}"
        ids[first : last + 1] = [primary[2]] * (last + 1 - first)
    return ids


def primary_of(nodes: Sequence[Node], slot: int) -> Node | None:
    """The slot's primary, according to the first node."""
    owner = owners(nodes[0])[slot]
    return next((node for node in nodes if node.id == owner), None)


if __name__ == "__main__":
    print(free_ports(BLOCK_LEN - 1), flush=True)
    sys.stdin.read()
