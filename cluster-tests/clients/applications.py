"""Runs unmodified Celery, RQ, Sidekiq and ioredis while primaries are killed: every acknowledged job must finish.

Each application runs against three `insync` nodes in the single layout, through Sentinel and through a proxy port.
The primary is killed twice: while jobs arrive and one is running, and while the worker waits for a job.

No kill interrupts a pop, unless --anytime is given. Celery and Sidekiq take jobs with BRPOP, so on any server they
lose a job whose reply is lost.

Installs the applications with pip and npm under target/tools, and Sidekiq with apt-get.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from harness import PROXY_OFFSET, SENTINEL_OFFSET, Connection, Node, call, info, settle, start_single, wait

SOURCES = Path(__file__).resolve().parent / "applications"
TOOLS = SOURCES.parents[2] / "target/tools/applications"
TIMEOUT = 120
JOBS_PER_PHASE = 20

# Each producer and worker. A producer reads job numbers, and answers each with `ok` or an error.
PYTHON = [sys.executable, "-u", "-m"]
APPLICATIONS = {
    "celery": ([*PYTHON, "celery_app"], [*PYTHON, "celery", "-A", "celery_app", "worker", "--concurrency", "1"]),
    "rq": ([*PYTHON, "rq_app"], [*PYTHON, "rq.cli", "worker", "--config", "rq_app"]),
    "sidekiq": (["ruby", SOURCES / "sidekiq_app.rb"], ["sidekiq", "-r", SOURCES / "sidekiq_app.rb", "-c", "1"]),
    "ioredis": (["node", SOURCES / "ioredis_app.js"], None),
}


def install(name):
    if name == "ioredis" and not (TOOLS / "node_modules/ioredis").exists():
        options = ["--prefix", TOOLS, "--no-audit", "--no-fund", "--ignore-scripts"]
        subprocess.run(["npm", "install", *options, "ioredis@5.11.1"], check=True)
    elif name == "sidekiq" and not shutil.which("sidekiq"):
        apt = ["apt-get", "-qq"] if os.geteuid() == 0 else ["sudo", "apt-get", "-qq"]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "install", "-y", "--no-install-recommends", "ruby-sidekiq"], check=True)
    elif name in ("celery", "rq") and not (TOOLS / "python" / name).exists():
        packages = ["celery==5.7.0", "kombu[redis]==5.7.0", "rq==3.1.0", "redis==8.2.1"]
        subprocess.run([*PYTHON, "pip", "install", "-q", "--target", TOOLS / "python", *packages], check=True)


def settled_primary(nodes: list[Node]) -> Node:
    """Waits until the cluster can lose its primary, and returns that node."""
    settle(nodes)
    (primary,) = (node for node in nodes if call(node.port, "ROLE")[0] == "master")
    return primary


class Application:
    def __init__(self, name, work, variables, stack):
        self.work, self.acknowledged, self.errors = work, set(), []
        paths = {"PYTHONPATH": f"{SOURCES}:{TOOLS}/python", "NODE_PATH": f"{TOOLS}/node_modules"}
        log = stack.enter_context((work / "log").open("w"))
        options = {"cwd": work, "env": os.environ | paths | variables, "stderr": log, "start_new_session": True}

        def start(command, **streams):
            process = subprocess.Popen(command, text=True, **options, **streams)
            stack.callback(self.stop, process)
            return process

        (work / "finished").touch()
        producer, worker = APPLICATIONS[name]
        self.producer = start(producer, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.worker = worker and start(worker, stdout=log)

    @staticmethod
    def stop(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def wait(self, what, condition):
        def holds():
            for process in filter(None, [self.producer, self.worker]):
                assert process.poll() is None, f"{process.args} has exited"
            return condition()

        wait(what, holds, TIMEOUT)

    def produce(self, stopped):
        while not stopped.wait(0.01 if self.worker else 0):
            number = str(len(self.acknowledged) + len(self.errors))
            print(number, file=self.producer.stdin, flush=True)
            answer = self.producer.stdout.readline().strip()
            if answer == "ok":
                self.acknowledged.add(number)
            else:
                self.errors.append(answer)

    @contextmanager
    def producing(self):
        stopped = threading.Event()
        thread = threading.Thread(target=self.produce, args=[stopped], daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
        self.wait("the producer answers", lambda: not thread.is_alive())

    def await_acknowledgements(self, count=JOBS_PER_PHASE):
        goal = len(self.acknowledged) + count
        self.wait("jobs are acknowledged", lambda: len(self.acknowledged) >= goal)

    def check(self, cluster):
        if self.worker:
            finished = self.work / "finished"
            self.wait("every acknowledged job finishes", lambda: self.acknowledged <= set(finished.read_text().split()))
            return
        with closing(Connection(settled_primary(cluster).port)) as connection:
            _, *sets = connection.pipeline([["SELECT", 1], ["SMEMBERS", "a"], ["SMEMBERS", "b"]])
        first, second = map(set, sets)
        assert first == second, f"partial transactions: {first ^ second}"
        assert self.acknowledged <= first, f"lost writes: {self.acknowledged - first}"


def run(cluster, name, route, work, anytime):
    primary = settled_primary(cluster)
    call(primary.port, "FLUSHALL")
    entry, other = (node for node in cluster if node is not primary)
    if route == "sentinel":
        # The first Sentinel dies with the primary.
        variables = {"SENTINEL_PORTS": " ".join(str(node.port + SENTINEL_OFFSET) for node in (primary, other, entry))}
    else:
        variables = {"PROXY_PORT": str(entry.port + PROXY_OFFSET)}
    # The entry node stays a replica in the first failover, and is preferred in the second.
    call(entry.port, "CONFIG", "SET", "replica-priority", 0)
    with ExitStack() as stack:
        application = Application(name, work, variables, stack)
        with application.producing():
            application.await_acknowledgements()
        application.check(cluster)

        primary = settled_primary(cluster)
        with application.producing():
            if application.worker and not anytime:
                (work / "hold").touch()
                application.wait("a job is running", (work / "held").exists)
            application.await_acknowledgements()
            primary.kill()
            killed = time.monotonic()
            (work / "hold").unlink(missing_ok=True)
            # The first reply may be from before the kill.
            application.await_acknowledgements(2)
            outage = time.monotonic() - killed
            application.await_acknowledgements()
        primary.start()
        application.check(cluster)

        primary = settled_primary(cluster)
        call(entry.port, "CONFIG", "SET", "replica-priority", 1)
        if application.worker:
            application.wait("the worker waits for a job", lambda: info(primary.port)["blocked_clients"] != "0")
        primary.kill()
        with application.producing():
            application.await_acknowledgements()
        primary.start()
        application.check(cluster)
    settle(cluster)
    call(entry.port, "CONFIG", "SET", "replica-priority", 100)
    print(
        f"{name} through {route}: all {len(application.acknowledged)} acknowledged jobs finished; "
        f"{len(application.errors)} were not acknowledged; writes resumed after {outage:.2f} s",
        *sorted({error[:100] for error in application.errors}),
        sep="\n  ",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("applications", nargs="*", default=list(APPLICATIONS), help=", ".join(APPLICATIONS))
    parser.add_argument("--through", nargs="+", choices=["sentinel", "proxy"], default=["sentinel", "proxy"])
    parser.add_argument("--port", type=int, default=9440, help="the first of 23 ports")
    parser.add_argument("--anytime", action="store_true", help="kill the primary while the worker takes jobs")
    arguments = parser.parse_args()
    for name in arguments.applications:
        if name not in APPLICATIONS:
            parser.error(f"unknown application {name}")
        install(name)
    root = tempfile.mkdtemp(prefix="nuthatch-applications-")
    print(f"A failure leaves its logs in {root}", flush=True)
    cluster = start_single(arguments.binary, root, arguments.port, ["--cluster-durability", "insync"])
    for name in arguments.applications:
        for route in arguments.through:
            work = Path(root, f"{name}-{route}")
            work.mkdir()
            run(cluster, name, route, work, arguments.anytime)
    for node in cluster:
        node.kill()
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
