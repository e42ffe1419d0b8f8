"""An application that writes through a release's Service, and checks that every acknowledged write remains."""

import itertools
import os
import socket
import ssl
import threading
import time
from collections import Counter
from contextlib import closing

from chart.control_plane import wait
from deployed import check_clients
from harness import SLOTS, Connection, ReplyError

PORT = 6379
PROXY_PORT = 6380


class Client(Connection):
    def __init__(self, release, host, port):
        # A deleted pod's address is silent.
        self.socket = socket.create_connection((host, port), timeout=3)
        self.socket.settimeout(30)
        if release.ca:
            context = ssl.create_default_context(cafile=release.ca)
            self.socket = context.wrap_socket(self.socket, server_hostname=release.host)
        self.reader = self.socket.makefile("rb")
        self.call("AUTH", release.password)


def call(release, pod, *words, port=PORT):
    with closing(Client(release, pod.address, port)) as client:
        return client.call(*words)


def await_option(release, name, value):
    def has_option(pod):
        return call(release, pod, "CONFIG", "GET", name) == [name, value]

    wait(f"{name} is {value}", lambda: all(map(has_option, release.pods())))


def check_endpoints(release):
    """Every pod is live, and serves each port of the Service."""
    ports = {port["name"]: port["targetPort"] for port in release.get(f"services/{release.name}")["spec"]["ports"]}
    pods = release.pods()
    wait("all pods are live", lambda: all(pod.passes("livenessProbe") for pod in pods))
    assert ports.items() <= {port["name"]: port["containerPort"] for port in pods[0].container["ports"]}.items()
    await_option(release, "tls-memcached-port" if release.ca else "memcached-port", str(ports["memcached"]))
    hosts = [f"{pod.name}.{release.domain}" if release.ca else pod.address for pod in pods]
    flags = ["--tls", "--cacert", release.ca] if release.ca else []
    check_clients(hosts, ports["proxy"], ports.get("sentinel"), os.environ | {"REDISCLI_AUTH": release.password}, flags)


def await_layout(release, shards, copies):
    def is_complete(shard):
        slots = sum(last - first + 1 for first, last in shard["slots"])
        pods = release.pods_of(shard)
        machines = {pod.spec["nodeName"] for pod in pods}
        return abs(slots * shards / SLOTS - 1) < 0.05 and len(pods) == copies and len(machines) > 1

    layout = f"{shards} even shards of {copies} copies, none on one machine"
    wait(layout, lambda: list(map(is_complete, release.shards())) == [True] * shards, every=2)


def await_zones(release, zones):
    def count(shard):
        return len({node["zone"] for node in shard["nodes"]})

    wait(f"shards in {zones} zones", lambda: list(map(count, release.shards())) == zones, every=2)


class Application:
    """Writes from its creation until `finish`."""

    def __init__(self, release):
        self.release = release
        self.keys = itertools.count()
        self.acknowledged = []
        self.failures = []
        self.finished = threading.Event()
        self.checked = time.monotonic()
        await_option(release, "cluster-durability", "insync")
        for n in range(3):
            threading.Thread(target=self.write, args=[n], daemon=True).start()
        self.check("install")

    def write(self, n):
        """Stays with one of the Service's pods until the connection fails, also while that pod terminates."""
        while not self.finished.wait(0.2):
            try:
                addresses = sorted(socket.gethostbyname_ex(self.release.host)[2])
                with closing(Client(self.release, addresses[n % len(addresses)], PROXY_PORT)) as client:
                    while not self.finished.wait(0.03):
                        self.write_one(client)
            except (OSError, ReplyError) as error:
                self.failures.append(type(error).__name__)

    def write_one(self, client):
        key = str(next(self.keys))
        try:
            assert client.call("SET", key, key) == "OK"
            self.acknowledged.append(key)
        except ReplyError as error:
            self.failures.append(str(error).split()[0])

    def await_writes(self):
        goal = len(self.acknowledged) + 50
        wait("writes are acknowledged", lambda: len(self.acknowledged) >= goal)

    def check(self, step):
        wait("all nodes are in sync", self.release.shards, every=1)
        self.await_writes()
        keys = self.acknowledged.copy()

        def read_back():
            with closing(Client(self.release, self.release.host, PROXY_PORT)) as client:
                values = [value for n in range(0, len(keys), 500) for value in client.call("MGET", *keys[n : n + 500])]
            lost = [key for key, value in zip(keys, values, strict=True) if key != value]
            assert not lost, f"{step} lost {len(lost)} writes, such as {lost[:20]}"
            return True

        wait("all keys can be read", read_back)
        title = f"{self.release.namespace}: {step}, {time.monotonic() - self.checked:.0f} s"
        print(f"{title}: all {len(keys)} writes are there; failed attempts: {dict(Counter(self.failures))}", flush=True)
        self.failures.clear()
        self.checked = time.monotonic()

    def finish(self):
        self.finished.set()
        self.release.discard()
