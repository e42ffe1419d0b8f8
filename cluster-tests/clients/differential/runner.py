"""Runs a program on both servers, step by step.

The peer goes first and shows what to wait for: replies, messages, blocked clients and closed connections. So a slow
machine changes no verdict, and only a failing program meets the timeout.
"""

import re
import socket
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import chain

from harness import Frame, ReplyError

from .accepted import Accepted, Diverged
from .grammar import Call, command
from .programs import Event, Program, Step
from .replies import defined, show
from .servers import CLOSED, SILENT, Client, Service
from .values import CLIENTS, DATABASES, LISTENERS, SETTINGS

READS = {
    "string": ["GET"],
    "list": ["LRANGE", "0", "-1"],
    "set": ["SMEMBERS"],
    "hash": ["HGETALL"],
    "zset": ["ZRANGE", "0", "-1", "WITHSCORES"],
    "stream": ["XINFO STREAM", "FULL", "COUNT", "0"],
}
PROGRAM_TAGS = {
    "authenticated": "^(HELLO .*)?AUTH LIMITED",
    "field-expiry": "^HP?EXPIRE|^H.ETEX",
    "watched": "^WATCH",
    "tracked": "^CLIENT TRACKING ON",
    "redirects": "^CLIENT TRACKING .*REDIRECT",
    "notifications": "^PSUBSCRIBE|^SUBSCRIBE .*KEYEVENT",
}
STATES = {"CLIENT TRACKING": "tracking", "SUBSCRIBE": "subscribed"}
STATES |= {"PSUBSCRIBE": "subscribed", "SSUBSCRIBE": "subscribed"}


class Mismatch(Exception):
    """Its arguments are the subject, the peer's result and ours."""


