"""The command line. Prints a shrunk transcript for each seed that fails."""

import argparse
import os
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeVar

import harness

from .accepted import TARGETS, Accepted
from .differences import is_excluded, select
from .grammar import Call, read_table
from .programs import Event, Generator, Program, Step
from .runner import Mismatch, Run
from .servers import start
from .values import TEXTS

Item = TypeVar("Item")


def minimize(items: list[Item], fails: Callable[[list[Item]], bool]) -> list[Item]:
    """Removes ever smaller runs of items, as long as the rest fails."""
    width = len(items)
    while width > 1:
        width = (width + 1) // 2
        for end in range(len(items), 0, -width):
            if fails(rest := items[: max(0, end - width)] + items[end:]):
                items = rest
    return items


def shrink(run: Run, program: Program, mismatch: Mismatch, seconds: float) -> tuple[Program, Mismatch]:
    end = time.monotonic() + seconds

    def fails(candidate: Sequence[Step | Event]) -> bool:
        nonlocal program, mismatch
        found = Run(run.peer, run.ours, run.accepted).check(list(candidate)) if time.monotonic() < end else None
        if not found or found.args[0] != mismatch.args[0]:
            return False
        program, mismatch = list(candidate), found
        return True

    def shrink_pipeline(at: int, step: Step) -> None:
        def fails_with(calls: list[Call]) -> bool:
            names = " ".join(call.name for call in calls)
            is_open = re.search("MULTI(?!.*(EXEC|DISCARD))|SPOP(?!.* DEL)", names)
            return not is_open and fails([*program[:at], replace(step, calls=calls), *program[at + 1 :]])

        minimize(step.calls, fails_with)

    # Most failures need only the steps on one key, and no events, which are slow.
    steps = [step for step in program if isinstance(step, Step)]
    for key in ["", *sorted({key for step in steps[-1:] for call in step.calls for key in call.keys})]:
        related = re.compile(f"(?i)SUBSCRIBE|TRACKING|CONFIG SET|SELECT| {key or '$^'}")
        if fails([step for step in steps[:-1] if any(related.search(call.text()) for call in step.calls)] + steps[-1:]):
            break
    else:
        fails(steps)
    actors = [step.client for step in steps[-1:]]
    fails([step for step in program if isinstance(step, Event) or step.client in actors])
    minimize(program, fails)
    for at, step in enumerate(program):
        if isinstance(step, Step):
            shrink_pipeline(at, step)
    minimize(program, fails)
    return program, mismatch


def report(seed: int, program: Program, mismatch: Mismatch) -> None:
    subject, theirs, ours = mismatch.args
    print(f"\nseed {seed}: {subject} differs after {len(program)} steps")
    for step in program[-20:]:
        if isinstance(step, Event):
            print(f"  {step}")
            continue
        for number, call in enumerate(step.calls):
            words = (word if re.fullmatch("[!-~]{1,40}", word) else f"{word!a:.60}" for word in call.words())
            print(f"  {'+' if number else step.client}> {' '.join(words):.240} {step.ending and f'({step.ending})'}")
    skipped = max(0, len(os.path.commonprefix([theirs, ours])) - 120)
    for side, text in (("peer", theirs), ("ours", ours)):
        print(f"  {side}: {'...' * bool(skipped)}{text[skipped:]:.300}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="differential", epilog="Odd clients start in RESP3. + continues a pipeline.")
    parser.add_argument("binary")
    parser.add_argument("target", choices=TARGETS)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many programs to run")
    parser.add_argument("--size", type=int, default=400, help="steps in a program")
    parser.add_argument("--without", nargs="+", default=[], metavar="GLOB", help="differences not to accept")
    parser.add_argument("--timeout", type=float, default=harness.TIMEOUT, help="seconds to wait for a reply or message")
    parser.add_argument("--shrink", type=float, default=60, help="seconds to shrink a failure")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    parser.add_argument("--all-commands", action="store_true", help="fail unless every command ran")
    parser.add_argument("--compress", action="store_true", help="use value-compression, and more long values")
    options = parser.parse_args()
    accepted = Accepted(select(options.target, options.without))
    ran: Counter[str] = Counter()
    succeeded: Counter[str] = Counter()
    failures = 0
    diverged = 0
    compressed = 0
    with tempfile.TemporaryDirectory(prefix="nuthatch-differential-", ignore_cleanup_errors=True) as root:
        peer, ours = start(options.binary, options.target, root)
        excluded = partial(is_excluded, options.target)
        table = read_table(peer.ports[0], ours.ports[0], options.target == "7.0", excluded)
        if options.compress:
            harness.call(ours.ports[0], "CONFIG", "SET", "value-compression", "yes")
            TEXTS.extend(f"{size}," * size for size in range(40, 2000, 50))
        for seed in range(options.seed, options.seed + options.seeds):
            program = Generator(table, seed, options.target).program(options.size)
            peer.timeout = ours.timeout = options.timeout
            run = Run(peer, ours, accepted)
            mismatch = run.check(program)
            diverged += run.has_diverged
            if options.compress:
                compressed += "compressed_values:0" not in harness.call(ours.ports[0], "INFO", "memory")
            ran += run.ran
            succeeded += run.succeeded
            if mismatch:
                failures += 1
                # The verdict stands, so a short timeout can only spoil the transcript.
                peer.timeout = ours.timeout = min(options.timeout, 2)
                report(seed, *shrink(run, program[: run.position + 1], mismatch, options.shrink))
                if not options.keep_going:
                    return 1
    print(f"{options.target}: {failures} of {options.seeds} seeds from {options.seed} failed, {diverged} ended early")
    print(f"  {ran.total()} replies compared, {succeeded.total()} of them not errors")
    print(f"  of {len(table)} commands, {len(ran)} ran and {len(succeeded)} succeeded")
    if options.compress:
        print(f"  {compressed} programs ended with compressed values")
        failures += compressed == 0
    if options.all_commands:
        print(f"  never ran: {sorted(table.keys() - ran)}; never succeeded: {sorted(ran.keys() - succeeded)}")
    return int(failures > 0 or (options.all_commands and len(ran) < len(table)))


sys.exit(main())
