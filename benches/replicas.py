#!/usr/bin/env python3
"""What a replica costs its primary: CPU per SET and requests per second, alone, with `async` and with `insync` writes.

usage: replicas.py [BINARY [RUNS [ROUNDS]]]

A node alone, and a primary and its replica, on this machine, and redis-benchmark with 50 connections and pipelines of 16 beside them. The
three take short turns, forwards and backwards, and each turn is compared with the one beside it: a machine that others share changes its
speed by a third within seconds. Each run has new processes, because where their memory happens to lie makes a tenth of their speed. The medians
of the runs are told, and their range.
"""
import re
import statistics
import subprocess
import sys

from harness import call, start, wait

BINARY = sys.argv[1] if len(sys.argv) > 1 else 'target/release/nuthatch'
RUNS = int(sys.argv[2]) if len(sys.argv) > 2 else 11
ROUNDS = int(sys.argv[3]) if len(sys.argv) > 3 else 8
REQUESTS = 300_000
MODES = ('alone', 'async', 'insync')
PRIMARY, ALONE = 17501, 17503


def load(primary):
    """Requests per second, and the primary's CPU in microseconds per request."""
    before = primary.cpu()
    command = ['redis-benchmark', '-p', str(primary.port), '-c', '50', '-P', '16', '-n', str(REQUESTS), '-r', '100000', '-d', '64',
               '-t', 'set', '--csv']
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rate = float(re.findall(r'"SET","([\d.]+)"', report)[0])
    return rate, (primary.cpu() - before) / REQUESTS * 1e6


def measure(primary, alone):
    """Requests per second and CPU by mode, of each round."""
    # With two members wanted, an insync write is refused until the replica is in sync.
    call(PRIMARY, 'CONFIG', 'SET', 'cluster-min-insync', '2')
    load(primary)
    load(alone)
    return [take_turns(primary, alone, MODES if number % 2 else MODES[::-1]) for number in range(ROUNDS)]


def take_turns(primary, alone, modes):
    seen = {}
    for mode in modes:
        if mode == 'alone':
            seen[mode] = load(alone)
            continue
        call(PRIMARY, 'CONFIG', 'SET', 'cluster-durability', 'insync')
        wait('the replica is in sync', lambda: 'OK' in call(PRIMARY, 'SET', 'x', '1'))
        call(PRIMARY, 'CONFIG', 'SET', 'cluster-durability', mode)
        seen[mode] = load(primary)
    return seen


def run():
    nodes = start(BINARY, PRIMARY, primaries=1) + start(BINARY, ALONE, primaries=1, replicas=0)
    rounds = measure(nodes[0], nodes[-1])
    for node in nodes:
        node.kill()
    return rounds


def tell(what, runs, ratio):
    ratios = sorted(statistics.median(map(ratio, rounds)) for rounds in runs)
    print(f'{what}: {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})')


def main():
    runs = [run() for _ in range(RUNS)]
    for mode in MODES:
        rate, cpu = (statistics.median(column) for column in zip(*(seen[mode] for rounds in runs for seen in rounds)))
        print(f'{mode:7} {rate:9.0f} requests/s  {cpu:.3f} us of the primary\'s CPU a request')
    tell('CPU, async over alone', runs, lambda seen: seen['async'][1] / seen['alone'][1])
    tell('requests/s, insync over async', runs, lambda seen: seen['insync'][0] / seen['async'][0])


if __name__ == '__main__':
    main()
