"""For how long threads of the servers do not look at their sockets, as the kernel sees it. Needs root, Debian's bpftrace, and
`mount -t tracefs nodev /sys/kernel/tracing` where that is not so already.

A PING cannot tell: it meets only the threads that serve clients, not the one that replicates and moves slots, and it waits as well
when the machine is busy. Here every turn of every event loop is timed (stalls.bt). A stall is what is left of a turn without the
time in which the thread was ready and had no core: its own work, its page faults, and its waits for locks or the disk.
"""
import os
import signal
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

from harness import wait


class Turn(NamedTuple):
    """One turn of more than 2 ms; all in milliseconds."""
    stall: float
    whole: float
    process: int
    thread: str
    since: float


class Stalls:
    """Watches all servers on the machine while it is entered."""

    def __enter__(self):
        self.out = tempfile.TemporaryFile("a+")
        program = os.path.join(os.path.dirname(__file__), "stalls.bt")
        self.tracer = subprocess.Popen(["bpftrace", "-B", "line", program], stdout=self.out, stderr=subprocess.STDOUT)
        wait("bpftrace watches", lambda: "watching" in self.said() or self.tracer.poll() is not None)
        self.began = time.monotonic_ns()
        return self

    def __exit__(self, *_):
        if self.tracer.poll() is not None:
            sys.exit(f"bpftrace has ended:\n{self.said()}")
        self.tracer.send_signal(signal.SIGINT)
        self.tracer.wait()
        if "Lost" in self.said():
            sys.exit("bpftrace has lost events")

    def said(self):
        self.out.seek(0)
        return self.out.read()

    def turns(self, processes):
        """Those of these processes, the longest stall first."""
        found = []
        for words in (line.split() for line in self.said().splitlines() if line[:1].isdigit()):
            began, whole, queued, stolen = map(int, words[2:])
            found.append(Turn((whole - queued - stolen) / 1e6, whole / 1e6, int(words[0]), words[1], (began - self.began) / 1e6))
        return sorted((turn for turn in found if turn.process in processes), reverse=True)
