"""The accepted differences, and the commands that are not compared. COMPATIBILITY.md is generated from both."""

from fnmatch import fnmatch

from .accepted import TARGETS, Difference, Rule
from .replies import as_number, busy_consumers, leaves, without

EXCLUDED = {
    "JSON.*, BF.*, DELEX, DIGEST, INCREX, HOTKEYS *, XACKDEL, XDELEX, XCFGSET, XIDMPRECORD, XNACK": (
        "Valkey lacks them."
    ),
    "CLIENT AFTER, CLIENT DURABILITY, CLIENT POSITION, CLIENT STALENESS": "Only Nuthatch has them.",
    "* HELP, LOLWUT, LATENCY DOCTOR, MEMORY DOCTOR": "They have their own texts.",
    "INFO, ROLE, COMMAND COUNT, COMMAND DOCS, COMMAND INFO, COMMAND LIST, ACL CAT, MODULE LIST": (
        "They describe the server."
    ),
    "LATENCY *, SLOWLOG *, COMMANDLOG *, MEMORY *STATS, ACL LOG, MONITOR": "They report measurements and times.",
    "CLUSTER*, MIGRATE, REPLICAOF, SLAVEOF, FAILOVER, *SYNC, REPLCONF": "They involve other servers.",
    "SHUTDOWN, SAVE, BGSAVE, BGREWRITEAOF, CONFIG REWRITE, DEBUG, PFSELFTEST": "They act on the process or its files.",
    "CLIENT REPLY, SCRIPT DEBUG": "The test expects one reply to each command.",
}
FIELD_COMMANDS = r"HP?EXPIRE\w*|HP?TTL|HPERSIST|HGETEX|HSETEX|HGETDEL"

