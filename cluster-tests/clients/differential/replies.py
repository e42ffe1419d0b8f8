"""Removes from a reply what no server defines: hash order, random choices, IDs and the time."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from harness import Frame

from .grammar import Call

CLIENT_FIELDS = re.compile(rb"(?<= )(?:name|lib-name|lib-ver|db|sub|psub|ssub|user|resp)=\S*")
UNORDERED = re.compile(r"(SMEMBERS|KEYS|HKEYS|HVALS|SUNION|SINTER|SDIFF|PUBSUB \w*CHANNELS)")
RANDOM = re.compile(".*RAND.*|SPOP|.*DUMP|TIME|CLIENT ID|ACL GENPASS|OBJECT IDLETIME|MEMORY USAGE|LASTSAVE")


@dataclass
class Time:
    """Equal to a nearby time, because a busy machine can pause between the two servers."""

    value: int
    tolerance: int

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Time) and abs(self.value - other.value) <= self.tolerance


def show(frame: Frame) -> str:
    kind, body = frame
    if isinstance(body, list):
        return f"{kind}[{' '.join(map(show, body))}]"
    return kind + (repr(body)[2:-1] if isinstance(body, bytes) else str(body))


def flatten(frame: Frame) -> Frame:
    """Gives maps the form of arrays."""
    kind, body = frame
    if not isinstance(body, list):
        return frame
    return kind, [flatten(item) for item in ([part for pair in body for part in pair] if kind == "%" else body)]


def leaves(frame: Frame, change: Callable[[Frame], Frame]) -> Frame:
    kind, body = frame
    return (kind, [leaves(item, change) for item in body]) if isinstance(body, list) else change(frame)


def ordered(frame: Frame, width: int = 1) -> Frame:
    kind, body = frame
    if not isinstance(body, list):
        return frame
    rows = sorted((body[at : at + width] for at in range(0, len(body), width)), key=repr)
    return kind, [item for row in rows for item in row]


def without(frame: Frame, names: bytes, keep_names: bool = True) -> Frame:
    """Removes the values of the named fields, at any depth."""
    kind, body = frame
    if not isinstance(body, list):
        return frame
    found = {at for at, (_, word) in enumerate(body) if word in names.split()}
    kept = [("_", b"") if at - 1 in found else item for at, item in enumerate(body)]
    kept = [item for at, item in enumerate(kept) if keep_names or not {at, at - 1} & found]
    return kind, [without(item, names, keep_names) for item in kept]


def busy_consumers(frame: Frame) -> Frame:
    """Removes from a reply of XINFO the consumers without pending entries."""
    kind, body = frame
    if not isinstance(body, list):
        return frame
    idle = re.compile(r".\[\$name \$[^$]*(\$pending|\$seen-time [^[]*\$pel-count) :0 ")
    return kind, [busy_consumers(item) for item in body if not idle.match(show(item))]


def as_number(frame: Frame, least_length: int = 16) -> Frame:
    kind, body = frame
    is_number = isinstance(body, bytes) and re.fullmatch(rb"-?\d+(\.\d+)?(e[+-]?\d+)?", body)
    return (kind, float(body)) if is_number and len(body) >= least_length else frame


def times(frame: Frame, least: int, tolerance: int) -> Frame:
    return leaves(frame, lambda it: (":", Time(int(it[1]), tolerance)) if it[0] == ":" and int(it[1]) >= least else it)


def idle_times(frame: Frame) -> Frame:
    """Applies `times` to the idle time of each entry of XREADGROUP CLAIM."""
    kind, body = frame
    if not isinstance(body, list):
        return frame
    if [item[0] for item in body] == ["$", "*", ":", ":"]:
        return kind, [*body[:2], times(body[2], 0, 300_000), body[3]]
    return kind, [idle_times(item) for item in body]


def sorted_entries(frame: Frame) -> Frame:
    """Sorts the entries of XREADGROUP by ID and delivery count."""
    kind, body = frame
    if not isinstance(body, list):
        return frame
    if body and all(isinstance(item[1], list) and len(item[1]) == 4 for item in body):
        return kind, sorted(body, key=lambda entry: (show(entry[1][0]), show(entry[1][3])))
    return kind, [sorted_entries(item) for item in body]


def without_largest(leaf: Frame) -> Frame:
    """Removes a count that XNACK FATAL has set, which a script cannot return unchanged."""
    number = leaf[1].value if isinstance(leaf[1], Time) else leaf[1]
    return (":", "largest") if leaf[0] == ":" and abs(int(number)) >= 2**63 - 1 else leaf


def defined(call: Call, frame: Frame) -> Frame:
    name = call.name
    kind, body = frame
    if kind in "-_" or body in (None, b"QUEUED"):
        return frame
    if UNORDERED.fullmatch(name):
        return ordered(frame)
    if RANDOM.fullmatch(name):
        return leaves(frame, lambda leaf: (leaf[0], b"any"))
    if name.endswith(("TTL", "EXPIRETIME")):
        return times(frame, 0, 300_000 if name.startswith(("P", "HP")) else 300)
    match name.split():
        case ["HGETALL"] | ["CONFIG", "GET"]:
            return ordered(frame, 2)
        case ["SCAN" | "SSCAN" | "HSCAN" | "ZSCAN"]:
            has_pairs = name[0] != "S" and not re.search("NOVALUES|NOSCORES", call.text())
            return kind, [body[0], ordered(body[1], 1 + has_pairs)]
        case ["XINFO", _]:
            return times(without(frame, b"idle inactive"), 10**12, 300_000)
        case ["XREADGROUP"] if " CLAIM " in call.text():
            return idle_times(frame)
        case ["XPENDING"] if body and body[0][0] == "*":
            return kind, [(row, [*items[:2], times(items[2], 0, 300_000), *items[3:]]) for row, items in body]
        case ["UNSUBSCRIBE" | "PUNSUBSCRIBE" | "SUNSUBSCRIBE"] if not call.arguments and body[0][0] in "*>":
            channels = ordered(("*", [items[1] for _, items in body]))
            return kind, [channels, *((row, items[::2]) for row, items in body)]
        case ["HELLO"]:
            return without(frame, b"id")
        case ["CLIENT", "GETREDIR" | "TRACKINGINFO"]:
            return leaves(frame, lambda leaf: (":", min(1, int(leaf[1]))) if leaf[0] == ":" else leaf)
        case ["CLIENT", "LIST" | "INFO"]:
            # The test's own connections have no name.
            lines = [line for line in body.splitlines() if re.search(rb" name=\S", line)]
            return ordered((kind, [("$", b" ".join(CLIENT_FIELDS.findall(line))) for line in lines]))
        case ["WAIT"]:
            # More replicas than were asked for may have answered.
            return kind, min(int(body), int(call.arguments[0] != "0"))
        case ["WAITAOF"]:
            return kind, len(body)
    return frame
