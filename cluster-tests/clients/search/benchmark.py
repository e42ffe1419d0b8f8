"""Measures search beside faiss, and prints the tables of benches/RESULTS.md. Needs the packages faiss-cpu and numpy.

usage: PYTHONPATH=cluster-tests/clients python3 -m search.benchmark BINARY [vectors] [checkpoints]
"""

import json
import os
import select
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path

import faiss
import numpy

from harness import Command, Connection, Server, free_port, info, resident

DIM, HITS, QUERIES, ROUNDS = 384, 10, 200, 3
SIZES = (1000, 3000, 10_000, 30_000, 100_000)
CHECKPOINTS = 1_000_000
SERVER_CORE, CLIENT_CORE = sorted(os.sched_getaffinity(0))[:2]


class Subject:
    """A standalone server with one IO thread, on a core of its own."""

    def __init__(self, binary: str, root: str) -> None:
        os.sched_setaffinity(0, [SERVER_CORE])
        self.server = Server(
            binary, root, free_port(), ["--save", "", "--io-threads", "1", "--search-timeout", "60000"]
        )
        os.sched_setaffinity(0, [CLIENT_CORE])
        self.client = Connection(self.server.port, timeout=120)

    def cpu(self) -> float:
        threads = Path(f"/proc/{self.server.process.pid}/task").iterdir()
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9

    def load(self, commands: Iterable[Command]) -> None:
        rest = iter(commands)
        while batch := list(islice(rest, 1000)):
            self.client.pipeline(batch)

    def build(self, definition: str) -> str:
        """Creates the index `i` once in each round. Returns the cells for its CPU time and memory."""
        before, seconds, growth = resident(self.server.process.pid), [], 0
        for round_number in range(ROUNDS):
            if round_number > 0:
                self.client.call("FT.DROPINDEX", "i")
                time.sleep(1)
            start = self.cpu()
            self.client.call("FT.CREATE", "i", *definition.split())
            self.client.call("FT.SEARCH", "i", "*", "LIMIT", 0, 0)
            seconds.append(self.cpu() - start)
            growth = growth or resident(self.server.process.pid) - before
        counted = int(info(self.server.port)["used_memory_search_indexes"])
        return f"{statistics.median(seconds):.2f} s | {counted / 2**20:.1f} MiB | {growth / 2**20:.1f} MiB"

    def longest_get(self, query: Command | None) -> tuple[float, float]:
        """Repeats the query for two seconds. Returns its mean duration, and the longest GET on another connection."""
        other, longest, count, began = Connection(self.server.port), 0.0, 0, time.perf_counter()
        while time.perf_counter() < began + 2:
            self.client.send(query or ("BLPOP", "absent", 2))
            while not select.select([self.client.socket], [], [], 0)[0]:
                start = time.perf_counter()
                other.call("GET", "absent")
                longest = max(longest, time.perf_counter() - start)
            self.client.read()
            count += 1
        other.close()
        return (time.perf_counter() - began) / count, longest

    def print_delays(self, queries: dict[str, Command | None]) -> None:
        print("\n| Query | Duration | Longest `GET` |\n|---|--:|--:|")
        for name, query in queries.items():
            durations, delays = zip(*(self.longest_get(query) for _ in range(ROUNDS)), strict=True)
            duration = f"{statistics.median(durations) * 1e3:.0f} ms" if query else ""
            print(f"| {name} | {duration} | {statistics.median(delays) * 1e3:.1f} ms |", flush=True)


def per_query(clock: Callable[[], float], ask: Callable[[int], object]) -> float:
    start = clock()
    for number in range(QUERIES):
        ask(number)
    return (clock() - start) / QUERIES * 1e6


def embeddings(count: int) -> numpy.ndarray:
    """Unit vectors near a subspace of 32 dimensions. Uniform ones would be unfair to a graph."""
    random = numpy.random.default_rng(1)
    vectors = random.standard_normal((count, 32), "float32") @ random.standard_normal((32, DIM), "float32")
    vectors += random.standard_normal((count, DIM), "float32")
    return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


