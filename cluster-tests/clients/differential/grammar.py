"""Draws commands from the command table. The grammar is the peer's, so that both servers know every option."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from harness import Connection

from . import values

Docs = dict[str, Any]
# A wrong argument could make these wait forever, hit the test's own connections, or leave the order of messages open.
NEVER_WRONG = re.compile("WAIT|CLIENT KILL|ACL SETUSER|PSUBSCRIBE")
TYPES = ("string", "bitmap", "hash", "list", "set", "sorted-set", "geo", "hyperloglog", "stream")


@dataclass
class Call:
    """A command, and the script that runs it, if any."""

    name: str
    arguments: list[str] = field(default_factory=list)
    keys: list[str] = field(default_factory=list)
    script: str = ""

    def words(self) -> list[str]:
        wrapper = ["EVAL", self.script, str(len(self.keys)), *self.keys] if self.script else []
        return [*wrapper, *self.name.split(), *self.arguments]

    def text(self) -> str:
        """What the patterns of differences are matched with. Spaces within an argument become underscores."""
        return " ".join([self.name, *(word.replace(" ", "_") for word in self.arguments)]).upper()


def command(name: str, *arguments: object) -> Call:
    return Call(name, list(map(str, arguments)))


def read_docs(port: int) -> dict[str, Docs]:
    connection = Connection(port, protocol=3)
    table = {}
    for parent, parent_docs in connection.call("COMMAND", "DOCS").items():
        for name, docs in parent_docs.get("subcommands", {parent: parent_docs}).items():
            flags = connection.call("COMMAND", "INFO", name)[0][2]
            table[name.upper().replace("|", " ")] = {"arguments": [], **docs, "flags": flags}
    connection.close()
    return table


def read_table(peer_port: int, our_port: int, is_old_peer: bool, is_excluded: Callable[[str], bool]) -> dict[str, Docs]:
    """Every command of ours that is not excluded."""
    theirs = read_docs(peer_port)
    names = {name for name in read_docs(our_port) if not is_excluded(name)}
    if (missing := names - theirs.keys()) and not is_old_peer:
        raise SystemExit(f"the peer lacks {sorted(missing)}: exclude them, with a reason")
    return {name: theirs[name] for name in sorted(names - missing)}


class Draw:
    """Draws the arguments of one command. With `key`, that is its only key."""

    def __init__(self, rng: Random, table: dict[str, Docs], name: str, key: str = "", is_large: bool = False) -> None:
        self.rng = rng
        self.table = table
        self.name = name
        self.only_key = key
        self.is_large = is_large
        self.keys: list[str] = []
        # Shared by all repeated arguments, so that numkeys, keys, weights and IDs agree.
        self.repeats = 1 if is_large else rng.choice([1, 1, 2, 3, 4])
        self.place = rng.choice(values.PLACES)
        self.range = rng.choice(["", "BYSCORE", "BYLEX"]) if name in ("ZRANGE", "ZRANGESTORE") else ""
        # Ranges of names are defined only among equal scores.
        self.is_tied = "LEX" in name + self.range or (name == "ZADD" and not key and rng.random() < 0.2)

    def call(self) -> Call:
        rng = self.rng
        words = self.arguments()
        if self.name.startswith("SORT") and "BY" in map(str.upper, words):
            # The order of a set, and of equal weights under ALPHA, is undefined.
            self.keys[0] = rng.choice(["list0", "sorted-set0"])
            words = [self.keys[0], *(word for word in words[1:] if word.upper() != "ALPHA")]
        elif rng.random() < 0.1 and "0.001" not in words and not NEVER_WRONG.match(self.name):
            at = rng.randint(0, len(words))
            wrong = rng.choice(["abc", ""] if self.is_tied else values.WRONG)
            options = [word for word in self.arguments() if word.isupper()]
            spoiled = [words[:at], [*words, wrong], words + options[-1:]]
            if not set(words[at : at + 1]) & set(self.keys):
                spoiled += [[*words[:at], wrong, *words[at + 1 :]]] * 3
            words = rng.choice(spoiled)
        if self.name.endswith("SCAN"):
            # Only a complete scan has a defined result.
            words += ["COUNT", "100000"]
        return Call(self.name, words, self.keys)

    def arguments(self) -> list[str]:
        grammar = self.table[self.name]["arguments"]
        match self.name:
            case "CONFIG SET":
                setting = self.value("parameter")
                return [setting, str(self.rng.choice(values.SETTINGS[setting]))]
            case "CLIENT KILL":
                # The ID spares the test's own connections.
                filters = [docs for docs in self.table["CLIENT LIST"]["arguments"] if docs.get("token") != "ID"]
                return ["ID", self.value("client-id"), *self.sequence(filters)]
            case "COMMAND GETKEYS" | "COMMAND GETKEYSANDFLAGS" | "ACL DRYRUN":
                name = self.rng.choice([name for name, docs in self.table.items() if docs["group"] in TYPES])
                user = [self.value("username")] if self.name == "ACL DRYRUN" else []
                return [*user, *name.split(), *Draw(self.rng, self.table, name).arguments()]
        return self.sequence(grammar)

    def sequence(self, grammar: list[Docs]) -> list[str]:
        words = []
        for docs in grammar:
            flags = docs.get("flags", [])
            chance = 0.85 if docs["name"] in ("key", "element", "member", "from") else min(0.45, 2 / len(grammar))
            if docs["name"] == "sortby":
                words += self.range.split()
            elif "optional" not in flags or self.rng.random() < chance:
                for number in range(self.repeats if "multiple" in flags else 1):
                    if "token" in docs and (number == 0 or "multiple_token" in flags):
                        words.append(docs["token"] if self.rng.random() < 0.9 else docs["token"].lower())
                    words += self.argument(docs)
        return words

    def argument(self, docs: Docs) -> list[str]:
        match docs["type"]:
            case "pure-token":
                return []
            case "block":
                return self.sequence(docs["arguments"])
            case "oneof":
                # The ID * comes from the clock.
                return self.sequence([self.rng.choice([one for one in docs["arguments"] if one.get("token") != "*"])])
            case "key":
                self.keys.append(self.key(is_destination=bool(re.match("dest|dst|new|store", docs["name"]))))
                return self.keys[-1:]
        return [self.value(docs["name"].lower().replace("_", "-"))]

    def key(self, is_destination: bool) -> str:
        """Types collide on the shared keys. The others keep the type that they are named after, and so can grow."""
        docs = self.table[self.name]
        group = docs["group"]
        if self.is_tied and not is_destination:
            return "tied"
        if self.only_key:
            return self.only_key
        if self.rng.random() < 0.2 or self.name.startswith("RESTORE") or (is_destination and group not in TYPES):
            return self.rng.choice(values.SHARED_KEYS)
        if group == "scripting":
            group = "string"
        elif group not in TYPES or ("readonly" in docs["flags"] and self.rng.random() < 0.1):
            group = self.rng.choice(("list", "set", "sorted-set") if "SORT" in self.name else TYPES)
        return f"{group}{self.rng.choice('001')}"

    def value(self, name: str) -> str:
        rng = self.rng
        if name in ("numkeys", "numfields", "numids", "num-vertices"):
            return str(self.repeats)
        if name == "numreplicas":
            return rng.choice(["0", "<replicas>", "<replicas>"]) if self.name == "WAIT" else "0"
        if name in ("longitude", "latitude"):
            return f"{self.place[name == 'latitude'] + rng.uniform(-1, 1) * rng.choice([0.01, 0.1, 0.1, 9]):.9f}"
        if name == "serialized-value":
            return f"<dump {rng.choice([*TYPES, 'k', 'k'])}0 {rng.randrange(2)}>"
        if name == "score" and self.is_tied:
            return "0"
        if name in ("value", "element", "message") and self.is_large:
            return f"<bytes {rng.choice([70_000, 2**20, 5 * 2**20, 12 * 2**20])}>"
        pool = values.pool(self.name + self.range, name)
        return str(pool(rng) if callable(pool) else rng.choice(pool))
