"""The servers under comparison, and connections that keep replies apart from pushed messages."""

import os
import re
import select
import time
from collections.abc import Callable, Sequence
from contextlib import closing

import harness
from harness import Connection, Frame, Node, Server

from .grammar import Call
from .programs import Event
from .replies import flatten
from .values import SETTINGS

CLOSED: Frame = ("-", b"(closed)")
SILENT: Frame = ("-", b"(no reply)")
MARKER: Frame = ("$", b"barrier")


class Client(Connection):
    def __init__(self, port: int, timeout: float, number: int) -> None:
        super().__init__(port, timeout)
        self.port = port
        self.address = f"127.0.0.1:{self.socket.getsockname()[1]} laddr=127.0.0.1:{port}"
        hello = ["HELLO", 2 + number % 2, "SETNAME", f"client{number}"]
        self.id: int = self.pipeline([hello, ["CLIENT", "ID"], ["PING"]])[1]
        self.messages: list[Frame] = []
        self.invalidated: set[bytes] = set()
        self.ever_invalidated: set[bytes] = set()
        # How many messages had arrived before each reply of the last pipeline.
        self.interleaving: list[Frame] = []

    def has_input(self) -> bool:
        return bool(select.select([self.socket], [], [], 0)[0])

    def receive(self) -> Frame | None:
        """Reads one frame, and returns it unless it is a pushed message."""
        try:
            frame = flatten(self.frame())
        except ConnectionError:
            return CLOSED
        except OSError:
            return SILENT
        match frame[1]:
            case [(_, b"invalidate"), (_, keys)] | [(_, b"message"), _, (_, None | [*_] as keys) | ("_", keys)]:
                self.invalidated |= {key for _, key in keys} if keys else {b"(all)"}
            case [(_, b"tracking-redir-broken"), _]:
                self.invalidated.add(b"(broken)")
            case [(_, b"message" | b"pmessage" | b"smessage"), *_]:
                self.messages.append(frame)
            case _:
                return frame
        return None

    def reply(self) -> Frame:
        while not (frame := self.receive()):
            pass
        return frame

    def replies(self, calls: Sequence[Call]) -> list[Frame]:
        if calls[0].name.endswith("SUBSCRIBE") and not calls[0].script:
            self.ping()
            confirmations = self.barrier()
            return confirmations if len(confirmations) == 1 else [("*", confirmations)]
        frames = []
        self.interleaving = []
        for _ in calls:
            frames.append(self.reply())
            self.interleaving.append((":", len(self.messages)))
        return frames

    def ping(self) -> None:
        self.send(["PING", MARKER[1]])

    def barrier(self) -> list[Frame]:
        """Returns the replies that come before that of `ping`."""
        frames: list[Frame] = []
        while (frame := self.reply()) not in (MARKER, ("*", [("$", b"pong"), MARKER])):
            if frame in (CLOSED, SILENT):
                raise ConnectionError(f"PING got {[*frames, frame]}")
            frames.append(frame)
        return frames

    def listen(self, is_complete: Callable[[], bool]) -> None:
        while not is_complete() and not self.receive():
            pass


def control(port: int) -> Connection:
    """A connection to a member's own port, which a failover leaves open."""
    connection = Connection(port, 60)
    connection.call("CLIENT", "CAPA", "cluster")
    return connection


