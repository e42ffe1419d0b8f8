"""Runs unmodified Celery, RQ, BullMQ, Sidekiq and two clients while nodes stop: every acknowledged job must finish.

The applications run against three `insync` nodes in the single layout. redis-py and ioredis send transactions.

Through the proxy port, they run together with default settings at a proxy-only node, while the primary is killed
at random moments. No producer may get an error, no worker may exit, and every job must run once.

Through Sentinel, each runs alone. The primary is killed twice: while jobs arrive and one is running, and while the
worker waits for a job. No kill interrupts a pop, unless --anytime is given. Celery and Sidekiq take jobs with BRPOP, so
on any server they lose a job whose reply is lost.

With --restarts, nothing is killed. The applications run together behind HAProxy with deploy/haproxy.cfg, while the
members get SIGTERM and restart in turn, at random moments.

Installs the applications with pip in the directory that .ci/cache prints, and Sidekiq with apt-get.
HAProxy must be installed. `bullmq-node` and `ioredis` need their packages in NODE_PATH, as .ci/npm provides them.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import zlib
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from harness import (
    HTTP_OFFSET,
    PROXY_OFFSET,
    SENTINEL_OFFSET,
    Connection,
    Node,
    call,
    free_ports,
    info,
    settle,
    start_single,
    wait,
)

SOURCES = Path(__file__).resolve().parent / "applications"
PYTHON_PACKAGES = ["bullmq==3.4.4", "celery==5.7.0", "kombu[redis]==5.7.0", "rq==3.1.0", "redis==8.2.1"]
CACHE = Path(subprocess.check_output([SOURCES.parents[2] / ".ci/cache"], text=True).strip())
# Other versions get another directory.
TOOLS = CACHE / f"applications-{zlib.crc32(repr(PYTHON_PACKAGES).encode()):08x}"
HAPROXY_CONFIG = SOURCES.parents[2] / "deploy/haproxy.cfg"
HAPROXY_OFFSET = 6
ENTRY_OFFSET = 7
# Enough for the nodes and every offset.
PORTS = 30
JOBS_PER_PHASE = 20
# Under steady load, a producer pauses while so many of its jobs have not finished.
BACKLOG_MAX = 20

# Each producer and worker. A producer reads job numbers, and answers each with `ok` or an error.
PYTHON = [sys.executable, "-u", "-m"]
APPLICATIONS = {
    "celery": ([*PYTHON, "celery_app"], [*PYTHON, "celery", "-A", "celery_app", "worker"]),
    "rq": ([*PYTHON, "rq_app"], [*PYTHON, "rq.cli", "worker", "--config", "rq_app"]),
    "bullmq": ([*PYTHON, "bullmq_app"], [*PYTHON, "bullmq_app", "worker"]),
    "sidekiq": (["ruby", SOURCES / "sidekiq_app.rb"], ["sidekiq", "-r", SOURCES / "sidekiq_app.rb"]),
    "redis-py": ([*PYTHON, "redis_py_app"], None),
    "bullmq-node": (["node", SOURCES / "bullmq_app.js"], ["node", SOURCES / "bullmq_app.js", "worker"]),
    "ioredis": (["node", SOURCES / "ioredis_app.js"], None),
}
PYTHON_APPLICATIONS = ["celery", "rq", "bullmq", "redis-py"]
ONE_JOB_AT_A_TIME = {"celery": ["--concurrency", "1"], "sidekiq": ["-c", "1"]}


def install(name):
    if name == "sidekiq" and not shutil.which("sidekiq"):
        apt = ["apt-get", "-qq"] if os.geteuid() == 0 else ["sudo", "apt-get", "-qq"]
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "install", "-y", "--no-install-recommends", "ruby-sidekiq"], check=True)
    elif name in PYTHON_APPLICATIONS and not (TOOLS / "python/redis").exists():
        subprocess.run([*PYTHON, "pip", "install", "-q", "--target", TOOLS / "python", *PYTHON_PACKAGES], check=True)


def settled_primary(nodes: list[Node]) -> Node:
    """Waits until the cluster can lose its primary, and returns that node."""
    settle(nodes)
    (primary,) = (node for node in nodes if call(node.port, "ROLE")[0] == "master")
    return primary


class Application:
    def __init__(self, name, work, variables, stack):
        self.work, self.acknowledged, self.errors = work, set(), []
        paths = {"PYTHONPATH": f"{SOURCES}:{TOOLS}/python"}
        log = stack.enter_context((work / "log").open("w"))
        options = {"cwd": work, "env": os.environ | paths | variables, "stderr": log, "process_group": 0}

        def start(command, **streams):
            process = subprocess.Popen(command, text=True, **options, **streams)
            stack.callback(self.stop, process)
            return process

        (work / "finished").touch()
        producer, worker = APPLICATIONS[name]
        self.producer = start(producer, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        flags = [] if "DEFAULT_SETTINGS" in variables else ONE_JOB_AT_A_TIME.get(name, [])
        self.worker = worker and start([*worker, *flags], stdout=log)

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

        wait(f"{self.work.name}: {what}", holds)

    def finished(self) -> list[str]:
        return (self.work / "finished").read_text().split()

    def produce(self, stopped, is_steady):
        while not stopped.wait(0.01 if self.worker or is_steady else 0):
            if is_steady and self.worker and len(self.acknowledged) - len(self.finished()) >= BACKLOG_MAX:
                continue
            number = str(len(self.acknowledged) + len(self.errors))
            print(number, file=self.producer.stdin, flush=True)
            answer = self.producer.stdout.readline().strip()
            if answer == "ok":
                self.acknowledged.add(number)
            else:
                self.errors.append(answer)

    @contextmanager
    def producing(self, is_steady=False):
        stopped = threading.Event()
        thread = threading.Thread(target=self.produce, args=[stopped, is_steady], daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
        self.wait("the producer answers", lambda: not thread.is_alive())

    def await_acknowledgements(self, count=JOBS_PER_PHASE):
        goal = len(self.acknowledged) + count
        self.wait("jobs are acknowledged", lambda: len(self.acknowledged) >= goal)

    def await_progress(self, count: int = 2) -> None:
        goal = len(self.finished()) + count
        self.wait("jobs finish", lambda: not self.worker or len(self.finished()) >= goal)
        self.await_acknowledgements(1)

    def report(self, title: str, detail: str) -> None:
        print(
            f"{title}: all {len(self.acknowledged)} acknowledged jobs finished; "
            f"{len(self.errors)} were not acknowledged; {detail}",
            *sorted({error[:100] for error in self.errors}),
            sep="\n  ",
            flush=True,
        )

    def check(self, cluster):
        if self.worker:
            self.wait("every acknowledged job finishes", lambda: self.acknowledged <= set(self.finished()))
            return
        with closing(Connection(settled_primary(cluster).port)) as connection:
            _, *sets = connection.pipeline([["SELECT", 1], ["SMEMBERS", "a"], ["SMEMBERS", "b"]])
        first, second = map(set, sets)
        assert first == second, f"partial transactions: {first ^ second}"
        assert self.acknowledged <= first, f"lost writes: {self.acknowledged - first}"


def run_sentinel(cluster: list[Node], name: str, root: str, anytime: bool) -> None:
    work = Path(root, f"{name}-sentinel")
    work.mkdir()
    primary = settled_primary(cluster)
    call(primary.port, "FLUSHALL")
    # The first Sentinel dies with the primary.
    sentinels = sorted(cluster, key=lambda node: node is not primary)
    variables = {"SENTINEL_PORTS": " ".join(str(node.port + SENTINEL_OFFSET) for node in sentinels)}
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
        if application.worker:
            application.wait("the worker waits for a job", lambda: info(primary.port)["blocked_clients"] != "0")
        primary.kill()
        with application.producing():
            application.await_acknowledgements()
        primary.start()
        application.check(cluster)
    application.report(f"{name} through sentinel", f"writes resumed after {outage:.2f} s")


@contextmanager
def steady_load(
    cluster: list[Node], names: list[str], root: str, variables: dict[str, str]
) -> Iterator[list[Application]]:
    """Runs the applications together. Afterwards, waits until every acknowledged job has finished."""
    with ExitStack() as stack:
        applications = []
        for name in names:
            Path(root, name).mkdir()
            applications.append(Application(name, Path(root, name), variables, stack))
        with ExitStack() as load:
            for application in applications:
                load.enter_context(application.producing(is_steady=True))
            for application in applications:
                application.await_progress()
            yield applications
        for application in applications:
            application.check(cluster)


def run_kills(cluster: list[Node], names: list[str], root: str, count: int) -> None:
    call(settled_primary(cluster).port, "FLUSHALL")
    port = cluster[0].port + ENTRY_OFFSET
    options = f"--proxy-only yes --join 127.0.0.1:{cluster[0].port} --proxy-port {port + 1}"
    entry = Node(cluster[0].binary, root, port, options.split())
    wait("the entry node serves", lambda: call(port + 1, "DBSIZE") == 0)
    with steady_load(cluster, names, root, {"PROXY_PORT": str(port + 1), "DEFAULT_SETTINGS": "1"}) as applications:
        for _ in range(count):
            primary = settled_primary(cluster)
            time.sleep(random.random())
            primary.kill()
            for application in applications:
                # The first reply may be from before the kill.
                application.await_acknowledgements(2)
            primary.start()
            for application in applications:
                application.await_progress()
    counts = {name: int(info(port)[f"proxy_{name}"]) for name in ("recovered", "resent", "uncertain", "failed")}
    entry.kill()
    print(f"requests at the entry node: {counts}")
    for name, application in zip(names, applications, strict=True):
        repeated = [job for job, runs in Counter(application.finished()).items() if runs > 1]
        application.report(f"{name} through {count} kills", f"{len(repeated)} ran again")
        assert not repeated, f"{name} ran these jobs twice: {repeated}"
        assert not application.errors, f"the producer of {name} got errors"
    assert counts["uncertain"] == counts["failed"] == 0, "a library has hidden a failed request"


def start_haproxy(cluster: list[Node], root: str, stack: ExitStack) -> int:
    """Returns the port that it listens on."""
    program = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy") or sys.exit("haproxy is not installed")
    port = cluster[0].port + HAPROXY_OFFSET
    variables = {"LISTEN": f"127.0.0.1:{port}"}
    for number, node in enumerate(cluster, 1):
        variables[f"NODE_{number}"] = f"127.0.0.1:{node.port + PROXY_OFFSET}"
        variables[f"HTTP_PORT_{number}"] = str(node.port + HTTP_OFFSET)
    # -dW refuses a configuration with warnings, and -dR a port that is in use.
    command = [program, "-dW", "-dR", "-n", "200", "-f", HAPROXY_CONFIG]
    with Path(root, "haproxy.log").open("w") as log:
        process = subprocess.Popen(command, env=variables, stdout=log, stderr=log, process_group=0)
    stack.callback(Application.stop, process)
    wait("HAProxy answers", lambda: process.poll() is not None or call(port, "PING"))
    assert process.poll() is None, Path(log.name).read_text()
    return port


def restart_in_turn(cluster: list[Node]) -> None:
    for node in random.sample(cluster, len(cluster)):
        # So that the stops meet the clients at different points.
        time.sleep(random.random())
        node.stop()
        node.start()
        settle(cluster)


def run_restarts(cluster: list[Node], names: list[str], root: str, count: int) -> None:
    with ExitStack() as stack:
        variables = {"PROXY_PORT": str(start_haproxy(cluster, root, stack))}
        with steady_load(cluster, names, root, variables) as applications:
            for _ in range(count):
                restart_in_turn(cluster)
                for application in applications:
                    application.await_progress(JOBS_PER_PHASE)
        for name, application in zip(names, applications, strict=True):
            runs = application.finished()
            application.report(f"{name} through {count} rolling restarts", f"{len(runs) - len(set(runs))} ran again")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    without_npm = [*PYTHON_APPLICATIONS, "sidekiq"]
    parser.add_argument("applications", nargs="*", default=without_npm, help=", ".join(APPLICATIONS))
    parser.add_argument("--through", nargs="+", choices=["sentinel", "proxy"], default=["sentinel", "proxy"])
    parser.add_argument("--anytime", action="store_true", help="through Sentinel too, kill while the worker takes jobs")
    parser.add_argument("--kills", type=int, default=3, metavar="N", help="how many kills, through the proxy port")
    parser.add_argument("--restarts", type=int, metavar="N", help="instead of kills, N rolling restarts behind HAProxy")
    arguments = parser.parse_args()
    if arguments.restarts is not None and arguments.restarts < 1:
        parser.error("--restarts must be at least 1")
    if arguments.kills < 1:
        parser.error("--kills must be at least 1")
    arguments.applications = list(dict.fromkeys(arguments.applications))
    for name in arguments.applications:
        if name not in APPLICATIONS:
            parser.error(f"unknown application {name}")
        install(name)
    root = tempfile.mkdtemp(prefix="nuthatch-applications-")
    print(f"A failure leaves its logs in {root}", flush=True)
    port = free_ports(PORTS)
    options = ["--cluster-durability", "insync"]
    if arguments.restarts:
        # With the longer timeout, a busy machine causes no unplanned failover.
        options += ["--appendonly", "yes", "--proxy-drain-delay", "1000", "--cluster-failover-timeout", "3000"]
        cluster = start_single(arguments.binary, root, port, options, http=True)
        run_restarts(cluster, arguments.applications, root, arguments.restarts)
    else:
        cluster = start_single(arguments.binary, root, port, options)
        if "sentinel" in arguments.through:
            for name in arguments.applications:
                run_sentinel(cluster, name, root, arguments.anytime)
        if "proxy" in arguments.through:
            run_kills(cluster, arguments.applications, root, arguments.kills)
    for node in cluster:
        node.kill()
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
