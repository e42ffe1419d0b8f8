"""Sends random text, meta and binary requests to memcached and to the Memcached port, and compares the replies.

usage: python3 -m memcached_differential BINARY FIRST_SEED SEEDS

Tokens are compared by the order in which they first appear, and remaining times to the nearest 1,000 s.
"""

import atexit
import base64
import random
import re
import socket
import struct
import subprocess
import sys
import tempfile

from harness import Server, free_port, wait

STEPS = 300
KEYS = [b"a", b"b", b"{c}", b"k" * 250]
# No counter is above 2**63: Debian's memcached would look for a minus sign past its end.
DATA = [b"", b"0", b"7", b"10", b"99", b"9" * 25, b"-1", b"x", b"two\r\nlines", b"y" * 20000]
# The last two are a relative time at its limit, and a Unix time in the past.
TIMES = [0, 0, 10000, 50000, 2592000, 2592001]
STEP_SIZES = [0, 1, 3, 100, 2**64 - 1]
HEADER = struct.Struct(">BBHBBHIIQ")
# Stands for the item's token at the server that gets the request.
TOKEN = 2**63 + 12345
WRONG_TOKEN = 2**62
NOOP = 0x0A
COUNTING = re.compile(rb"incr|decr|ma |\x80[\x05\x06\x15\x16]")
# Depending on its references, memcached changes a counter in place, which pads it and keeps its lease, or replaces it.
OPTIONAL = re.compile(rb"^VA \d+| [WXZ]| +(?=\r\n)")


class Side:
    """One server, with a text connection and a binary one."""

    def __init__(self, port):
        self.text, self.binary = (socket.create_connection(("127.0.0.1", port), timeout=60) for _ in range(2))
        for connection in self.text, self.binary:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.packets = self.binary.makefile("rb")
        self.tokens = {0: 0}

    def ordinal(self, token):
        return self.tokens.setdefault(int(token), len(self.tokens))

    def token(self, key):
        found = re.match(rb"HD c(\d+)", self.exchange(b"mg %s c\r\n" % key))
        return int(found[1]) if found else WRONG_TOKEN

    def exchange(self, request):
        self.text.sendall(request + b"mn\r\n")
        reply = b""
        while not reply.endswith(b"MN\r\n"):
            piece = self.text.recv(1 << 16)
            assert piece, f"closed after {request[:200]}"
            reply += piece
        return reply

    def run(self, key, request):
        for encode in (lambda token: token.to_bytes(8, "big")), (lambda token: b"%d" % token):
            if encode(TOKEN) in request:
                request = request.replace(encode(TOKEN), encode(self.token(key)))
        if request.startswith(b"\x80"):
            return self.run_binary(request)
        reply = self.exchange(request)
        reply = re.sub(rb"(VALUE \S+ \d+ \d+ | c)(\d+)", lambda m: m[1] + b"%d" % self.ordinal(m[2]), reply)
        return re.sub(rb" t(\d+)", lambda m: b" t%d" % round(int(m[1]), -3), reply)

    def run_binary(self, request):
        self.binary.sendall(request + packet(NOOP))
        replies = []
        while True:
            *fields, token = HEADER.unpack(self.packets.read(HEADER.size))
            body = self.packets.read(fields[6])
            if fields[1] == NOOP:
                return replies
            replies.append((fields, self.ordinal(token), body))


def packet(opcode, key=b"", extras=b"", value=b"", token=0):
    length = len(extras) + len(key) + len(value)
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, length, 99, token) + extras + key + value


def classic(rng, key):
    data, time, flags = rng.choice(DATA), rng.choice([*TIMES, -1]), rng.choice([0, 5, 2**32 - 1])
    keys = b" ".join(rng.choices(KEYS, k=rng.randint(1, 4)))
    silence = rng.choice([b"", b"", b" noreply"])
    store = rng.choice([b"set", b"set", b"add", b"replace", b"append", b"prepend"])
    token = rng.choice([TOKEN, TOKEN, WRONG_TOKEN])
    return rng.choice(
        [
            *[b"%s %s %d %d %d%s\r\n%s\r\n" % (store, key, flags, time, len(data), silence, data)] * 3,
            b"cas %s %d %d %d %d%s\r\n%s\r\n" % (key, flags, time, len(data), token, silence, data),
            b"%s %s\r\n" % (rng.choice([b"get", b"gets"]), keys),
            b"%s %d %s\r\n" % (rng.choice([b"gat", b"gats"]), time, keys),
            b"%s %s %d%s\r\n" % (rng.choice([b"incr", b"decr"]), key, rng.choice(STEP_SIZES), silence),
            b"touch %s %d%s\r\n" % (key, time, silence),
            b"delete %s%s\r\n" % (key, silence),
            rng.choice([b"bogus\r\n", b"incr a x\r\n", b"touch a x\r\n", b"delete %s\r\n" % (b"k" * 251)]),
        ]
    )


