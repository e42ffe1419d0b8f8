"""The accepted differences, and the commands that are not compared. COMPATIBILITY.md is generated from both."""

from fnmatch import fnmatch

from .accepted import TARGETS, Difference, Rule
from .replies import as_number, busy_consumers, leaves, sorted_entries, without, without_largest

# Valkey lacks these, so only Redis 8.8 is their oracle.
REDIS_ONLY = ("DELEX", "DIGEST", "INCREX", "XACKDEL", "XDELEX", "XCFGSET", "XNACK")
VALKEY_ONLY = ("CLIENT CAPA", "DELIFEQ", "SCRIPT SHOW")
EXCLUDED = {
    "JSON.*, BF.*, LMOVEM, BLMOVEM, SDIFFCARD, SUNIONCARD, CLIENT MAINT_NOTIFICATIONS": "The peers' builds lack them.",
    "XIDMPRECORD": "Its result depends on the time.",
    "CLIENT AFTER, CLIENT DURABILITY, CLIENT POSITION, CLIENT STALENESS, MEMORY INSIGHT": "Only Nuthatch has them.",
    "FT.*": "Neither peer is installed with search. Recorded answers of Redis Stack are compared instead.",
    "MC.*": "They are internal to the Memcached port, which is compared with memcached.",
    "* HELP, LOLWUT, LATENCY DOCTOR, MEMORY DOCTOR": "They have their own texts.",
    "INFO, ROLE, COMMAND COUNT, COMMAND DOCS, COMMAND INFO, COMMAND LIST, ACL CAT, MODULE LIST": (
        "They describe the server."
    ),
    "HOTKEYS *, LATENCY *, SLOWLOG *, COMMANDLOG *, MEMORY *STATS, ACL LOG, MONITOR": "They report measurements.",
    "CLUSTER*, MIGRATE, REPLICAOF, SLAVEOF, FAILOVER, *SYNC, REPLCONF": "They involve other servers.",
    "SHUTDOWN, SAVE, BGSAVE, BGREWRITEAOF, CONFIG REWRITE, DEBUG, PFSELFTEST": "They act on the process or its files.",
    "CLIENT REPLY, SCRIPT DEBUG": "The test expects one reply to each command.",
}
REDIS_STREAM_FIELDS = b"nacked-count idmp-duration idmp-maxsize pids-tracked iids-tracked iids-added iids-duplicates"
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
        "A missing ACL file, and wrong arguments of `CLIENT`, `CONFIG` and `FUNCTION LOAD`, can get other error texts.",
        Rule("FUNCTION LOAD", "-ERR Unknown option", "-ERR Unknown option"),
        Rule("CLIENT (LIST|KILL)", "-ERR", "-ERR (Invalid client ID|DB number|client-id)"),
        Rule("ACL (LOAD|SAVE)", "-ERR .* ACL file", "-ERR .* ACL file"),
        Rule(r"CLIENT PAUSE \S* \S* .*", ours="-ERR syntax"),
        Rule("CONFIG SET NOTIFY-KEYSPACE-EVENTS", view="(oca)?STIV"),
    ),
    Difference("empty-channel", "The pattern `*` also matches a channel with an empty name.", Rule("PUBLISH ")),
    Difference(
        "repeated-streams",
        "A blocked reader gets a stream once, even if it has named it twice.",
        Rule(r"XREAD\w* .*BLOCK .*STREAMS (\S+ )*(?P<key>[A-Z]\S+) (\S+ )*(?P=key)"),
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
        Rule("X.*", view=lambda frame: leaves(frame, without_largest), when="script"),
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
        "`XGROUP DESTROY` counts as a change for `WATCH`. "
        "It, `XGROUP CREATE` and `XSETID` invalidate a tracked stream.",
        Rule("XGROUP DESTROY", when="watched"),
        Rule("XGROUP (CREATE|DESTROY)|XSETID", when="tracked"),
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
        "reloaded-encodings",
        "A server that loads or copies a key chooses its encoding again, so a restart or failover can change that. "
        "As in the peers, a `listpack` stores a score of `-0` as `0`.",
        Rule("OBJECT ENCODING", r"\$", r"\$", when="moved"),
        Rule(r"B?Z\w+", view=r"(?<=[$,])-(?=0[] ]|0$)", when="moved"),
    ),
    Difference(
        "claim-order",
        "`XREADGROUP CLAIM` works as in Redis 8.8, but orders equally idle or released entries by ID. A blocked "
        "consumer looks for idle entries every 100 ms.",
        Rule("XREADGROUP .*COUNT .*CLAIM 0"),
        Rule("XREADGROUP .*CLAIM", view=sorted_entries),
    ),
    # The programs do not reach the following.
    Difference("bitfield-overflow", "`BITFIELD` refuses an offset that overflows 64 bits, where Redis wraps around."),
    Difference("set-encoding", "A set stays a `hashtable` after a large `SPOP`, where Redis may make it a `listpack`."),
    Difference(
        "stream-format",
        "Files and `MIGRATE` write streams in the format of 7.0, which sets a consumer's active time to its seen time. "
        "In these and on a Redis replica, Redis shows entries released by `XNACK` under a consumer without a name.",
    ),
    Difference(
        "ignored-options",
        "`SHUTDOWN FAILOVER` and `CLUSTER SETSLOT ... TIMEOUT` are accepted and change nothing: a primary always hands "
        "over, and replicas learn of slots from the topology.",
    ),
    Difference(
        "expired-data",
        "No reply shows or counts an expired key or field. The peers count expired fields in `HLEN`, and their "
        "`RANDOMKEY` returns an expired key while writes are paused. `SCAN` removes the expired keys that it "
        "passes, also in a transaction or script. A write to a hash whose fields have all expired deletes the key "
        "first, as active expiry would have.",
    ),
    Difference(
        "replication-stream",
        "A Redis replica and the append log get each change as basic commands, not in the peers' words. For "
        "example, `LMOVE` becomes a push and a pop in one transaction.",
    ),
    Difference(
        "counters",
        "`rdb_changes_since_last_save` counts each changed element. A blocked command is counted when it starts. "
        "`lazyfreed_objects` leaves out flushes, and `LATENCY` has no `expire-cycle` event.",
    ),
    Difference(
        "memory-figures",
        "`MEMORY USAGE` and `used_memory_lua` describe Nuthatch's own structures. A connection has no reply "
        "buffer of its own.",
    ),
    Difference(
        "client-fields",
        "`CLIENT LIST` has its newer fields at the end of the line, in the order in which Nuthatch gained them.",
    ),
    Difference(
        "debug-commands",
        "The subcommands of `DEBUG` and `PFDEBUG` for the peers' internals are missing, or show less.",
    ),
    Difference(
        "function-load",
        "`FUNCTION LOAD` takes about 0.5 ms, because each library is first run in a new interpreter.",
    ),
    Difference("fixed-ports", "In a cluster, `CONFIG SET` cannot change a port."),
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
        "`ACL LIST` and `ACL GETUSER` show databases only for users with a database rule. Such users cannot run "
        "administrative commands.",
        Rule("ACL (LIST|GETUSER)", view=r"( \$databases)? \$?alldbs"),
    ),
    Difference(
        "readonly",
        "As in Redis, a standalone server refuses `READONLY` and `READWRITE`.",
        Rule("READONLY|READWRITE", r"\+OK", "-ERR This instance has cluster support disabled"),
    ),
    Difference(
        "nested-multi",
        "As in Redis, `MULTI` and `WATCH` in a transaction fail without aborting it, and `CLIENT REPLY` is queued.",
        Rule("MULTI|WATCH", when="transaction"),
    ),
    Difference(
        "argument-checks",
        "As in Redis, `CLIENT UNBLOCK` refuses surplus arguments, and `GETEX` checks the key before its expiry time. "
        "`SCAN` takes any `TYPE`, and a cursor may be negative but not start with a space.",
        Rule("BITCOUNT", "-ERR syntax", "-ERR value is not"),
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
    Difference(
        "group-lag",
        "As in Redis 8.8, `ENTRIESREAD` is at most the number of entries added, and a group's lag leaves out trimmed "
        "entries and is never negative.",
        Rule("XINFO", view=lambda frame: without(frame, b"lag entries-read")),
    ),
    Difference(
        "repeated-filters",
        "Every `NOT-` filter of `CLIENT KILL` and `CLIENT LIST` applies. Valkey takes the last of each kind.",
    ),
    Difference("volatile-items", "`INFO keyspace` has Redis's `subexpiry` instead of `keys_with_volatile_items`."),
    Difference("import-mode", "`import-mode` has no effect, and `CLIENT IMPORT-SOURCE` is missing."),
    Difference(
        "future-payloads",
        "`RESTORE` takes the known types of RDB versions below 160, whatever `rdb-version-check` says.",
    ),
    Difference(
        "polygon-order",
        "Without `ASC` or `DESC`, `GEOSEARCH BYPOLYGON` returns its members in another order.",
    ),
    Difference("prefix-limit", "A tracking client can have at most 1,024 prefixes."),
    Difference(
        "request-parsing",
        "As in Redis, the two bytes after a bulk string are not checked, and a closing quote must end its word.",
    ),
]
REDIS_8_8 = [
    Difference("cursors", "A cursor may not be empty or start with a space.", Rule(r".SCAN \S+ (_1|-1|)")),
    Difference(
        "event-classes",
        "`notify-keyspace-events` refuses the classes `o`, `c` and `a`.",
        Rule("CONFIG SET NOTIFY-KEYSPACE-EVENTS (ABC|NAN)"),
    ),
    Difference(
        "redis-errors",
        "The errors for an unbalanced `XREAD` and for a truncated payload of `RESTORE` have Valkey's texts.",
        Rule("XREAD", "-ERR Unbalanced", "-ERR Unbalanced"),
    ),
    Difference(
        "lenient-arguments",
        "As in Valkey, `BITCOUNT` takes a start alone, and `HSETEX` takes `NX` and `XX`. `redis.acl_check_cmd` does "
        "not count arguments.",
        Rule(r"HSETEX .* [NX]X"),
    ),
    Difference("subscribe-when-full", "As in Valkey, clients can subscribe when memory is full."),
    Difference(
        "stream-info",
        "`XINFO STREAM` has no `nacked-count`, and shows the fields of idempotent producers only if there are any.",
        Rule("XINFO STREAM", view=lambda frame: without(frame, REDIS_STREAM_FIELDS, keep_names=False)),
    ),
    Difference(
        "msetex-events", "As in Valkey, `MSETEX` causes `set` before `expire`.", Rule("MSETEX", when="notifications")
    ),
    Difference(
        "error-order",
        "An `INCREX` with several faults may name another of them.",
        Rule("INCREX", "-ERR|-WRONGTYPE", "-ERR|-WRONGTYPE"),
    ),
    Difference(
        "claim-with-history",
        "`XREADGROUP CLAIM` applies to each stream with the ID `>`. Redis ignores it if any stream has another ID.",
        Rule(r"XREADGROUP .*CLAIM .*STREAMS .* \d\S*"),
    ),
    Difference(
        "bad-digest",
        "`SET ... GET` with a malformed digest answers only with the error. Redis first sends the old value.",
        Rule(r"SET .*IFD(EQ|NE) (?!\w{16}( |$)).*GET"),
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
    Difference(
        "proxy-process",
        "`SYNC` is refused, and so is `DEBUG RELOAD` if the primary has replicas. `WAIT` and `min-replicas-to-write` "
        "count those replicas.",
    ),
    Difference(
        "proxy-queueing",
        "The entry node queues a transaction, so `OOM` and `BUSY` come at `EXEC`, also for one that only reads.",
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
        "As in 7.2, consumers have an active time and exist from their first request. Group lag is as in 8.8.",
        Rule("XINFO", view=lambda frame: without(frame, b"inactive active-time lag entries-read", keep_names=False)),
        Rule("XINFO", view=busy_consumers),
        Rule("XINFO GROUPS", view=r"consumers :\d+"),
        Rule("XGROUP CREATECONSUMER", ":1", ":0"),
    ),
    Difference(
        "ranges",
        "Arguments are checked as in 7.4. `LREM` and `LPOS` refuse -2^63, `XSETID` refuses an ID below a deleted one, "
        "`BITCOUNT` takes a start alone, `ZRANK` takes an option, and `XREAD` takes the ID `+`.",
        Rule(rf"LREM \S+ {-(2**63)}|LPOS .*RANK {-(2**63)}|XREAD.* \+|Z(REV)?RANK \S* \S* .*"),
        Rule("XREAD.*", "-ERR Unbalanced", "-ERR Unbalanced"),
        Rule("BITCOUNT|BITPOS", ours="-ERR (syntax|value is not)"),
        Rule(r"BITCOUNT \S+ \S*$"),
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
    ("From Redis 8.8", ("8.8",), REDIS_8_8),
    ("On the proxy ports of the single layout", ("proxy",), PROXY),
    ("From Redis 7.0, with `compatibility-version 7.0`", ("7.0",), REDIS_7_0),
]


def is_excluded(target: str, name: str) -> bool:
    if name in (VALKEY_ONLY if target == "8.8" else REDIS_ONLY):
        return True
    return any(fnmatch(name, pattern) for patterns in EXCLUDED for pattern in patterns.split(", "))


def select(target: str, unwanted: list[str]) -> list[Difference]:
    entries = [entry for _, targets, entries in DIFFERENCES if target in targets for entry in entries]
    for pattern in unwanted:
        if not any(fnmatch(entry.name, pattern) for entry in entries):
            raise SystemExit(f"no difference of {target} is named {pattern}")
    return [entry for entry in entries if not any(fnmatch(entry.name, pattern) for pattern in unwanted)]
