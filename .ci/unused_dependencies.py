#!/usr/bin/env python3
"""Fails if a crate declares a dependency that its sources never name, or the workspace one that no crate declares."""

import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

# Only generated code names these.
GENERATED = {("nuthatch-proto", "tonic"), ("nuthatch-proto", "tonic-prost")}
# These only make `cargo run` share the build of the tests.
SHARED_BUILD = {("nuthatch-node", name) for name in ("regex-automata", "serde", "unicode-ident")}
# Packages whose library has another name.
LIBRARIES = {"rustls-webpki": "webpki"}


def sources(root: Path) -> Iterator[Path]:
    """The files of the target that starts at `root`."""
    yield from root.parent.rglob("*.rs")
    yield from (root.parent / path for path in re.findall(r'#\[path = "(.+)"\]', root.read_text()))
    # The code in such a page is compiled as a doctest.
    yield from (root.parent / path for path in re.findall(r'#!\[doc = include_str!\("(.+)"\)', root.read_text()))


def unused() -> Iterator[str]:
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"]))
    declared = set()
    for package in metadata["packages"]:
        files = {file for target in package["targets"] for file in sources(Path(target["src_path"]).resolve())}
        code = "".join(file.read_text() for file in files)
        named = set(re.findall(r"\b(\w+)(?:::| as )", code))
        for dependency in package["dependencies"]:
            name = dependency["rename"] or dependency["name"]
            declared.add(name)
            is_exempt = (package["name"], name) in GENERATED | SHARED_BUILD
            if LIBRARIES.get(name, name.replace("-", "_")) not in named and not is_exempt:
                yield f"{package['name']} does not use {name}"
    workspace = tomllib.loads(Path(metadata["workspace_root"], "Cargo.toml").read_text())["workspace"]
    yield from (f"no crate depends on {name}" for name in workspace["dependencies"] if name not in declared)


sys.exit("\n".join(unused()) or None)
