"""Runs the test suites of phpredis and django-cacheops at a replica's proxy port, in the single layout.

The libraries and their suites come from the system's binary and source packages, so that their versions match.
The suites try fixed ports and host names, so they run in a network namespace. Needs root or sudo, and iproute2.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from applications import CACHE
from harness import LONG_LEASE, PROXY_OFFSET, call, settle, start_single
from isolation import isolate

# The library's package comes first.
PACKAGES = {
    "phpredis": ["php-redis", "php-cli"],
    "cacheops": ["python3-django-cacheops", "python3-dill", "python3-jinja2", "python3-mock"],
}
# testObject expects the encodings of Redis 6, and fails on Valkey too.
PHPREDIS_FAILURES = {"testObject"}
SECONDS_MAX = 600
# Both suites have tests that know no other.
PORT = 6379
# One test of django-cacheops imports this, which Debian lacks.
BEFORE_AFTER = CACHE / "debian-suites/before_after==1.0.1"


def source(package: str) -> Path:
    return CACHE / "debian-suites" / package


def install(packages: list[str]) -> None:
    states = subprocess.run(["dpkg-query", "-Wf=${db:Status-Status} ", *packages], capture_output=True, check=False)
    if states.stdout.split() != [b"installed"] * len(packages):
        apt = ["apt-get", "-qq"] if os.geteuid() == 0 else ["sudo", "apt-get", "-qq"]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "install", "-y", "--no-install-recommends", *packages], check=True)
    if not source(packages[0]).exists():
        download_source(packages[0])


def download_source(package: str) -> None:
    """Uses lists of its own, because the system's usually lack source packages."""
    origin = subprocess.check_output(["apt-cache", "madison", package], text=True).splitlines()[0]
    address, section = origin.split("|")[2].split()[:2]
    with tempfile.TemporaryDirectory(dir=CACHE) as work:
        Path(work, "lists/partial").mkdir(parents=True)
        Path(work, "sources.list").write_text(f"deb-src {address} {section.replace('/', ' ')}\n")
        settings = [f"Dir::Etc::SourceList={work}/sources.list", "Dir::Etc::SourceParts=-", f"Dir::Cache={work}"]
        settings += [f"Dir::State::Lists={work}/lists", "APT::Sandbox::User=root"]
        apt = ["apt-get", "-qq", *(f"-o{setting}" for setting in settings)]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "source", package], cwd=work, check=True, stdout=subprocess.DEVNULL)
        (unpacked,) = Path(work).glob("*/debian")
        source(package).parent.mkdir(exist_ok=True)
        unpacked.parent.rename(source(package))


def output_of(command: list[str], folder: Path) -> str:
    result = subprocess.run(command, cwd=folder, capture_output=True, timeout=SECONDS_MAX, check=False)
    return (result.stdout + result.stderr).decode(errors="replace")


def run_phpredis() -> None:
    # The source package may hold several releases.
    version = subprocess.check_output(["php", "-r", "echo phpversion('redis');"], text=True)
    (script,) = source("php-redis").glob(f"*{version}*/tests/TestRedis.php")
    # Without any such arguments, the session tests look for an extension that was built in the source folder.
    command = ["env", "TEST_PHP_ARGS=-d error_reporting=1", "php", script.name, "--class", "Redis", "--nocolors"]
    output = output_of(command, script.parent)
    results = dict(re.findall(r"(?ms)^(test\w+)\s.*?\[(PASSED|SKIPPED|FAILED)\]", output))
    failed = {name for name, result in results.items() if result == "FAILED"}
    passed = list(results.values()).count("PASSED")
    if not failed <= PHPREDIS_FAILURES or passed < 150:
        sys.exit(output)
    print(f"phpredis: {passed} of {len(results)} passed; failed as listed: {sorted(failed)}")


def run_cacheops(scratch: Path) -> None:
    # Without its own copy of the library, so that the installed one is tested.
    folder = scratch / "cacheops"
    shutil.copytree(source("python3-django-cacheops"), folder, ignore=shutil.ignore_patterns("cacheops"))
    shutil.copytree(BEFORE_AFTER, folder, dirs_exist_ok=True)
    output = output_of(["/usr/bin/python3", "run_tests.py"], folder)
    summary = re.search(r"(?m)^Ran (\d+) tests .*\n\nOK", output)
    if not summary or int(summary[1]) < 100:
        sys.exit(output)
    print(f"django-cacheops: {summary[1]} tests, none failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("suite", choices=PACKAGES)
    arguments = parser.parse_args()
    if "CONTAINER_SCRATCH" not in os.environ:
        install(PACKAGES[arguments.suite])
        if arguments.suite == "cacheops" and not BEFORE_AFTER.exists():
            pip = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--root-user-action=ignore"]
            subprocess.run([*pip, "--target", BEFORE_AFTER, BEFORE_AFTER.name], check=True)
    scratch = isolate()
    nodes = start_single(arguments.binary, str(scratch), PORT - PROXY_OFFSET, LONG_LEASE)
    if call(nodes[0].port, "ROLE")[0] == "master":
        subprocess.run([arguments.binary, "failover", f"127.0.0.1:{nodes[1].port}"], check=True)
        settle(nodes)
    if arguments.suite == "phpredis":
        run_phpredis()
    else:
        run_cacheops(scratch)


if __name__ == "__main__":
    main()