class Service:
    """A standalone server, or the proxy ports of a cluster."""

    def __init__(self, ports: list[int], nodes: Sequence[Node] = (), replicas: int = 0) -> None:
        self.ports = ports
        self.nodes = list(nodes)
        self.replicas = replicas
        self.timeout: float = harness.TIMEOUT
        self.target: Node | None = None
        self.stopped: Node | None = None
        # To the own port of each running server.
        self.controls = {node.port: control(node.port) for node in nodes} or {ports[0]: Connection(ports[0], 60)}

    def until(self, what: str, condition: Callable[[], bool]) -> None:
        end = time.monotonic() + self.timeout
        while not condition():
            if time.monotonic() > end:
                raise TimeoutError(what)
            time.sleep(0.001)

    def ask(self, *words: object) -> str:
        return "".join(connection.call(*words) for connection in list(self.controls.values()))

    def members(self) -> list[Node]:
        """The running members, primary first."""
        running = [node for node in self.nodes if node is not self.stopped]
        return sorted(running, key=lambda node: harness.call(node.port, "ROLE")[0] != "master")

    def reset(self) -> None:
        if self.nodes:
            self.perform(Event("start", 0, 0))
            self.ports = [node.port + harness.PROXY_OFFSET for node in self.members()]
        harness.wait(
            "the last program's clients are gone", lambda: not re.search(r" name=\S", self.ask("CLIENT", "LIST"))
        )
        commands = ["FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH", "ACL DELUSER spare", "ACL SETUSER spare"]
        commands += ["ACL SETUSER limited on >secret ~*0 %R~k* &* +@all -@hash"]
        connection = Connection(self.ports[0], 60)
        connection.pipeline([line.split() for line in commands])
        connection.pipeline([["CONFIG", "SET", name, values[0]] for name, values in SETTINGS.items()])
        connection.close()
        harness.wait("the members agree", self.agrees)

    def agrees(self) -> bool:
        """Whether all members have the same users and functions."""
        questions = [["ACL", "LIST"], ["FUNCTION", "LIST", "WITHCODE"]]
        return len({str(connection.pipeline(questions)) for connection in list(self.controls.values())}) == 1

    def connect(self, number: int) -> Client:
        # Workers, waiters and listeners each spread over all ports.
        return Client(self.ports[number % len(self.ports)], self.timeout, number)

    def disconnect(self, client: Client) -> None:
        client.close()
        self.until("a closed connection is gone", lambda: f" addr={client.address} " not in self.ask("CLIENT", "LIST"))

    def flags(self) -> dict[int, str]:
        found = re.findall(r"(?m)^id=(\d+) .* flags=(\w+)", self.ask("CLIENT", "LIST"))
        return {int(number): flags for number, flags in found}

    def blocks(self, client: Client) -> bool:
        self.until("a command returns or blocks", lambda: client.has_input() or "b" in self.flags()[client.id])
        return not client.has_input()

    def count_blocked(self) -> int:
        return sum(map(int, re.findall(r"\nblocked_clients:(\d+)", self.ask("INFO", "clients"))))

    def dump(self, key: str) -> bytes:
        connection = Connection(self.ports[0], self.timeout)
        connection.send(["DUMP", key])
        payload = connection.frame()[1]
        connection.close()
        return payload or b"no payload"

    def withdraw(self, event: Event) -> int | None:
        """Selects the event's member. If it is to stop, returns its port, which then gets no new clients."""
        members = self.members()
        self.target = members[min(event.member, len(members) - 1)]
        if event.action != "stop":
            return None
        self.ports.remove(self.target.port + harness.PROXY_OFFSET)
        return self.target.port + harness.PROXY_OFFSET

    def begin(self, event: Event) -> None:
        """The part of an event that must not run beside the steps."""
        if event.action == "stop" and self.target:
            self.controls.pop(self.target.port).close()

    def perform(self, event: Event) -> None:
        target = self.target
        if event.action == "start" and self.stopped:
            self.stopped.start()
            harness.settle(self.nodes)
            self.controls[self.stopped.port] = control(self.stopped.port)
            self.ports.append(self.stopped.port + harness.PROXY_OFFSET)
            self.stopped = None
        elif event.action == "stop" and target:
            self.stopped = target
            target.stop()
        elif event.action == "failover" and target:
            with closing(control(target.port)) as connection:
                connection.call("CLUSTER", "FAILOVER")
            harness.wait("the failover ends", lambda: self.members()[0] is target)
            if not self.stopped:
                harness.settle(self.nodes)


def start(binary: str, target: str, root: str) -> tuple[Service, Service]:
    """Starts the peer and Nuthatch."""
    base = harness.free_ports(harness.PROXY_OFFSET + 3)
    if target == "7.0":
        program = os.environ.get("NUTHATCH_REDIS7", "redis-server")
    else:
        program = os.environ["NUTHATCH_REDIS8" if target == "8.8" else "NUTHATCH_VALKEY"]
    # SORT ALPHA follows the peer's locale.
    os.environ["LC_ALL"] = "C"
    # A high hz ends short timeouts on time.
    options = ["--save", "", "--hz", "200", "--repl-diskless-sync-delay", "0"]
    peer = Server(program, root, base + 3, options)
    threads = ["--io-threads", "2"]
    if target != "proxy":
        Server(binary, root, base, [*threads, "--compatibility-version", "7.0" if target == "7.0" else "7.4"])
        return Service([peer.port]), Service([base])
    Server(program, root, base + 4, [*options, "--replicaof", "127.0.0.1", str(peer.port)])
    harness.wait("the peer has a replica for WAIT", lambda: "state=online" in harness.call(peer.port, "INFO"))
    # A pause of a busy machine must not cause an unplanned failover.
    timeouts = ["--cluster-failover-timeout", "5000", "--proxy-timeout", "30000"]
    nodes = harness.start_single(binary, root, base, [*threads, *timeouts, "--cluster-durability", "insync"])
    return Service([peer.port], replicas=1), Service([base + harness.PROXY_OFFSET], nodes)
