"""Runs the Helm chart on Kubernetes's control plane, with pods as processes. Start it with .ci/chart."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

import yaml

from chart import past
from chart.control_plane import ControlPlane
from chart.machines import Machines
from chart.objects import objects
from chart.operations import cache, drain, rollback, rotation, scaling, stop, upgrade
from chart.templates import CHART
from isolation import isolate

SCENARIOS = {test.__name__: test for test in (objects, upgrade, rollback, drain, scaling, stop, rotation, cache)}

parser = argparse.ArgumentParser(prog=".ci/chart", description=__doc__)
parser.add_argument("binary")
parser.add_argument("scenarios", nargs="+", choices=["all", *SCENARIOS])
parser.add_argument("--old", help="the last release's server; by default, the same binary runs under its chart")
arguments = parser.parse_args()

# As process 1 of its namespace, this script takes all servers with it when it ends.
scratch = isolate()
signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
logs = Path(tempfile.mkdtemp(prefix="nuthatch-chart-"))
logs.chmod(0o755)


def fail(error):
    for log in sorted(logs.iterdir(), key=os.path.getmtime)[-8:]:
        print(f"--- {log.name}", *log.read_text().splitlines()[-8:], sep="\n")
    print(*traceback.format_exception(error), f"The logs are in {logs}", sep="", flush=True)
    os._exit(1)


def run(machines, names):
    for name in names:
        began = time.monotonic()
        SCENARIOS[name](machines)
        print(f"{name}: passed in {time.monotonic() - began:.0f} s", flush=True)


threading.excepthook = lambda thread: fail(thread.exc_value)
try:
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
    assert f"nuthatch:{version}" != past.IMAGE, "both charts name the same image"
    images = {f"nuthatch:{version}": arguments.binary, past.IMAGE: arguments.old or arguments.binary}
    machines = Machines(ControlPlane(scratch, logs), images)
    names = list(SCENARIOS) if "all" in arguments.scenarios else arguments.scenarios
    # `objects` starts no pod, so it can use the time in which the others wait.
    beside = threading.Thread(target=run, args=[machines, [name for name in names if name == "objects"]])
    beside.start()
    run(machines, [name for name in names if name != "objects"])
    beside.join()
except BaseException as error:
    fail(error)
shutil.rmtree(logs)
