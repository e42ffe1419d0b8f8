"""Values for arguments, by their names in COMMAND DOCS. The pools are small, so that commands meet each other's data.

Words in angle brackets are resolved when they are sent: `<id CLIENT>`, `<dump KEY SIDE>` and `<bytes LENGTH>`.
"""

import hashlib
import re
from collections.abc import Callable, Sequence
from functools import cache
from random import Random

Pool = Sequence[object] | Callable[[Random], object]

WORKERS = (0, 1, 2)
WAITERS = (3, 4, 5)
LISTENERS = (6, 7, 8)
CLIENTS = WORKERS + WAITERS + LISTENERS
DATABASES = (0, 1)
SHARED_KEYS = ["k0", "k1", "k2", "k3"]
LIMITS = [2**63 - 1, -(2**63)]
# None is a short time: a reply must not depend on which server was asked first.
WRONG = ["", "abc", "-1", "0", " 1", "1x", "(", "nan", "1e400", str(2**64)]
NAMES = [*"aaabbc", "", "1", "-5", "99999999999", "x" * 70]
TEXTS = [*NAMES, *LIMITS, 0, 10, "007", "1 ", "+1", 3.5, "1e3", 2**63, "inf", "0x10", "a b", "z" * 3000, "\xff\0\r\n"]
FLOATS = [0, "-0", 1, 1, 2, -1, 1.5, 0.1, -2.25, "3.0e3", 1e-7, 1e20, 123456789012345678, 1 / 3, "inf", "-inf"]
INDEXES = [0, 0, 0, 1, 2, 5, -1, -1, -2, -10, 100, 130, *LIMITS]
SCORE_BOUNDS = ["-inf", "-inf", "+inf", "+inf", 0, "(0", 1, "(1", -1, 1.5, "(0.1", 40, "1e300", "(inf"]
NAME_BOUNDS = ["-", "-", "+", "+", "[a", "(a", "[m", "(m1", "[m15", "[", "(", "(99"]
IDS = [*(f"1-{number}" for number in range(12)), 0, 0, 0, 1, "01-02", "1-"]
# Some lie near the poles and the 180th meridian.
PLACES = [(0, 0), (13.36, 38.11), (-122.4, 37.7), (179.9, 10), (-179.9, -60), (100, 84.9), (-70, -84.9)]
# Of "a", "b" and no value.
DIGESTS = ["e6c632b61e964e1f", "575A0B1C44D8843F", "0" * 16, "abc"]
ERROR_CODES = "ERR WRONGTYPE MOVED ASK TRYAGAIN CLUSTERDOWN LOADING BUSY READONLY NOSCRIPT OOM NOREPLICAS UNCERTAIN"
SCRIPTS = [
    "return {KEYS, ARGV}",
    "return {1, 2.9, true, false, {ok='fine'}, {double=1.5}, {map={a=1}}, nil, 3}",
    "return redis.call('INCR', KEYS[1] or 'k0')",
    "#!lua flags=no-writes\nreturn redis.pcall('DEL', KEYS[1] or 'k0')",
    "return cjson.encode(ARGV)",
]
WRAPPERS = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
]
LIBRARIES = [
    "#!lua name=lib\nredis.register_function('f', function(k) return redis.pcall('INCR', k[1] or 'k0') end)",
    "#!lua name=lib\nredis.register_function{function_name='f', flags={'no-writes'}, callback=function() return 1 end}",
]
# Each program starts with the first value.
SETTINGS: dict[str, Sequence[object]] = {
    "notify-keyspace-events": ["", "KEA", "EA", "Kg$", "Elshzt"],
    "hash-max-listpack-entries": [512, 4],
    "zset-max-listpack-entries": [128, 4],
    "set-max-intset-entries": [512, 4],
    "maxmemory-samples": [5, 10],
}


def expiry(unit: int, start: int = 0) -> Pool:
    """Times that are far from now and from each other."""
    return lambda rng: rng.choice([(start + rng.randrange(1, 10**7) * 1000) * unit] * 12 + [0, -1, LIMITS[0]])


def member(rng: Random) -> object:
    return rng.choice([*NAMES, f"m{rng.randrange(30)}", f"m{rng.randrange(600)}", rng.randrange(300)])


def script(rng: Random) -> str:
    return rng.choice([rng.choice(SCRIPTS), f"return redis.error_reply('{rng.choice(ERROR_CODES.split())} mine')"])


