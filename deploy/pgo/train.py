#!/usr/bin/env python3
"""Runs a mixed workload on a server, for a profile-guided build.

usage: train.py BINARY [REQUESTS]

The compiler optimises for size what never runs here, so each fast path needs a line in MIX or a step below.
Any error reply fails the training: a profile of refusals would be worthless.
"""

import contextlib
import json
import os
import random
import re
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

# Weights and requests. $k is a skewed key number, the same throughout a line.
MIX = """
400 GET s:$k
120 SET s:$k $value EX 3600
40 SET s:$k $short
15 SET t:$k $short PX 300 NX
15 MGET {$k}a {$k}b {$k}c
5 MSET {$k}a $value {$k}b $short
30 INCR n:$k
8 EXISTS s:$k; TTL s:$k; EXPIRE s:$k 600; DEL s:$k
2 APPEND a:$k $short; GETRANGE a:$k 0 9; SETBIT b:$k $n 1; BITCOUNT b:$k
25 HSET h:$k f$n $short; HGET h:$k f$n
4 HINCRBY h:$k count 1; HMGET h:$k count f$n; HEXPIRE h:$k 60 FIELDS 1 f$n; HDEL h:$k f$n; HGETALL h:$n
15 LPUSH l:$k $short; RPUSH l:$k $short; LPOP l:$k
4 LRANGE l:$k 0 49; LTRIM l:$k 0 499; RPUSH q:$k $value; BRPOP q:$k 0.01
12 SADD {$k}set m$n; SISMEMBER {$k}set m$n; SADD {$k}ids $n
2 SRANDMEMBER {$k}set 9; SPOP {$k}set; SINTERCARD 2 {$k}set {$k}ids; SUNION {$k}set {$k}ids
15 ZADD z:$k $n m$n; ZINCRBY z:$k 1.5 m$n; ZSCORE z:$k m$n
5 ZRANGE z:$k 0 19 WITHSCORES; ZRANGEBYSCORE z:$k $n +inf LIMIT 0 9; ZRANK z:$k m$n; ZPOPMIN z:$k
6 XADD x:$k MAXLEN ~ 300 * body $short; XREVRANGE x:$k + - COUNT 5; XREAD COUNT 5 STREAMS x:$k 0
2 PFADD p:$k $short $n; PFCOUNT p:$k; BF.ADD f:$k $n; BF.EXISTS f:$k $n
1 GEOADD g:$k 13.$n 52.$n m$n; GEOSEARCH g:$k FROMLONLAT 13.5 52.5 BYRADIUS 9 km
5 JSON.SET j:$k $ $json; JSON.GET j:$k; JSON.GET j:$k $.tags[*]
6 MULTI; INCR n:$k; EXPIRE n:$k 60; EXEC
12 EVAL redis.call('SET',KEYS[1],ARGV[1])return(redis.call('GET',KEYS[1])) 1 s:$k $short
4 PUBLISH news $short; PING
1 SCAN $n MATCH s:1* COUNT 20
"""
SEARCH = """
10 HSET doc:$n text $json tag t$k price $n vector $vector
1 FT.SEARCH index @tag:{t$k} LIMIT 0 5; FT.SEARCH index user$n|order SORTBY price LIMIT 0 5
1 FT.SEARCH index $nearest PARAMS 2 v $vector NOCONTENT DIALECT 2
"""
SCHEMA = "text TEXT tag TAG price NUMERIC vector VECTOR FLAT 6 TYPE FLOAT32 DIM 128 DISTANCE_METRIC COSINE"
# Each client's pipeline, in lines.
DEPTHS = [1, 1, 1, 1, 4, 16, 16, 64]


def document(rng: random.Random) -> bytes:
    tags = [f"order {rng.randrange(99)}" for _ in range(rng.randrange(30))]
    return json.dumps({"name": f"user{rng.randrange(999)}", "score": rng.random(), "tags": tags}).encode()


VALUES: dict[str, Callable[[random.Random], bytes]] = {
    "$value": lambda rng: rng.choice([document(rng), rng.randbytes(int(rng.lognormvariate(6, 1.6)))]),
    "$short": lambda rng: rng.randbytes(rng.randrange(2, 24)).hex().encode(),
    "$json": document,
    "$vector": lambda rng: struct.pack("128f", *(rng.random() for _ in range(128))),
    "$nearest": lambda _: b"*=>[KNN 5 @vector $v]",
}


def fill_in(line: str, rng: random.Random) -> list[list[bytes]]:
    line = line.replace("$k", str(int(1_000_000 ** rng.random())))
    line = re.sub(r"\$n\b", lambda _: str(rng.randrange(3000)), line)
    return [[VALUES[word](rng) if word in VALUES else word.encode() for word in one.split()] for one in line.split(";")]


class Client:
    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        plain = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.socket = tls.wrap_socket(plain, server_hostname="localhost") if tls else plain
        self.replies = self.socket.makefile("rb")

    def read(self) -> bytes:
        line = self.replies.readline()
        if line[:1] in (b"", b"-"):
            raise OSError(f"the server answered {line!r}")
        if line.startswith(b"*"):
            return b" ".join([self.read() for _ in range(int(line[1:]))])
        if line.startswith(b"$") and int(line[1:]) >= 0:
            return self.replies.read(int(line[1:]) + 2)[:-2]
        return line[1:-2]

    def pipeline(self, requests: list[list[bytes]]) -> list[bytes]:
        encoded = bytearray()
        for words in requests:
            encoded += b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        self.socket.sendall(encoded)
        return [self.read() for _ in requests]


