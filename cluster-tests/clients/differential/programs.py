"""Generates programs. Each seed draws its own command groups and features, so that rare combinations become dense."""

import re
from dataclasses import dataclass, field
from random import Random

from .differences import REDIS_ONLY
from .grammar import TYPES, Call, Docs, Draw, command
from .values import LIBRARIES, LISTENERS, WAITERS, WORKERS, WRAPPERS

# These change how a connection is read, so they get a step of their own.
ALONE = re.compile(".*SUBSCRIBE|HELLO|RESET|QUIT|EXEC|DISCARD|CLIENT (KILL|TRACKING|UNBLOCK)")
# After redis.setresp(3), parts of these replies would lose their order in Lua tables.
NESTED_MAPS = re.compile("XINFO|XREAD|LCS|COMMAND")
FEATURES = ("scripts", "transactions", "pipelines", "waiters", "messages", "tracking", "watch", "leaving", "expiry")


@dataclass
class Step:
    """A client's pipeline. With an `ending`, "half-close" or "leave", a new connection sends it and then does that."""

    client: int
    calls: list[Call] = field(default_factory=list)
    ending: str = ""
    may_block: bool = False


@dataclass
class Event:
    """A "failover", "stop" or "start". Members count from the primary. The next `overlap` steps run meanwhile."""

    action: str
    member: int
    overlap: int


Program = list[Step | Event]


