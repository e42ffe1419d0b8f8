"""Runs tests on the images that .ci/images has built.

usage: .ci/peers python3 -m containers TEST...      with cluster-tests/clients in PYTHONPATH

A TEST is a function, a module, or MODULE:NUMBER for one function of it.
The clusters need the program `partition` in $BUILD.
"""

import signal
import sys
import time

from containers import clusters, image, limits, swap
from containers.engine import cleanup

MODULES = {"image": image.TESTS, "swap": swap.TESTS, "limits": limits.TESTS}
MODULES["clusters"] = clusters.sharded, clusters.single
CHOICES = MODULES | {test.__name__: [test] for tests in MODULES.values() for test in tests}
USAGE = f"{__doc__}\nThe tests are: {' '.join(CHOICES)}"

chosen = []
for argument in sys.argv[1:] or [""]:
    name, _, number = argument.partition(":")
    tests = CHOICES.get(name) or sys.exit(USAGE)
    chosen += [tests[int(number) % len(tests)]] if number else tests
# By default these skip the cleanup.
for ending in signal.SIGTERM, signal.SIGHUP:
    signal.signal(ending, lambda *_: sys.exit(1))
for test in chosen:
    began = time.monotonic()
    with cleanup:
        test()
    print(f"{test.__name__} passed in {time.monotonic() - began:.0f} s", flush=True)