class Run:
    def __init__(self, peer: Service, ours: Service, accepted: Accepted) -> None:
        self.peer = peer
        self.ours = ours
        self.accepted = accepted
        self.clients: dict[int, tuple[Client, Client]] = {}
        self.blocked: dict[int, Step] = {}
        # The circumstances that differences can name: those of the run, and of each client.
        self.tags: set[str] = set()
        self.states: dict[int, set[str]] = {}
        self.event: Future[None] | None = None
        self.position = 0
        self.has_diverged = False
        self.ran: Counter[str] = Counter()
        self.succeeded: Counter[str] = Counter()

    def check(self, program: Program) -> Mismatch | None:
        self.peer.reset()
        self.ours.reset()
        lines = [call.text() for step in program if isinstance(step, Step) for call in step.calls]
        text = "\n".join(lines)
        self.tags = {tag for tag, pattern in PROGRAM_TAGS.items() if re.search(pattern, text, re.MULTILINE)}
        try:
            with ThreadPoolExecutor(1) as operator:
                self.execute(program, operator)
        except Diverged:
            self.has_diverged = True
        except Mismatch as mismatch:
            return mismatch
        except (OSError, ReplyError) as error:
            return Mismatch("progress", "", repr(error))
        finally:
            for client in chain(*self.clients.values()):
                client.close()
        return None

    def execute(self, program: Program, operator: ThreadPoolExecutor) -> None:
        for number in CLIENTS:
            self.connect(number)
        overlap_end = 0
        for position, step in enumerate(program):
            self.position = position
            if isinstance(step, Event):
                self.await_event()
                self.prepare(step)
                self.ours.begin(step)
                self.event = operator.submit(self.ours.perform, step)
                overlap_end = position + step.overlap
            else:
                self.take(step)
            if position >= overlap_end:
                self.await_event()
        self.await_event()
        self.compare_data()

    def connect(self, number: int) -> None:
        """Replaces a client's connections, once the servers have dropped the old ones."""
        self.blocked.pop(number, None)
        for service, client in zip((self.peer, self.ours), self.clients.get(number, ()), strict=False):
            service.disconnect(client)
        self.clients[number] = self.peer.connect(number), self.ours.connect(number)
        self.states[number] = set()

    def prepare(self, event: Event) -> None:
        """Reconnects the clients of a member that stops, and those that would meet an accepted difference."""
        port = self.ours.withdraw(event)
        self.tags |= {"moved", "overlap"} if event.overlap else {"moved"}
        for number in CLIENTS:
            if self.clients[number][1].port == port or self.accepted.avoids("(EVENT)", self.tags | self.states[number]):
                self.connect(number)

    def await_event(self) -> None:
        if self.event:
            self.event.result()
            self.event = None
            self.tags.discard("overlap")
            self.await_blocked()

    def await_blocked(self) -> None:
        def is_settled() -> bool:
            for number, step in self.blocked.items():
                if (client := self.clients[number][1]).has_input():
                    self.compare(step.calls[0], self.tags, ("-", b"(blocks)"), client.reply())
            return self.ours.count_blocked() == len(self.blocked)

        self.ours.until("the same clients are blocked", is_settled)

    def resolve(self, word: str, side: int) -> bytes:
        match word[1:-1].split() if word.startswith("<") else None:
            case ["id", number]:
                return b"%d" % self.clients[int(number)][side].id
            case ["replicas"]:
                return b"%d" % self.peer.replicas
            case ["bytes", length]:
                return b"0123456789" * (int(length) // 10)
            case ["dump", key, source]:
                return (self.peer, self.ours)[int(source)].dump(key)
        return word.encode("latin-1")

    def circumstances(self, step: Step, call: Call, is_queued: bool) -> set[str]:
        facts = {"script": call.script, "transaction": is_queued, "pipeline": len(step.calls) > 1, step.ending: True}
        for word in call.arguments if "RESTORE" in call.name else ():
            if word.startswith("<dump"):
                facts[f"payload-{self.resolve(word, 0)[-10]}"] = True
        return self.tags | self.states[step.client] | {tag for tag, holds in facts.items() if holds}

    def take(self, step: Step) -> None:
        number = step.client
        calls = []
        is_queued = False
        for call in step.calls:
            if not self.accepted.avoids(call.text(), self.circumstances(step, call, is_queued)):
                calls.append(call)
            if call.name in ("MULTI", "EXEC", "DISCARD") and not call.script:
                is_queued = call.name == "MULTI"
        if not calls:
            return
        step = Step(number, calls, step.ending, step.may_block)
        if step.ending or number in self.blocked:
            self.connect(number)
        requests = [[[self.resolve(word, side) for word in call.words()] for call in calls] for side in (0, 1)]
        theirs, ours = self.clients[number]
        theirs.send(*requests[0])
        if step.may_block and self.peer.blocks(theirs):
            # No member can tell whether a client is blocked while the primary changes.
            self.await_event()
            self.await_blocked()
            ours.send(*requests[1])
            self.blocked[number] = step
            self.await_blocked()
        else:
            ours.send(*requests[1])
            if step.ending == "half-close":
                ours.socket.shutdown(socket.SHUT_WR)
            if step.ending == "leave":
                ours.close()
                theirs.replies(calls)
            else:
                self.compare_replies(step)
        if step.ending:
            self.connect(number)
        self.compare_effects(step)

    def compare(self, call: Call, tags: set[str], theirs: Frame, ours: Frame) -> None:
        if SILENT in (theirs, ours):
            raise Mismatch(call.name, show(theirs), show(ours))
        if theirs != ours:
            theirs, ours = defined(call, theirs), defined(call, ours)
            if theirs != ours and not self.accepted.explains(call.text(), tags, theirs, ours):
                raise Mismatch(call.name, show(theirs), show(ours))

    def check_refused_waits(self) -> None:
        """A wait that the peer ends for a key's type affects the replies of others, so it is looked at first."""
        if self.blocked:
            # The round trip lets the peer finish writing to all clients.
            self.peer.flags()
        for number, step in self.blocked.items():
            theirs = self.clients[number][0]
            if theirs.has_input() and theirs.socket.recv(10, socket.MSG_PEEK) == b"-WRONGTYPE":
                self.accepted.explains(step.calls[0].text(), {"woken"}, ("-", b"WRONGTYPE"), ("-", b"(blocks)"))

    def compare_replies(self, step: Step) -> None:
        queue: list[Call] = []
        replies = [client.replies(step.calls) for client in self.clients[step.client]]
        self.check_refused_waits()
        for call, theirs, ours in zip(step.calls, *replies, strict=True):
            if theirs == ours == ("+", b"QUEUED"):
                queue.append(call)
                continue
            results = [(call, theirs, ours)]
            if call.name == "EXEC" and all(
                kind == "*" and len(body or ()) == len(queue) > 0 for kind, body in (theirs, ours)
            ):
                results = list(zip(queue, theirs[1], ours[1], strict=True))
            for inner, expected, actual in results:
                self.ran[inner.name] += 1
                self.compare(inner, self.circumstances(step, inner, bool(queue)), expected, actual)
                if expected[0] != "-":
                    self.succeeded[inner.name] += 1
                    self.states[step.client].add(STATES.get(inner.name, ""))
            if call.name in ("EXEC", "DISCARD"):
                queue = []

    def compare_effects(self, step: Step) -> None:
        """Compares what the step did to other connections."""
        if self.blocked or step.calls[0].name in ("QUIT", "CLIENT KILL"):
            flags = self.peer.flags()
            for number, (theirs, ours) in self.clients.items():
                if theirs.id not in flags:
                    self.compare(Call("(CLOSE)"), self.tags, CLOSED, ours.reply())
                    self.connect(number)
                elif number in self.blocked and "b" not in flags[theirs.id]:
                    self.states[number].add("woken")
                    self.compare_replies(self.blocked.pop(number))
                    self.states[number].remove("woken")
        may_redirect = "redirects" in self.tags and any("tracking" in state for state in self.states.values())
        pairs = [self.clients[n] for n in LISTENERS if may_redirect or self.states[n] & {"subscribed", "tracking"}]
        for client in chain(*pairs):
            client.ping()
        for pair in pairs:
            self.compare_pushes(step, *pair)

    def compare_pushes(self, step: Step, theirs: Client, ours: Client) -> None:
        self.compare(Call("(SURPLUS)"), self.tags, ("*", theirs.barrier()), ("*", ours.barrier()))
        texts = [word for call in step.calls for word in (";", *call.text().split(" "))]
        tags = self.circumstances(step, step.calls[0], False)
        if not self.accepted.avoids(" ".join(["(MESSAGES)", *texts]), tags):
            ours.listen(lambda: len(ours.messages) >= len(theirs.messages))
            self.compare(Call("(MESSAGES)", texts), tags, ("*", theirs.messages), ("*", ours.messages))
            if theirs is self.clients[step.client][0]:
                self.compare(Call("(INTERLEAVING)", texts), tags, ("*", theirs.interleaving), ("*", ours.interleaving))
        # Servers batch invalidations as they like, so a key may come more than once.
        ours.listen(lambda: ours.invalidated >= theirs.invalidated)
        theirs.ever_invalidated |= theirs.invalidated
        if not theirs.invalidated <= ours.invalidated <= theirs.ever_invalidated:
            keys = [("*", [("$", key) for key in sorted(client.invalidated)]) for client in (theirs, ours)]
            self.compare(Call("(INVALIDATIONS)", texts), tags, *keys)
        for client in (theirs, ours):
            client.messages = []
            client.interleaving = []
            client.invalidated.clear()

    def compare_data(self) -> None:
        self.await_blocked()
        self.connect(0)
        peer = self.clients[0][0]
        self.take(Step(0, [command("CONFIG GET", *SETTINGS), command("FUNCTION LIST", "WITHCODE")]))
        for database in DATABASES:
            self.take(Step(0, [command("SELECT", database), command("KEYS", "*")]))
            for key in sorted(peer.call("KEYS", "*")):
                name, *arguments = READS[peer.call("TYPE", key)]
                self.take(Step(0, [command(name, key, *arguments), command("PEXPIRETIME", key)]))