def meta(rng, key):
    data, time = rng.choice(DATA), rng.choice(TIMES[:-1])
    token = b"C%d" % rng.choice([TOKEN, TOKEN, WRONG_TOKEN])
    step = b"D%d" % rng.choice(STEP_SIZES)
    command, choices = rng.choice(
        [
            (b"mg", [b"v", b"c", b"f", b"s", b"t", b"u", b"T%d" % time, b"N%d" % time, b"R20000"]),
            (b"ms", [b"F3", b"T%d" % time, token, b"M" + rng.choice([b"S", b"E", b"R", b"A", b"P"])]),
            (b"md", [token, b"I", b"T%d" % time]),
            (b"ma", [b"v", b"t", b"c", step, b"J5", b"N%d" % time, rng.choice([b"MI", b"MD"])]),
        ]
    )
    # memcached repeats a key in the encoding with which its item was stored, so only one key is ever encoded.
    choices += [b"q", b"Oabc", b"b" if key == b"b" else b"k"]
    flags = rng.sample(choices, rng.randint(0, 5))
    # Debian's memcached answers a quiet `ma` that creates its counter.
    if command == b"ma" and b"q" in flags:
        flags = [flag for flag in flags if not flag.startswith(b"N")]
    if b"b" in flags:
        key = base64.b64encode(key)
    if command == b"ms":
        return b"ms %s %d %s\r\n%s\r\n" % (key, len(data), b" ".join(flags), data)
    return b"%s %s %s\r\n" % (command, key, b" ".join(flags))


def binary(rng, key):
    data, time, token = rng.choice(DATA), rng.choice(TIMES), rng.choice([0, 0, 0, TOKEN, WRONG_TOKEN])
    counter = struct.pack(">QQI", rng.choice(STEP_SIZES), 5, rng.choice([0, 10000, 2**32 - 1]))
    return rng.choice(
        [
            packet(rng.choice([0x00, 0x09, 0x0C, 0x0D]), key),
            packet(rng.choice([0x01, 0x02, 0x03, 0x11, 0x12, 0x13]), key, struct.pack(">II", 9, time), data, token),
            packet(rng.choice([0x04, 0x14]), key, token=token),
            packet(rng.choice([0x05, 0x06, 0x15, 0x16]), key, counter, token=token),
            packet(rng.choice([0x0E, 0x0F, 0x19, 0x1A]), key, b"", data, token),
            packet(rng.choice([0x1C, 0x1D, 0x1E]), key, struct.pack(">I", time)),
        ]
    )


def compare(seed, ports):
    rng = random.Random(seed)
    sides = [Side(port) for port in ports]
    for side in sides:
        for key in KEYS:
            side.exchange(b"delete %s\r\n" % key)
    history = []
    for _ in range(STEPS):
        key = rng.choice(KEYS)
        first = rng.choice([classic, meta, binary])(rng, key)
        is_counted = COUNTING.match(first)
        for request in first, b"mg %s f c t v\r\n" % key:
            theirs, ours = (side.run(key, request) for side in sides)
            if is_counted and request is not first:
                theirs, ours = (OPTIONAL.sub(b"", reply) for reply in (theirs, ours))
            history.append(f"{request[:320]} -> {str(theirs)[:400]}")
            if theirs != ours:
                text = "\n".join([f"seed {seed}:", *history[-8:], f"Nuthatch: {str(ours)[:400]}"])
                print(re.sub(r"(\w)\1{20,}", r"\1...", text))
                return False
        if is_counted:
            for side in sides:
                side.exchange(b"replace %s 0 0 2\r\n42\r\n" % key)
    return True


def main():
    program, first, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    ports = [free_port()]
    # Its background threads can undo a change of an item's lease.
    options = f"-l 127.0.0.1 -p {ports[0]} -U 0 -u nobody -o no_lru_maintainer,no_lru_crawler"
    peer = subprocess.Popen(["memcached", *options.split()])
    atexit.register(peer.kill)
    wait("memcached listens", lambda: socket.create_connection(("127.0.0.1", ports[0])))
    with tempfile.TemporaryDirectory() as root:
        ports.append(free_port())
        server = Server(program, root, free_port(), ["--memcached-port", str(ports[1])])
        failed = [seed for seed in range(first, first + count) if not compare(seed, ports)]
        server.kill()
    print(f"memcached: {count - len(failed)} of {count} programs of {STEPS} requests agree")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
