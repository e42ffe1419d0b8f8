"""Compares our replies with those that the valkey-search project has recorded from Redis Stack.

A case is outside the surface if we say that its feature is not supported. Rows are compared in order only where the
query defines one. If a LIMIT cuts rows that have no order, only their number is compared.
"""

import collections
import contextlib
import gzip
import importlib.util
import io
import math
import os
import pickle
import sys
from pathlib import Path

import valkey

REQUIRED = 0.99


class Answers(pickle.Unpickler):
    """Makes an empty exception of every class, so that the file can run no code."""

    def find_class(self, module, name):
        return type(name, (Exception,), {})


def same_value(ours, theirs):
    with contextlib.suppress(ValueError, TypeError):
        ours, theirs = float(ours), float(theirs)
        return math.isclose(ours, theirs, rel_tol=1e-5, abs_tol=1e-5) or (math.isnan(ours) and math.isnan(theirs))
    return ours == theirs


def same_row(ours, theirs):
    return ours.keys() == theirs.keys() and all(same_value(ours[name], theirs[name]) for name in ours)


def rows(words, reply):
    def fields(flat):
        return dict(zip(flat[::2], flat[1::2], strict=True))

    if words[0] == "ft.aggregate":
        return [fields(row) for row in reply[1:]]
    width = 3 if "withsortkeys" in words else 2
    return [{"key": key} | fields(row) for key, row in zip(reply[1::width], reply[width::width], strict=True)]


def agrees(case, reply):
    words = [str(word).lower() for word in case["cmd"]]
    if case["exception"] or isinstance(reply, Exception):
        return case["exception"] and isinstance(reply, Exception)
    if any(isinstance(row, Exception) for row in case["result"]):
        return False
    ours, theirs = rows(words, reply), rows(words, case["result"])
    if len(ours) != len(theirs) or (words[0] == "ft.search" and reply[0] != case["result"][0]):
        return False
    if "sortby" in words:
        return all(map(same_row, ours, theirs))
    if words[0] == "ft.search" and reply[0] > len(ours):
        return True
    return all(any(same_row(row, other) for other in theirs) for row in ours)


def main():
    folder = Path(sys.argv[1])
    spec = importlib.util.spec_from_file_location("data_sets", folder / "data_sets.py")
    data_sets = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(data_sets)
    client = valkey.Valkey("127.0.0.1", int(os.environ["SEARCH_PORT"]))
    counts, differences, loaded = collections.Counter(), collections.defaultdict(list), None
    for path in sorted(folder.glob("*-answers.pickle.gz")):
        with gzip.open(path) as file:
            cases = Answers(file).load()
        if isinstance(cases, dict):
            cases = cases["answers"]
        for case in cases:
            if case.get("excluded"):
                counts["without an answer"] += 1
                continue
            data = (case["data_set_name"], case["key_type"], None, case.get("schema_type", "default"))
            if data != loaded:
                client.flushall()
                with contextlib.redirect_stdout(io.StringIO()):
                    data_sets.load_data(client, *data)
                loaded = data
            try:
                reply = client.execute_command(*case["cmd"])
            except valkey.ResponseError as error:
                reply = error
            if isinstance(reply, Exception) and "is not supported" in str(reply):
                counts["outside the surface"] += 1
            elif agrees(case, reply):
                counts["agree"] += 1
            else:
                counts["differ"] += 1
                differences[case["testname"].split("[")[0]].append((case["cmd"], reply, case["result"]))
    for test, found in differences.items():
        print(f"{test}: {len(found)} differ")
        for example in found[:: math.ceil(len(found) / 4)]:
            print("    {!s:.200}\n        ours: {!s:.200}\n        theirs: {!s:.200}".format(*example))
    share = counts["agree"] / (counts["agree"] + counts["differ"])
    print(f"recorded: {dict(counts)}, {share:.2%} agree")
    sys.exit(share < REQUIRED)


main()