OWN = [
    Difference(
        "identity",
        "`HELLO` names Redis, the version of `compatibility-version`, and no modules.",
        Rule("HELLO", view=lambda frame: without(frame, b"server version modules")),
    ),
    Difference(
        "stream-nodes",
        "The `radix-tree-*` fields of `XINFO` count Nuthatch's own nodes, and trimming with `~` removes such nodes.",
        Rule("X(ADD|TRIM) .* ~ .*LIMIT [1-9]"),
        Rule("XINFO STREAM", view=lambda frame: without(frame, b"radix-tree-keys radix-tree-nodes")),
    ),
    Difference(
        "own-errors",
        "A missing ACL file, and some wrong arguments of `CLIENT` and `FUNCTION LOAD`, get other error texts.",
        Rule("FUNCTION LOAD", "-ERR Unknown option", "-ERR Unknown option"),
        Rule("CLIENT SETINFO", view="(?i:lib-name|lib-ver)"),
        Rule("CLIENT (LIST|KILL)", "-ERR", "-ERR (Invalid client ID|DB number|client-id)"),
        Rule("ACL (LOAD|SAVE)", "-ERR .* ACL file", "-ERR .* ACL file"),
        Rule(r"CLIENT PAUSE \S* \S* .*", ours="-ERR syntax"),
    ),
    Difference("empty-channel", "The pattern `*` also matches a channel with an empty name.", Rule("PUBLISH ")),
    Difference(
        "blocked-streams",
        "A client blocked on several streams gets only the first that has entries.",
        Rule(r"XREAD\w* .*BLOCK .*STREAMS (\S+ )*(?P<key>[A-Z]\S+) (\S+ )*(?P=key)"),
        Rule(
            "XREAD .*BLOCK",
            view=lambda frame: (frame[0], frame[1][: 1 + (frame[0] == "%")]) if isinstance(frame[1], list) else frame,
            when="woken",
        ),
    ),
    Difference(
        "swapdb",
        "`SWAPDB` invalidates all tracked keys.",
        Rule("SWAPDB", when="tracked"),
    ),
    Difference(
        "lua-integers",
        "A script's result of 2^63 or more becomes the largest integer. In the peers, it depends on the processor.",
        Rule(".*", view=f":({-(2**63)}|{2**63 - 1})", when="script"),
        Rule("EVAL.*|FCALL.*", f":{-(2**63)}", f":{2**63 - 1}"),
    ),
    Difference(
        "script-redirections",
        "A script that may have written cannot fail with `MOVED`, `ASK`, `TRYAGAIN` or `CLUSTERDOWN`, after which "
        "clients would repeat it. The code becomes `ERR`.",
        Rule("EVAL(_RO)?", "-(MOVED|ASK|TRYAGAIN|CLUSTERDOWN) ", "-ERR Failed in a script", when="transaction"),
    ),
    Difference(
        "group-changes",
        "`XGROUP DESTROY` counts as a change for `WATCH`. Every change of a group invalidates a tracked stream.",
        Rule("XGROUP DESTROY", when="watched"),
        Rule("XGROUP|XREADGROUP|XACK|XCLAIM|XAUTOCLAIM|XSETID", when="tracked"),
    ),
    Difference(
        "shortest-scores",
        "A score has the fewest digits that identify it. The peers sometimes print other digits for the same number.",
        Rule(r"B?Z\w+", view=lambda frame: leaves(frame, as_number)),
    ),
    Difference(
        "cached-count",
        "A tracking client whose `PFCOUNT` stores a new estimate gets an invalidation for that key. "
        "`PFDEBUG TODENSE` also invalidates.",
        Rule("PFDEBUG TODENSE", when="tracked"),
        Rule("PFCOUNT", when="tracking"),
    ),
    Difference(
        "permissions",
        "`BCAST` reports only keys that the user may read. The patterns of `SORT` are checked when it is queued. "
        "A request whose keys cannot be determined gets `NOPERM`.",
        Rule(
            ".*",
            "-ERR (syntax|value is not|numkeys|Number of keys|at least 1|Unbalanced|invalid numkeys)",
            "-NOPERM No permissions to access a key",
        ),
        Rule("CLIENT TRACKING .*BCAST", when="authenticated"),
        Rule("SORT.* (BY|GET)", when="authenticated transaction"),
        Rule("SORT.* (BY|GET)", "-", "-.* option of SORT denied"),
    ),
    Difference(
        "noloop",
        "With `NOLOOP`, a key stays tracked after the client's own write.",
        Rule("CLIENT TRACKING ON(?!.*BCAST).* NOLOOP"),
    ),
    Difference(
        "group-reads",
        "`XREADGROUP` changes its group, so its keys count as written, also for ACL rules.",
        Rule("COMMAND GETKEYSANDFLAGS XREADGROUP", view=r"\+R[OW]| \+update"),
    ),
    Difference(
        "reloaded-encodings",
        "A server that loads or copies a key chooses its encoding again, so a restart or failover can change that. "
        "As in the peers, a `listpack` stores a score of `-0` as `0`.",
        Rule("OBJECT ENCODING", r"\$", r"\$", when="moved"),
        Rule(r"B?Z\w+", view=r"(?<=[$,])-(?=0[] ]|0$)", when="moved"),
    ),
    # The programs do not reach the following.
    Difference("bitfield-overflow", "`BITFIELD` refuses an offset that overflows 64 bits, where Redis wraps around."),
    Difference("set-encoding", "A set stays a `hashtable` after a large `SPOP`, where Redis may make it a `listpack`."),
    Difference(
        "claim-order",
        "`XREADGROUP CLAIM` works as in Redis 8.8, but orders equally idle entries by ID. A blocked consumer looks for "
        "idle entries every 100 ms.",
    ),
    Difference(
        "stream-format",
        "Files and `MIGRATE` write streams in the format of 7.0, which sets a consumer's active time to its seen time.",
    ),
    Difference(
        "ignored-options",
        "`SHUTDOWN FAILOVER` and `CLUSTER SETSLOT ... TIMEOUT` are accepted and change nothing: a primary always hands "
        "over, and replicas learn of slots from the topology.",
    ),
]
VALKEY = [
    Difference(
        "error-texts",
        "Errors that Valkey has reworded keep the texts of Redis. A script's error names its SHA-1.",
        Rule(".*", view=r"(Redis|Valkey) (?=command)|(?<= script: )\w+, | Please use EVAL\."),
        Rule("GEO.*", "-ERR member .* does not exist", "-ERR could not decode"),
        Rule("CLIENT TRACKING", view="specify|use| mode"),
        Rule("CONFIG SET MAXMEMORY-SAMPLES", view=r"and \d+ inclusive"),
    ),
    Difference(
        "field-errors",
        "Hash field expiry works as in Redis 7.4. `HSETEX`, `HGETEX`, `HGETDEL`, `MSETEX` and `SET ... IFEQ` take the "
        "options of both Redis 8.8 and Valkey, with the errors of Redis.",
        Rule(f"{FIELD_COMMANDS}|MSETEX", "-ERR|-WRONGTYPE", "-ERR|-WRONGTYPE"),
        Rule(rf"({FIELD_COMMANDS}) (?!.*FIELDS).*"),
        Rule("COMMAND GETKEYSANDFLAGS H.ETEX", view=r" \+update"),
        Rule("HSETEX", ":0", "-ERR (invalid expire time|value is not)"),
        Rule(r"HPEXPIREAT \S+ \d{19}|H.ETEX .*PXAT \d{19}"),
    ),
    Difference(
        "expiry-events",
        "As in Redis, an expiry time in the past causes the event `del` or `hdel`, not `expired` or `hexpired`.",
        Rule(r"H?P?EXPIRE(AT)? \S+ (0|-\d+)|H.ETEX .*[EP]X(AT)? 0", when="notifications"),
    ),
    Difference(
        "database-rules",
        "`ACL LIST` and `ACL GETUSER` show databases only for users with a database rule.",
        Rule("ACL (LIST|GETUSER)", view=r"( \$databases)? \$?alldbs"),
    ),
    Difference(
        "readonly",
        "As in Redis, a standalone server refuses `READONLY` and `READWRITE`.",
        Rule("READONLY|READWRITE", r"\+OK", "-ERR This instance has cluster support disabled"),
    ),
    Difference(
        "nested-multi",
        "As in Redis, `MULTI` and `WATCH` in a transaction fail without aborting it.",
        Rule("MULTI|WATCH", when="transaction"),
    ),
    Difference(
        "argument-checks",
        "As in Redis 7, `BITCOUNT` needs both ends of a range, and `CLIENT UNBLOCK` refuses surplus arguments. "
        "`BITCOUNT`, `BITPOS` and `GETEX` check the key before their other arguments. "
        "`SCAN` takes any `TYPE`, and a cursor may be negative but not start with a space.",
        Rule(r"BITCOUNT \S+ \S*$", ours="-ERR syntax"),
        Rule("BITCOUNT|BITPOS", "-ERR (syntax|value is not)", ":0|:-1|-WRONGTYPE"),
        Rule(r"CLIENT UNBLOCK \S* \S* .*"),
        Rule("SCAN", "-ERR unknown type name"),
        Rule(r"(SCAN|.SCAN \S+) (_1|-1|)"),
        Rule("GETEX", "-ERR (invalid expire|value is not)", r"_|\$None|-WRONGTYPE"),
    ),
    Difference(
        "wide-index", "`LSET` refuses an index beyond 32 bits, which Valkey truncates.", Rule(r"LSET \S+ -?\d{19}")
    ),
    Difference(
        "field-encodings",
        "A hash with field expiry has the encodings and the `DUMP` format of Redis 7.4, which Valkey does not read.",
        Rule("OBJECT ENCODING", r"\$hashtable", r"\$listpackex"),
        Rule("OBJECT ENCODING (HASH|K).", r"\$hashtable", r"\$listpack", when="field-expiry"),
        Rule("(FUNCTION )?RESTORE.*", when="payload-12"),
    ),
    Difference(
        "lenient-scores",
        "As in Redis, a score's bound may start with a space, and a number in `SORT` may also be empty or hexadecimal.",
        Rule("(?=ZCOUNT|Z.*BYSCORE).* _1"),
        Rule("SORT .* STORE", "-ERR One or more scores", ":", diverges=True),
        Rule("SORT(_RO)?", "-ERR One or more scores", r"\*"),
    ),
    Difference(
        "negative-offset",
        "As in Redis, a range of a sorted set is empty if its `LIMIT` has a negative offset.",
        Rule(r"Z\w*RANGE.* LIMIT -\d+"),
    ),
    Difference(
        "own-large-message",
        "As in Redis, a client can publish a large message to itself. Valkey 9.1.0 garbles the reply.",
        Rule("PUBLISH .* <BYTES.*", when="subscribed"),
    ),
    Difference(
        "repeated-ids",
        "As in Redis, `CLIENT LIST ID` lists a client as often as it is named.",
        Rule(r"CLIENT LIST .*(?P<id><ID_\d>) (.* )?(?P=id)"),
    ),
    Difference(
        "refcount",
        "As in Redis 7, `OBJECT REFCOUNT` reports small integers as shared.",
        Rule("OBJECT REFCOUNT", ":1$", f":{2**31 - 1}"),
    ),
    Difference(
        "blocked-types",
        "As in Redis 7.0, a blocked client ignores that another of its keys has got the wrong type.",
        Rule("B.*|XREAD.*", "-WRONGTYPE", r"[*%]|-\(blocks", when="woken", diverges=True),
    ),
    Difference(
        "merge-key",
        "As in Redis, the destination of a `PFMERGE` without sources counts as a key, also for ACL rules.",
        Rule(r"(COMMAND \w+ |ACL DRYRUN \w+ )PFMERGE \S+$"),
        Rule(r"PFMERGE \S+$", when="authenticated"),
    ),
]
PROXY = [
    Difference(
        "proxy-transactions",
        "A transaction cannot mix commands on keys with commands of the entry node.",
        Rule("AUTH|ACL|CLIENT|READONLY|READWRITE|ASKING", when="transaction"),
    ),
    Difference(
        "proxy-scripts",
        "A script that only `EVAL` has sent may be missing at a new primary, or cached although it was refused.",
        Rule("EVALSHA(_RO)?", "-NOSCRIPT", "(?!-NOSCRIPT|-[(])", diverges=True),
        Rule("EVALSHA(_RO)?|SCRIPT (EXISTS|SHOW)", when="moved"),
    ),
    Difference(
        "proxy-tracking",
        "A change of primary invalidates all tracked keys.",
        Rule(r"\(EVENT\)", when="tracking"),
        Rule("CLIENT TRACKING", when="overlap"),
        Rule(r"\(INVALIDATIONS\)", view=r"\$\(all\) ?", when="moved"),
    ),
    Difference(
        "proxy-functions",
        "[Functions](FUNCTIONS.md#in-a-cluster) are shared by all members. A repeated change succeeds, and a "
        "transaction cannot make one.",
        Rule("FUNCTION (LOAD|DELETE|FLUSH|RESTORE)", when="transaction"),
        Rule("FUNCTION (LOAD|DELETE|RESTORE)", "-ERR Library .*(already exists|not found)", r"\$lib|\+OK"),
    ),
]
REDIS_7_0 = [
    Difference(
        "scores",
        "As in 7.2, scores are printed with fewer digits, and a zero keeps its sign more often.",
        Rule(r"B?Z\w+", view=lambda frame: leaves(frame, lambda leaf: as_number(leaf, 1))),
    ),
    Difference(
        "consumers",
        "As in 7.2, consumers have an active time and exist from their first request. Group lag is as in Valkey.",
        Rule("XINFO", view=lambda frame: without(frame, b"inactive active-time lag entries-read", keep_names=False)),
        Rule("XINFO", view=busy_consumers),
        Rule("XINFO GROUPS", view=r"consumers :\d+"),
        Rule("XGROUP CREATECONSUMER", ":1", ":0"),
    ),
    Difference(
        "ranges",
        "Arguments are checked as in 7.4. `LREM` and `LPOS` refuse -2^63, `XSETID` refuses an ID below a deleted one, "
        "`ZRANK` takes an option, and `XREAD` takes the ID `+`.",
        Rule(rf"LREM \S+ {-(2**63)}|LPOS .*RANK {-(2**63)}|XREAD.* \+|Z(REV)?RANK \S* \S* .*"),
        Rule("XREAD.*", "-ERR Unbalanced", "-ERR Unbalanced"),
        Rule("XSETID", "-ERR", "-ERR .* current max_deleted_entry_id"),
        Rule("XSETID", ours="-ERR .* current max_deleted_entry_id", diverges=True),
        Rule("B.*", "-ERR timeout is negative", "-ERR timeout is out of range"),
    ),
    Difference(
        "pop-priority",
        "As in 7.2, a blocked pop takes from its first key if several are filled at once.",
        Rule(r"B\w+POP\w*", r"\*\[", r"\*\[", when="woken", diverges=True),
    ),
]
# The sections of the page, and the targets that they apply to.
DIFFERENCES = [
    ("From Redis and Valkey", TARGETS, OWN),
    ("From Valkey 9.1", ("standalone", "proxy"), VALKEY),
    ("On the proxy ports of the single layout", ("proxy",), PROXY),
    ("From Redis 7.0, with `compatibility-version 7.0`", ("7.0",), REDIS_7_0),
]


def is_excluded(name: str) -> bool:
    return any(fnmatch(name, pattern) for patterns in EXCLUDED for pattern in patterns.split(", "))


def select(target: str, unwanted: list[str]) -> list[Difference]:
    entries = [entry for _, targets, entries in DIFFERENCES if target in targets for entry in entries]
    for pattern in unwanted:
        if not any(fnmatch(entry.name, pattern) for entry in entries):
            raise SystemExit(f"no difference of {target} is named {pattern}")
    return [entry for entry in entries if not any(fnmatch(entry.name, pattern) for pattern in unwanted)]