class Generator:
    def __init__(self, table: dict[str, Docs], seed: int, target: str) -> None:
        self.table = table
        self.rng = rng = Random(seed)
        self.features = {feature for feature in FEATURES if rng.random() < 0.5}
        self.types = rng.sample(TYPES, rng.choice([1, 2, 3, len(TYPES)]))
        others = sorted({docs["group"] for docs in table.values()} - set(TYPES))
        self.has_events = target == "proxy"
        if target == "7.0":
            # That mode is for the commands on data.
            self.features -= {"scripts", "messages", "tracking"}
            others = ["generic", "transactions"]
        elif target == "8.8":
            # Valkey is the oracle for the other types.
            self.types = rng.choice([["string"], ["stream"], ["stream"], ["hash"], ["string", "stream", "hash"]])
            self.features -= {"tracking"}
            others = ["transactions"]
        groups = self.types * 2 + [group for group in others if rng.random() < 0.5]
        self.names = [name for group in groups for name, docs in table.items() if docs["group"] == group]
        self.names = [name for name in self.names if name != "MULTI"]
        # Commands that add data must outweigh those that remove it.
        self.names += [name for name in self.names if re.fullmatch(".*ADD|.PUSH|H?SET|XREADGROUP", name)] * 2
        common = ["WAIT", "CONFIG SET"] + (["PUBLISH"] * 6 + ["SPUBLISH"]) * ("messages" in self.features)
        self.names += common * (1 + len(self.names) // 60)
        self.blocking = [name for name, docs in table.items() if "blocking" in docs["flags"] and "WAIT" not in name]
        if target == "8.8":
            self.blocking = ["XREAD", "XREADGROUP"]
            self.names += [name for name in self.names if name in REDIS_ONLY] * 2
        self.nested = [name for name in self.names if not ALONE.fullmatch(name) and "WAIT" not in name]
        self.plain = [name for name in self.nested if name not in self.blocking]

    def uses(self, feature: str, chance: float) -> bool:
        return feature in self.features and self.rng.random() < chance

    def calls(self, name: str, key: str = "", is_large: bool = False) -> list[Call]:
        call = Draw(self.rng, self.table, name, key, is_large).call()
        if self.uses("scripts", 0.25) and "WAIT" not in name:
            call.script = self.rng.choice(WRAPPERS[:2] if NESTED_MAPS.match(name) else WRAPPERS)
        if name == "SPOP":
            # Each server keeps other members.
            return [call, command("SCARD", call.keys[0]), command("DEL", call.keys[0])]
        return [call]

    def transaction(self) -> list[Call]:
        names = self.rng.choices([*self.nested, "MULTI"], k=self.rng.randrange(5))
        body = [call for name in names for call in self.calls(name)]
        return [Call("MULTI"), *body, Call("EXEC" if self.rng.random() < 0.9 else "DISCARD")]

    def growth(self, group: str) -> list[Call]:
        """Fills a key, often beyond the limits of its compact encoding."""
        rng = self.rng
        key = f"{group}{rng.randrange(2)}"
        prefix = rng.choice(["", "m"])
        members = [f"{prefix}{number}" for number in range(rng.choice([3, 5, 5, 30, 127, 130, 513]))]
        if group == "stream":
            entries = [command("XADD", key, "1-*", "a", member) for member in members[:130]]
            return [*entries, command("XGROUP CREATE", key, "g", 0)]
        name, row = {
            "hash": ("HSET", "* value"),
            "list": ("RPUSH", "*"),
            "set": ("SADD", "*"),
            "sorted-set": ("ZADD", "score *"),
            "geo": ("GEOADD", "longitude latitude *"),
            "hyperloglog": ("PFADD", "* seconds seconds seconds"),
        }.get(group, ("", ""))
        if not name:
            return self.calls("APPEND", key)
        draw = Draw(rng, self.table, name)
        draw.place = (15, 37)
        words = [member if part == "*" else draw.value(part) for member in members for part in row.split()]
        return [command(name, "tied" if draw.is_tied else key, *words)]

    def single(self, name: str, client: int) -> Step:
        calls = self.calls(name)
        is_brief = re.search(r" 0\.001| BLOCK 1\b", calls[0].text())
        if re.fullmatch(".*SUBSCRIBE|CLIENT TRACKING", name):
            return Step(self.rng.choice(LISTENERS), calls)
        may_block = name in self.blocking and not is_brief
        if self.uses("leaving", 0.1) and not ALONE.fullmatch(name) and "WAIT" not in name and not is_brief:
            return Step(self.rng.choice(WAITERS), calls, self.rng.choice(["half-close", "leave"]), may_block)
        return Step(self.rng.choice(WAITERS) if may_block else client, calls, may_block=may_block)

    def steps(self) -> list[Step]:
        rng = self.rng
        client = rng.choice(WORKERS * 3 + LISTENERS)
        group = rng.choice(self.types)
        key = f"{group}{rng.randrange(2)}"
        if rng.random() < 0.03:
            return [Step(client, self.growth(group))]
        if rng.random() < 0.004:
            name = rng.choice(["SET", "APPEND", "RPUSH", "HSET", "XADD", "ECHO", *["PUBLISH"] * 3])
            return [Step(client, self.calls(name, f"large-{name}", is_large=True))]
        if self.uses("waiters", 0.06):
            step = self.single(rng.choice(self.blocking), client)
            emptied = Step(client, [command("DEL", *step.calls[0].keys)])
            served = Step(client, self.growth(self.table[step.calls[0].name]["group"]))
            return rng.choice([[step], [emptied, step], [emptied, step, served]])
        if self.uses("messages", 0.02):
            return [self.single(rng.choice(["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"]), client)]
        if self.uses("tracking", 0.02):
            return [self.single("CLIENT TRACKING", client)]
        if self.uses("watch", 0.05):
            return [Step(client, [command("WATCH", key)]), *self.steps(), Step(client, self.transaction())]
        if self.uses("expiry", 0.01):
            # The pop times out after the key has expired. EXISTS removes the key if the command did not.
            name = rng.choice([name for name in self.plain if self.table[name]["group"] == group])
            expire = [command("PEXPIRE", key, 1), command("BLPOP", "absent", 0.004)]
            return [Step(rng.choice(WORKERS), [*expire, *self.calls(name, key), command("EXISTS", key)])]
        if self.uses("pipelines", 0.15):
            names = rng.choices(self.plain, k=rng.randint(2, 12))
            parts = [self.transaction() if self.uses("transactions", 0.2) else self.calls(name) for name in names]
            return [Step(client, [call for part in parts for call in part])]
        if self.uses("transactions", 0.15):
            return [Step(client, self.transaction())]
        return [self.single(rng.choice(self.names), client)]

    def program(self, size: int) -> Program:
        rng = self.rng
        program: Program = [Step(0, self.growth(group)) for group in self.types]
        program += [Step(0, [command("FUNCTION LOAD", rng.choice(LIBRARIES))])]
        if self.uses("messages", 0.7):
            program += [Step(0, [command("CONFIG SET", "notify-keyspace-events", "KEA")])]
            program += [Step(rng.choice(LISTENERS), [command("PSUBSCRIBE", "*")])]
        if self.uses("tracking", 0.7):
            program += [Step(LISTENERS[1], [command("CLIENT TRACKING", "ON")])]
        while len(program) < size:
            program += self.steps()
        if self.has_events:
            actions = rng.choice([[], ["failover"], ["failover"] * 2, ["stop", "start", "failover"]])
            for action, at in zip(actions, sorted(rng.sample(range(len(program)), len(actions))), strict=True):
                program.insert(at, Event(action, rng.randint(action == "failover", 2), rng.choice([0, 100])))
        return program