# The first pattern that matches "COMMAND:argument" applies. The command may be left out.
POOLS: dict[str, Pool] = {
    "WAIT.*:timeout": [0],
    "CLIENT PAUSE:timeout": [0],
    "timeout": [0, 0, 0, 100_000, 0.001],
    "XREAD.*:milliseconds": [0, 0, 0, 100_000_000, 1],
    "numlocal": [0],
    "seconds": expiry(1),
    "milliseconds|ttl": expiry(1000),
    "unix-time-seconds": expiry(1, 4 * 10**9),
    "unix-time-milliseconds": expiry(1000, 4 * 10**9),
    "min-idle-time": [0, 0, 0, -1, 10**10],
    "maxage|idle": [10**6],
    "cursor": [0],
    ".*RAND.*:count": [0, 1, 2, 5, -1, -5, 1000],
    "INCREX:(float|.*bound)": [*FLOATS, *INDEXES],
    "INCREX:integer": INDEXES,
    "if(eq|ne)-value": TEXTS,
    "ifd(eq|ne)-digest": DIGESTS,
    "idmp-(duration|maxsize)": [1000, 10_000, 0, 10**6],
    "pid|iid": "abc",
    "stream-id": IDS,
    "XADD:id": [*["1-*"] * 60, *IDS],
    "XREAD:id": [*["$"] * 15, "+", *IDS],
    "XREADGROUP:id": [*[">"] * 40, *IDS],
    "X.*:start": [*["-"] * 20, "(1-2", *IDS],
    "X.*:end": [*["+"] * 20, "(1-9", f"{2**64 - 1}-{2**64 - 1}", *IDS],
    "id|last-?id|max-deleted.*": IDS,
    "threshold": [0, 1, 3, 9, 30, 200, "1-3"],
    "group(name)?": ["g", "g", "g", "g", "streams"],
    "consumer(name)?": "ab",
    ".*LEX.*:(min|max|start|stop)": NAME_BOUNDS,
    "(.*SCORE|ZCOUNT):(min|max|start|stop)": SCORE_BOUNDS,
    "SETBIT:value|bit": [0, 1],
    "BITFIELD.*:offset": [0, 1, 7, 13, 100, "#0", "#1", "#9"],
    "(.ETBIT|SETRANGE):offset": [0, 1, 3, 7, 8, 20, 100, 5000, 2**32],
    "encoding": ["u1", "i1", "u4", "i5", "u8", "i8", "i16", "u31", "u63", "i64", "u64"],
    "operation": ["AND", "OR", "XOR", "NOT"],
    "(.*FLOAT|ZINCRBY):increment|score": FLOATS,
    "weight": [1, 2, -1, 0, 0.5, "inf"],
    "SELECT:index|index[12]|(.*-)?db": [0, 0, *DATABASES, 99],
    "BITFIELD:value|..crement|start|stop|end|min|max|index|offset|rank": INDEXES,
    "count|limit|.*len|num-matches|entries.*|frequency|ms|bits": [1, 1, 1, 2, 2, 3, 5, 100, 0, -1, *LIMITS],
    "radius|width|height": lambda rng: round(10 ** rng.uniform(-1, 7), rng.choice([0, 3])),
    "field|member[12]?": member,
    "(comparison-)?value|element|pivot|message|arg": TEXTS,
    "SORT.*:.*pattern": ["#", "nosort", "k*", "string*", "hash*->a"],
    "P.*SUBSCRIBE:pattern": ["*"],
    ".*pattern": ["*", "*", "k*", "*1*", "k[1-3]", "?", "[^a]*", "k\\1"],
    "(shard)?channel": ["news", "news", "news", "jobs", "__keyevent@0__:del", "__redis__:invalidate"],
    "type": ["string", "hash", "list", "set", "zset", "stream"],
    "prefix": ["k", "s", "l", ""],
    "script": script,
    "sha1": [hashlib.sha1(text.encode()).hexdigest() for text in SCRIPTS],
    "function": ["f"],
    "function-code": LIBRARIES,
    "library-name": ["lib"],
    "parameter": list(SETTINGS),
    "CLIENT TRACKING:client-id": [f"<id {client}>" for client in LISTENERS],
    "(not-)?client-id": [f"<id {client}>" for client in CLIENTS],
    "ACL.*:username": ["spare"],
    "(not-)?username": ["default", "limited"],
    "password": ["secret", "secret", "wrong"],
    "rule": ["on", "off", ">a", "nopass", "~k*", "%R~s*", "&news", "+@all", "-@write", "+get", "reset", "(+set ~k0)"],
    "protover": [2, 3, 3, 4],
    "(not-|connection-|client)?name|(not-)?lib-?(name|ver)": ["one", "two", "a b"],
    "(not-)?(l?addr|ip)": ["127.0.0.1:1"],
    "(not-)?flags": "bPt",
    "(not-)?capa": "r",
    "capability": ["redirect", "other"],
    "PFDEBUG:subcommand": ["ENCODING", "DECODE", "TODENSE"],
}


@cache
def pool(command: str, argument: str) -> Pool:
    for pattern, values in POOLS.items():
        if re.fullmatch(f"(.*:)?({pattern})", f"{command}:{argument}"):
            return values
    raise SystemExit(f"no values for the argument {argument} of {command}: add a pool, or exclude the command")