def measure_vectors(subject: Subject) -> None:
    faiss.omp_set_num_threads(1)
    queries, vectors = numpy.split(embeddings(QUERIES + SIZES[-1]), [QUERIES])
    flat, graph = faiss.IndexFlatIP(DIM), faiss.IndexHNSWFlat(DIM, 16, faiss.METRIC_INNER_PRODUCT)
    graph.hnsw.efSearch = 64

    def knn(number: int) -> Command:
        options = ("PARAMS", 2, "b", queries[number].tobytes(), "NOCONTENT", "DIALECT", 2)
        return ("FT.SEARCH", "i", f"*=>[KNN {HITS} @v $b]", *options)

    methods: list[tuple[Callable[[], float], Callable[[int], Iterable[int]]]] = [
        (time.process_time, lambda n: flat.search(queries[n : n + 1], HITS)[1][0]),
        (time.process_time, lambda n: graph.search(queries[n : n + 1], HITS)[1][0]),
        (subject.cpu, lambda n: [int(key[2:]) for key in subject.client.call(*knn(n))[1:]]),
    ]
    print(
        "| Vectors | faiss, flat | faiss, HNSW | Nuthatch | Build | Index | Resident growth |\n|--:" + "|--:" * 6 + "|"
    )
    for first, size in zip((0, *SIZES), SIZES, strict=False):
        flat.add(vectors[first:size])
        graph.add(vectors[first:size])
        subject.client.call("FLUSHALL")
        subject.load(("HSET", f"v:{n}", "v", vectors[n].tobytes()) for n in range(size))
        cells = subject.build(f"SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIM} DISTANCE_METRIC COSINE")
        rounds = [[per_query(*method) for method in methods] for _ in range(ROUNDS)]
        exact, near, ours = ({(n, int(hit)) for n in range(QUERIES) for hit in ask(n)} for _, ask in methods)
        scan, walk, own = map(statistics.median, zip(*rounds, strict=True))
        recalls = [len(exact & found) / len(exact) for found in (near, ours)]
        times = f"{scan:,.0f} µs | {walk:,.0f} µs ({recalls[0]:.3f}) | {own:,.0f} µs ({recalls[1]:.3f})"
        print(f"| {size:,} | {times} | {cells} |")
    subject.print_delays({"KNN": knn(0)})


def measure_checkpoints(subject: Subject) -> None:
    def checkpoint(n: int) -> Command:
        fields = {
            "thread": f"thread{n // HITS}",
            "ns": "root",
            "id": f"{n * 2654435761:026x}",
            "step": n % HITS,
            "ts": n,
        }
        return ("JSON.SET", f"checkpoint:{n}", "$", json.dumps(fields))

    def ask(number: int) -> None:
        query = f"(@thread:{{thread{number * 499}}} @ns:{{root}})"
        assert subject.client.call("FT.SEARCH", "i", query, "SORTBY", "id", "DESC", "DIALECT", 2)[0] == HITS

    subject.load(map(checkpoint, range(CHECKPOINTS)))
    fields = "$.thread AS thread TAG $.ns AS ns TAG $.id AS id TAG $.step AS step NUMERIC $.ts AS ts NUMERIC"
    cells = subject.build(f"ON JSON PREFIX 1 checkpoint: SCHEMA {fields}")
    cpu = statistics.median(per_query(subject.cpu, ask) for _ in range(ROUNDS))
    print("\n| Tag query | Build | Index | Resident growth |\n|--:|--:|--:|--:|")
    print(f"| {cpu:.0f} µs | {cells} |")
    subject.print_delays(
        {
            "None": None,
            "A numeric range": ("FT.SEARCH", "i", "@step:[3 4]", "SORTBY", "ts"),
            "A negation": ("FT.SEARCH", "i", "-@thread:{thread1}"),
            "An infix of a tag": ("FT.SEARCH", "i", "@id:{*abc*}", "DIALECT", 2),
            "All, sorted by a tag": ("FT.SEARCH", "i", "*", "SORTBY", "id"),
            "`GROUPBY` over 100,000": ("FT.AGGREGATE", "i", "@step:[0 0]", "GROUPBY", 1, "@ns", "REDUCE", "COUNT", 0),
        }
    )


def main() -> None:
    binary, *names = sys.argv[1:]
    for name, measure in (("vectors", measure_vectors), ("checkpoints", measure_checkpoints)):
        if name in names or not names:
            with tempfile.TemporaryDirectory(prefix="nuthatch-search-") as root:
                subject = Subject(os.path.abspath(binary), root)
                measure(subject)
                subject.server.kill()


main()
