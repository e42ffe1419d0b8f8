#!/usr/bin/env python3
"""Checks that the kernel kills no full cache in a real cgroup, of 256 MiB unless the case names another size.

usage: .ci/cgroup/run.py BINARY [slow_readers | second_process | dev | dev_grows | small | smallest]...

Needs x86-64, apt's package lists, redis-cli and redis-benchmark.
"""

import re
import sys
from pathlib import Path

from guest import Guest, boot

CACHE = "--save '' --maxmemory-policy allkeys-lru"
# An emulated CPU misses heartbeats.
CLUSTER = f"{CACHE} --cluster-failover-timeout 30000 --proxy-timeout 60000"
# As `fill` writes them.
VALUE_BYTES = 130_000


def info(guest: Guest, port: int, field: str) -> int:
    return int(re.findall(rf"(?m)^{field}:(\d+)", guest.run(f"redis-cli -p {port} info"))[0])


def start_full_cache(guest: Guest) -> None:
    guest.run(f"inside nuthatch server {CACHE} >log 2>&1 & retry redis-cli -e ping && fill 6379 a 2000")
    assert info(guest, 6379, "evicted_keys") > 0, "the cache is not full"


def start_dev(guest: Guest, primaries: int) -> None:
    guest.run(f"inside nuthatch dev --primaries {primaries} --replicas 0 -- {CLUSTER} >log 2>&1 &")
    guest.run("retry grep redis-cli log")


def slow_readers(guest: Guest) -> None:
    """500 clients each ask for a page of 200 kB and stall, while writes go on."""
    start_full_cache(guest)
    guest.run("head -c 200000 /dev/zero | redis-cli -e -x set page")
    guest.run(r"""(for _ in {1..500}; do exec {fd}<>/dev/tcp/127.0.0.1/6379 && printf 'GET page\r\n' >&$fd || exit; done
        sleep 3; fill 6379 a 400)""")


def second_process(guest: Guest) -> None:
    """A tool in the same container grows to 64 MiB in 16 s, and the cache makes space for it."""
    start_full_cache(guest)
    evicted = info(guest, 6379, "evicted_keys")
    guest.run("""(inside awk 'BEGIN { s = "x"; for (i = 0; i < 18; i++) s = s s
        for (i = 0; i < 256; i++) { kept[i] = s i; if (i % 16 == 0) system("sleep 1") } }')""")
    displaced_mib = (info(guest, 6379, "evicted_keys") - evicted) * VALUE_BYTES >> 20
    # A cache that survives on its margin alone proves nothing.
    assert displaced_mib >= 32, f"the tool displaced only {displaced_mib} MiB"
    guest.run("fill 6379 a 100")


def dev(guest: Guest) -> None:
    """The two nodes of `nuthatch dev` get more data than their container holds."""
    start_dev(guest, 2)
    for tag in "abcdefghijklmnopqrstuvwxyz":
        guest.run(f"usage | grep oom_kill=0 && fill 6001 {tag} 240")
        if all(info(guest, port, "evicted_keys") > 0 for port in (7001, 7002)):
            return
    raise AssertionError("a node is not full")


def dev_grows(guest: Guest) -> None:
    """A node shares the container with one that `dev add-node` starts, also after a restart, until that one leaves."""

    def await_limit(limit: int) -> None:
        guest.run(f"retry sh -c 'redis-cli -p 7001 info memory | grep ^memory_limit:{limit}'")

    start_dev(guest, 1)
    alone = info(guest, 7001, "memory_limit")
    guest.run(f"inside nuthatch dev add-node -- {CLUSTER} >>log 2>&1 & added=$!; retry grep balanced log")
    limits = [info(guest, port, "memory_limit") for port in (7001, 7002)]
    assert 0 < limits[0] == limits[1] <= alone // 2, f"the limits are {limits}, after {alone} for one node"
    guest.run(f"kill -KILL {info(guest, 7001, 'process_id')}; retry grep 'back online' log")
    await_limit(limits[0])
    guest.run("kill $added; wait $added")
    await_limit(alone)


def small(guest: Guest, mib: int = 32) -> None:
    """A cache in a container of 32 MiB is turned over, runs a script, saves to a disk and keeps most keys."""
    guest.run(f"new_container {mib}M && new_disk /data")
    guest.run(f"inside nuthatch server {CACHE} --dir /data >log 2>&1 & retry redis-cli -e ping && fill 6379 a 600")
    guest.run("redis-benchmark --csv -r 100000000 -n 40000 -P 16 -c 4 -d 1000 -t set && redis-cli -e eval 'return 1' 0")
    assert info(guest, 6379, "evicted_keys") > 0, "the cache is not full"
    held = info(guest, 6379, "mem_data") >> 20
    print(f"{held} MiB of data in {mib} MiB")
    assert held >= mib - 20, "the fixed costs have grown"
    guest.run("redis-cli -e save && test -s /data/dump.rdb")
    kept = info(guest, 6379, "mem_data") >> 20
    print(f"{kept} MiB after a save")
    assert 2 * kept > held, "the save has evicted most keys"


def smallest(guest: Guest) -> None:
    """The same in 24 MiB."""
    small(guest, 24)


def main(arguments: list[str]) -> None:
    cases = {case.__name__: case for case in (slow_readers, second_process, dev, dev_grows, small, smallest)}
    if not arguments or not set(arguments[1:]) <= set(cases):
        sys.exit(__doc__)
    failed = []
    with boot(Path(arguments[0]).resolve()) as guest:
        for name in arguments[1:] or cases:
            guest.run("new_container 256M")
            try:
                cases[name](guest)
                assert "oom_kill=0" in guest.run("usage"), "the kernel killed a process"
            except AssertionError as error:
                failed.append(name)
                print(error, guest.run("tail -n 5 log"), sep="\n")
            print(f"{name}: {'FAILED' if name in failed else 'ok'}, {guest.run('usage')}", flush=True)
    sys.exit(bool(failed))


if __name__ == "__main__":
    main(sys.argv[1:])
