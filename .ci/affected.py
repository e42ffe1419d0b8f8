#!/usr/bin/env python3
"""Reads changed paths, and prints the checks that affected.toml names for them.

usage: .ci/changed | .ci/affected.py [DEFERRED]

Every affected part gets its first check before any gets its second, because a run may not have time for all.
The checks in the file DEFERRED come last, if the table still has them.
"""

import re
import subprocess
import sys
import tomllib
from itertools import chain, zip_longest
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Documents, unit tests and fixtures cannot change what the server does.
WITHOUT_EFFECT = re.compile(r"\.md$|tests\.rs$|/tests/|^docs/|^benches/|^cluster-tests/(fuzz|released)/")


def matches(pattern: str, paths: list[str]) -> bool:
    return any(re.match(pattern, path) and not WITHOUT_EFFECT.search(path) for path in paths)


def main() -> None:
    changed = sys.stdin.read().splitlines()
    tracked = subprocess.check_output(["git", "ls-files"], cwd=HERE.parent, text=True).splitlines()
    affected = []
    known = set()
    for name, part in tomllib.loads((HERE / "affected.toml").read_text()).items():
        for pattern in part["paths"]:
            if not matches(pattern, tracked):
                sys.exit(f"affected.toml: no file matches '{pattern}' in [{name}]")
        known.update(part["checks"].split())
        if any(matches(pattern, changed) for pattern in part["paths"]):
            affected.append(part["checks"].split())
    deferred = [file.read_text().split() for file in map(Path, sys.argv[1:]) if file.exists()]
    for check in dict.fromkeys(chain(*zip_longest(*affected), *deferred)):
        if check in known:
            print(check)


if __name__ == "__main__":
    main()
