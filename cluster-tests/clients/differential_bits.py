"""The commands on bits for differential.py: a family of generators beside those of differential_commands.py.

Strings are of all lengths at which a loop over words ends, and are often all zeros or all ones, so that a search passes over
much. Numbers lie around the borders of what an integer of so many bits holds.
"""
from differential_commands import ALL_KEYS, FAMILIES, TYPED, k, n, pick, rng, several

BITMAPS = [f"b{n}" for n in range(5)]
ALL_KEYS.update(BITMAPS)
LENGTHS = [0, 1, 2, 3, 7, 8, 9, 17, 31, 33, 40, 64, 65, 100, 300, 5000]


def bitmap():
    return pick(BITMAPS * 4, [k()], TYPED) if rng.random() < 0.2 else rng.choice(BITMAPS)


def string():
    length = rng.choice(LENGTHS)
    return rng.choice([bytes(length), b"\xff" * length, rng.randbytes(length), str(rng.randint(0, 10**6))])


def end():
    return n() if rng.random() < 0.1 else str(rng.randint(-400, 400))


def searched(command):
    ends = [end() for _ in range(rng.choice([0, 1, 2, 2, 2]))]
    return [*command, *ends, *rng.choice([[], [], ["BIT"], ["bit"], ["BYTE"], ["foo"], ["BIT", "x"]])]


def kind():
    if rng.random() < 0.04:
        return rng.choice(["u64", "i65", "u0", "i0", "x8", "", "U8", "i08", "u", "i-1", "u8x"])
    return rng.choice("ui") + str(rng.choice([1, 2, 7, 8, 9, 31, 32, 33, 57, 58, 62, 63, rng.randint(1, 63)]))


def offset():
    if rng.random() < 0.03:
        return rng.choice(["-1", "x", "#", "#-1", "4294967296", "##1", "#x", "-0", "1 "])
    return rng.choice(["", "", "#"]) + str(rng.randint(0, rng.choice([5, 20, 100, 700])))


def number():
    return n() if rng.random() < 0.05 else str(rng.choice([1, -1]) * rng.getrandbits(rng.choice([3, 7, 8, 16, 31, 32, 62, 63])))


def operation():
    return rng.choice([
        ["GET", kind(), offset()],
        [rng.choice(["SET", "set"]), kind(), offset(), number()],
        ["INCRBY", kind(), offset(), number()],
        ["OVERFLOW", rng.choice(["WRAP", "SAT", "FAIL", "fail", "FOO"] if rng.random() < 0.1 else ["WRAP", "SAT", "FAIL"])],
    ])


def fields():
    words = [word for _ in range(rng.choice([0, 1, 1, 2, 3, 6])) for word in operation()]
    return ["BITFIELD", bitmap(), *(words[:-1] if rng.random() < 0.03 else words)]


FAMILIES["bitmaps"] = [
    lambda: ["SET", bitmap(), string()],
    lambda: searched(["BITCOUNT", bitmap()]),
    lambda: searched(["BITPOS", bitmap(), rng.choice(["0", "1", "0", "1", "0", "1", "2", "x"])]),
    lambda: [rng.choice(["BITOP", "bitop"]), rng.choice(["AND", "or", "XOR", "NOT", "NAND"]), bitmap(), *several(bitmap, 1, 6)],
    fields,
    fields,
    lambda: ["BITFIELD_RO", bitmap(), *[word for _ in range(rng.randint(0, 3)) for word in ("GET", kind(), offset())]],
    lambda: ["BITFIELD_RO", bitmap(), *operation()],
    lambda: [rng.choice(["SETBIT", "GETBIT"]), bitmap(), offset(), rng.choice(["0", "1", "2"])],
    lambda: [rng.choice(["GET", "STRLEN", "DEL"]), bitmap()],
    lambda: ["OBJECT", "ENCODING", bitmap()],
]
