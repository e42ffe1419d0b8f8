#!/usr/bin/env python3
"""Keeps the release number the same everywhere. Its source is `workspace.package.version` in Cargo.toml.

usage: .ci/version.py          prints the number, or fails if a file differs
       .ci/version.py NUMBER   sets it first, except in the changelog
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SOURCE = r'(?m)^(version = ")([^"]*)'
# A file, a pattern whose second group has the number, and that group's prefix.
PLACES = [
    ("Cargo.toml", SOURCE, ""),
    # Exact, because most of what the client uses of proto and tls may change in any release.
    ("Cargo.toml", r'(?m)^(nuthatch-.*\bversion = ")([^"]*)', "="),
    ("Cargo.lock", r'(?m)^(name = "nuthatch-.*"\nversion = ")([^"]*)', ""),
    ("benches/clients/Cargo.lock", r'(?m)^(name = "nuthatch-.*"\nversion = ")([^"]*)', ""),
    ("deploy/helm/nuthatch/Chart.yaml", r"(?m)^(version: )(.*)", ""),
    ("deploy/helm/nuthatch/Chart.yaml", r'(?m)^(appVersion: ")([^"]*)', ""),
    ("README.md", r"(\bnuthatch:)(\d+\.\d+\.\d+)", ""),
    ("docs/guides/INSTALL.md", r"(\bnuthatch[-_:])(\d+\.\d+\.\d+)", ""),
]


def read(name: str) -> str:
    return (ROOT / name).read_text(encoding="utf-8")


def problems(number: str) -> Iterator[str]:
    for name, pattern, prefix in PLACES:
        found = {value for _, value in re.findall(pattern, read(name))}
        if not found:
            yield f"{name}: nothing matches {pattern}"
        for value in sorted(found - {prefix + number}):
            yield f"{name}: has {value} instead of {prefix}{number}; run .ci/version.py {number}"
    newest = re.search(r"(?m)^## (\d.*)", read("CHANGELOG.md"))
    if not newest or not re.fullmatch(re.escape(number) + r" - \d{4}-\d\d-\d\d", newest[1]):
        yield f"CHANGELOG.md: the newest release must have the heading '## {number} - YYYY-MM-DD'"


def main(arguments: list[str]) -> None:
    if arguments:
        if not re.fullmatch(r"\d+\.\d+\.\d+", " ".join(arguments)):
            sys.exit(__doc__)
        for name, pattern, prefix in PLACES:
            (ROOT / name).write_text(re.sub(pattern, rf"\g<1>{prefix}{arguments[0]}", read(name)), encoding="utf-8")
    number = re.findall(SOURCE, read("Cargo.toml"))[0][1]
    if found := list(problems(number)):
        sys.exit("\n".join(found))
    print(number)


if __name__ == "__main__":
    main(sys.argv[1:])