def call(port: int, line: str) -> str:
    return Client(port).pipeline([line.encode().split()])[0].decode()


def until(port: int, line: str, expected: str) -> None:
    for _ in range(1200):
        with contextlib.suppress(OSError):
            if re.search(expected, call(port, line)):
                return
        time.sleep(0.1)
    sys.exit(f"train: {line} did not come to match {expected!r}")


def load(port: int, requests: int, mix: str = MIX, tls: ssl.SSLContext | None = None) -> None:
    rows = [row.split(" ", 1) for row in mix.strip().splitlines()]
    lines = [line for weight, line in rows for _ in range(int(weight))]

    def run(depth: int, seed: float) -> None:
        client = Client(port, tls)
        rng = random.Random(seed)
        for _ in range(max(requests // len(DEPTHS) // depth, 1)):
            client.pipeline([words for line in rng.choices(lines, k=depth) for words in fill_in(line, rng)])

    with ThreadPoolExecutor(len(DEPTHS)) as pool:
        list(pool.map(run, DEPTHS, [random.random() for _ in DEPTHS]))


def fill(port: int, requests: int) -> None:
    """Writes new keys, so that the cache evicts."""
    load(port, requests, "1 SET s:$n$n $value EX 600")


def load_memcached(port: int, requests: int) -> None:
    client = Client(port)
    for number in range(requests // 4):
        client.socket.sendall(b"set m%d 1 60 5\r\nhello\r\nget m%d m0\r\nmg m1 v f\r\nmn\r\n" % (number, number))
        while (line := client.replies.readline()) != b"MN\r\n":
            if not line or b"ERROR" in line:
                raise OSError(f"the Memcached port answered {line!r}")


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextlib.contextmanager
def server(directory: str, port: int, options: str) -> Iterator[None]:
    common = f"server --bind 127.0.0.1 --port {port} --io-threads 3 --loglevel warning --shutdown-timeout 1"
    with subprocess.Popen([BINARY, *common.split(), "--dir", directory, *options.split()], cwd=directory) as process:
        try:
            until(port, "INFO persistence", r"\bloading:0")
            yield
        finally:
            # The counters are written at a regular exit.
            process.terminate()
    if process.returncode != 0:
        sys.exit(f"train: the server ended with status {process.returncode}")


def train_standalone(directory: str, requests: int) -> None:
    port, tls_port, memcached_port = free_ports(3)
    certify = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
    subprocess.run(certify.split(), cwd=directory, check=True, capture_output=True)
    tls = f"--tls-port {tls_port} --tls-cert-file cert.pem --tls-key-file key.pem --tls-auth-clients no"
    with server(directory, port, f"{tls} --memcached-port {memcached_port}"):
        subscriber = Client(port)
        subscriber.pipeline([[b"SUBSCRIBE", b"news"]])
        load(port, 2 * requests)
        load(tls_port, requests // 4, tls=ssl.create_default_context(cafile=f"{directory}/cert.pem"))
        load_memcached(memcached_port, requests // 4)
        call(port, f"FT.CREATE index PREFIX 1 doc: SCHEMA {SCHEMA}")
        load(port, requests // 40, SEARCH)
        call(port, "FT.DROPINDEX index DD")
        call(port, "SAVE")
    for options in ["allkeys-lru --appendonly yes", "allkeys-lfu --appendonly yes --value-compression yes"]:
        with server(directory, port, f"--maxmemory 40mb --maxmemory-policy {options}"):
            fill(port, requests // 4)
            load(port, requests // 4)


def train_cluster(directory: str, requests: int) -> None:
    ports = free_ports(9)
    primary, replica, other = ports[:3]
    with contextlib.ExitStack() as stack:
        for port, bus, proxy in zip(ports[:3], ports[3:6], ports[6:], strict=True):
            options = f"--cluster-enabled yes --cluster-port {bus} --proxy-port {proxy} --proxy-timeout 60000"
            options += " --cluster-failover-timeout 30000 --memory-limit 160mb --maxmemory-policy allkeys-adaptive"
            stack.enter_context(server(tempfile.mkdtemp(dir=directory), port, options))
        call(primary, "CLUSTER ADDSLOTSRANGE 0 16383")
        for port, bus in zip(ports[1:3], ports[4:6], strict=True):
            call(primary, f"CLUSTER MEET 127.0.0.1 {port} {bus}")
            until(port, "CLUSTER INFO", "cluster_state:ok")
        fill(primary, requests)
        until(replica, f"CLUSTER REPLICATE {call(primary, 'CLUSTER MYID')}", "OK")
        until(primary, "CLUSTER SLOTS", f" {replica} ")
        fill(primary, requests // 2)
        load(primary, 2 * requests)
        call(primary, f"CLUSTER MIGRATESLOTS SLOTSRANGE 0 8191 NODE {call(other, 'CLUSTER MYID')}")
        until(other, "CLUSTER NODES", "myself.* 0-8191")
        load(ports[-1], requests)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    BINARY = os.path.abspath(sys.argv[1])
    random.seed(1)
    for train in (train_standalone, train_cluster):
        with tempfile.TemporaryDirectory() as scratch:
            train(scratch, int(sys.argv[2]) if len(sys.argv) == 3 else 200_000)
