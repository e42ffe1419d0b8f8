#!/usr/bin/env python3
"""Builds the manual as a book in target/book, and checks its links, its table of contents and its quoted messages.

Installs mdBook with micromamba or conda in the directory that .ci/cache prints, unless MDBOOK names the program.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
BOOK = (ROOT / "target/book").resolve()
MDBOOK_VERSION = "0.5.2"
# The path and the anchor of a relative link in Markdown.
LINK = re.compile(r"\]\(([^)#:]*)(?:#([^)]*))?\)")


def files(*patterns: str) -> list[Path]:
    listed = subprocess.check_output(["git", "ls-files", "-co", "--exclude-standard", *patterns], cwd=ROOT, text=True)
    return [ROOT / name for name in listed.splitlines() if (ROOT / name).exists()]


def prose(page: Path) -> str:
    return re.sub(r"(?ms)^```.*?^```", "", page.read_text())


def links(page: Path) -> Iterator[tuple[Path, str]]:
    for path, anchor in LINK.findall(prose(page)):
        yield (page.parent / path).resolve() if path else page, anchor


def anchors(page: Path) -> set[str]:
    return {re.sub(r"[^\w -]", "", h.lower()).replace(" ", "-") for h in re.findall(r"(?m)^#+ (.*)", prose(page))}


def mdbook() -> str:
    if program := os.environ.get("MDBOOK"):
        return program
    cache = subprocess.check_output([ROOT / ".ci/cache"], text=True).strip()
    prefix = f"{cache}/mdbook-{MDBOOK_VERSION}"
    if not Path(prefix, "bin/mdbook").exists():
        conda = shutil.which("micromamba") or shutil.which("conda")
        if not conda:
            sys.exit(f"mdBook {MDBOOK_VERSION} is missing: install micromamba or conda, or set MDBOOK to the binary")
        package = ["--override-channels", "-c", "conda-forge", f"mdbook={MDBOOK_VERSION}"]
        subprocess.check_call([conda, "create", "-q", "-y", "-p", prefix, *package])
    return f"{prefix}/bin/mdbook"


def copy_with_links(file: Path, source: Path) -> Path:
    """Copies a file and all that it links to into the book's source, so that the book needs no checkout."""
    if file.is_relative_to(DOCS):
        copy = source / file.relative_to(DOCS)
    else:
        copy = source / "repository" / file.relative_to(ROOT)
    if file.suffix not in (".md", ".png", ".svg"):
        # A browser shows a text file, but would download a configuration or source file.
        copy = copy.with_name(copy.name.removesuffix(".txt") + ".txt")
    if copy.exists():
        return copy
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(file, copy)

    def relink(link: re.Match[str]) -> str:
        target = (file.parent / link[1]).resolve()
        if not target.is_file():
            return link[0]
        return link[0].replace(link[1], os.path.relpath(copy_with_links(target, source), copy.parent), 1)

    if file.suffix == ".md":
        copy.write_text(LINK.sub(relink, file.read_text()))
    return copy


def book_problems() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(DOCS / "book", directory, dirs_exist_ok=True)
        copy_with_links(DOCS / "SUMMARY.md", Path(directory, "src"))
        command = [mdbook(), "build", directory, "--dest-dir", str(BOOK)]
        build = subprocess.run(command, env=os.environ | {"MDBOOK_LOG": "warn"}, stderr=subprocess.PIPE, text=True)
    # A warning usually means lost text, such as a <placeholder> that was read as HTML.
    if build.returncode or build.stderr:
        yield f"mdBook exited with status {build.returncode}: {build.stderr}"
    pages = {page: page.read_text() for page in BOOK.rglob("*.html")}
    for page, html in pages.items():
        for path, anchor in re.findall(r'<(?:a|img)\b[^>]* (?:href|src)="([^"#:]*)(?:#([^"]*))?"', html):
            target = (page.parent / unquote(path)).resolve() if path else page
            if not target.is_file() or not target.is_relative_to(BOOK):
                yield f"{page}: {path} is not in the book; link to a file, and list every page in docs/SUMMARY.md"
            elif anchor and f' id="{unquote(anchor)}"' not in pages.get(target, ""):
                yield f"{page}: broken link to {path}#{anchor}"


def source_problems() -> Iterator[str]:
    for page in files("*.md"):
        for target, anchor in links(page):
            if not target.exists() or (anchor and anchor not in anchors(target)):
                yield f"{page}: broken link to {target}#{anchor}"
    summary = DOCS / "SUMMARY.md"
    for page in set(files("docs/*.md")) - {target for target, _ in links(summary)} - {summary}:
        yield f"{page}: not in {summary}"
    source = re.sub(r"\\\n\s*", "", "".join(file.read_text() for file in files("server/*/src/*.rs", "proto/src/*.rs")))
    for page in (DOCS / "reference/ERRORS.md", DOCS / "guides/TROUBLESHOOTING.md"):
        for cell in re.findall(r"(?m)^\| (`.*?) \|", page.read_text()):
            for message in re.findall(r"`(.*?)`", cell):
                if not re.search(".*".join(re.escape(part.strip()) for part in message.split("...")), source):
                    yield f"{page}: no such message in the source: {message}"


sys.exit("\n".join([*source_problems(), *book_problems()]) or 0)
