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
# Packages whose library has another name.
LIBRARIES = {"rustls-webpki": "webpki"}


def sources(root: Path, home: Path) -> Iterator[Path]:
    """The files of the target that starts at `root`. A main.rs borrowed from another package has no modules."""
    borrowed = root.name == "main.rs" and not root.is_relative_to(home)
    yield from [root] if borrowed else root.parent.rglob("*.rs")
    yield from (root.parent / path for path in re.findall(r'#\[path = "(.+)"\]', root.read_text()))


def unused() -> Iterator[str]:
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"]))
    declared = set()
    for package in metadata["packages"]:
        home = Path(package["manifest_path"]).parent
        files = {file for target in package["targets"] for file in sources(Path(target["src_path"]).resolve(), home)}
        code = "".join(file.read_text() for file in files)
        named = set(re.findall(r"\b(\w+)(?:::| as )", code))
        for dependency in package["dependencies"]:
            name = dependency["rename"] or dependency["name"]
            declared.add(name)
            if LIBRARIES.get(name, name.replace("-", "_")) not in named and (package["name"], name) not in GENERATED:
                yield f"{package['name']} does not use {name}"
    workspace = tomllib.loads(Path(metadata["workspace_root"], "Cargo.toml").read_text())["workspace"]
    yield from (f"no crate depends on {name}" for name in workspace["dependencies"] if name not in declared)


sys.exit("\n".join(unused()) or None)
