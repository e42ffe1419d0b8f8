"""The Compose files form their clusters, which survive faults of containers under writes.

`partition attach` runs the fault harness's clients and checkers. Its connections ask for `insync`, so no write may be
lost, whereas a busy machine can cause a failover that loses `async` writes at any time.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from containers.engine import IMAGE, REPOSITORY, Compose, Container, cleanup, docker, network, run
from deployed import check_clients
from harness import TIMEOUT, wait

PASSWORD = "test-password"
PROXY_PORT = 6380


class Stack:
    """A Compose file's nodes, and a container for their clients."""

    def __init__(self, file, shard_sizes):
        path = REPOSITORY / "deploy" / file
        original = Compose(path, environment={"NUTHATCH_PASSWORD": PASSWORD})
        self.services = json.loads(original("config", "--format", "json"))["services"]
        self.shard_sizes = shard_sizes
        self.began = time.monotonic()
        # The networks outlive `down`, so that clients stay connected and the second one has another subnet.
        self.network = network()
        self.spare_network = network()
        binary = Path(os.environ["BUILD"], "partition").resolve()
        options = f"--volume {binary}:/usr/local/bin/partition:ro --env REDISCLI_AUTH={PASSWORD}"
        self.client = Container.start(IMAGE, "sleep infinity", options, self.network)
        docker("network", "connect", self.spare_network, self.client.name)
        service = f"{{image: '{IMAGE}', pull_policy: never, build: !reset null, ports: !reset []}}"
        override = "networks: {default: !override {external: true, name: $NETWORK}}\nservices:\n"
        override += "".join(f"  {node}: {service}\n" for node in self.services)
        self.compose = Compose(path, override, {"NUTHATCH_PASSWORD": PASSWORD, "NETWORK": self.network})

    def container(self, node):
        return Container(f"{self.compose.name}-{node}-1")

    def inspect(self):
        names = [self.container(node).name for node in self.services]
        return dict(zip(self.services, json.loads(docker("container", "inspect", *names)), strict=True))

    def addresses(self):
        addresses = {}
        for node, details in self.inspect().items():
            for endpoint in details["NetworkSettings"]["Networks"].values():
                addresses[node] = endpoint["IPAddress"]
        return addresses

    def passes_health_check(self, node):
        _, script = self.services[node]["healthcheck"]["test"]
        return self.container(node).passes(script)

    def status(self, node):
        """Raises OSError, which `wait` reports, if the node does not answer."""
        command = "nuthatch", "status", "localhost:6379", "--json"
        result = run("docker", "exec", self.container(node).name, *command, check=False)
        if not result.stdout.startswith("{"):
            raise OSError(result.stdout + result.stderr)
        return json.loads(result.stdout)

    def members(self, node):
        """Each member's address and slots, as `node` sees them. Unlike `status`, this waits for no other node."""
        reply = self.container(node).shell("redis-cli", "--interactive", input="CLIENT CAPA cluster\nCLUSTER NODES\n")
        return {fields[1].split(":")[0]: fields[8:] for fields in map(str.split, reply.splitlines()[1:])}

    def await_healthy(self, *nodes):
        """These nodes see the whole layout at the current addresses, and Docker calls every container healthy."""
        addresses = {f"{address}:6379" for address in self.addresses().values()}

        def sees_layout(node):
            status = self.status(node)
            shards = [shard["nodes"] for shard in status["shards"] if shard["slots"]]
            members = {member["address"] for shard in shards for member in shard}
            return (status["state"], list(map(len, shards)), members) == ("ok", self.shard_sizes, addresses)

        def are_healthy():
            return all(details["State"]["Health"]["Status"] == "healthy" for details in self.inspect().values())

        wait("the cluster is whole", lambda: all(map(sees_layout, nodes)), every=0.5)
        wait("all containers are healthy", are_healthy, every=0.5)
        assert not any(details["RestartCount"] for details in self.inspect().values()), "a node has exited"

    def check_clients(self):
        sentinel_port = 26379 if len(self.shard_sizes) == 1 else None
        prefix = "docker", "exec", self.client.name
        check_clients(self.addresses().values(), PROXY_PORT, sentinel_port, os.environ, prefix=prefix)

    def stop(self, *nodes):
        """Fails if Docker has to kill a node after the grace period."""
        self.compose("stop", *nodes)
        for node in nodes:
            self.container(node).output(0)

    def report(self, text):
        print(f"{time.monotonic() - self.began:5.1f} s  {text}", flush=True)


class Workload:
    def __init__(self, stack):
        self.stack = stack
        command = ["docker", "exec", "--interactive", stack.client.name, "partition", "attach"]
        command += ["--handshake", f"AUTH {PASSWORD}", "--handshake", "CLIENT DURABILITY insync"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        cleanup.callback(self.process.kill)

    def await_writes(self, event, without=None):
        addresses = [address for node, address in self.stack.addresses().items() if node != without]
        print(*(f"{address}:{PROXY_PORT}" for address in addresses), file=self.process.stdin, flush=True)
        reply = self.process.stdout.readline().strip()
        assert reply.endswith("writes acknowledged"), f"{event}: {reply}"
        self.stack.report(f"{event}: {reply}")

    def check(self):
        findings, _ = self.process.communicate(timeout=2 * TIMEOUT)
        print(findings, end="")
        assert self.process.returncode == 0, "the history is wrong"


def form(stack):
    first, *_ = stack.services
    stack.compose("up", "--detach", first)
    wait("the first node answers", lambda: stack.status(first), every=0.2)
    assert not stack.passes_health_check(first), "a node without its cluster is healthy"
    stack.compose("up", "--wait", timeout=2 * TIMEOUT)
    stack.await_healthy(*stack.services)
    stack.check_clients()


@contextmanager
def failover(stack, workload, fault):
    """Yields a primary. After the body has broken it, waits until the other nodes serve without it."""
    addresses = stack.addresses()
    slots = stack.members("node-1")
    victim = next(node for node in addresses if slots[addresses[node]])
    observer = next(node for node in addresses if node != victim)
    yield victim
    wait(f"{victim} is replaced", lambda: not stack.members(observer)[addresses[victim]], every=0.2)
    workload.await_writes(f"{fault} {victim}", without=victim)


def kill(stack, workload):
    with failover(stack, workload, "killed") as node:
        stack.compose("kill", node)
    others = [other for other in stack.services if other != node]
    wait("the cluster is degraded", lambda: stack.status(others[0])["state"] == "degraded")
    wait("only the killed node is unhealthy", lambda: all(map(stack.passes_health_check, others)), every=0.2)
    stack.compose("start", node)


def pause(stack, workload):
    with failover(stack, workload, "paused") as node:
        stack.compose("pause", node)
    stack.compose("unpause", node)


def disconnect(stack, workload):
    with failover(stack, workload, "disconnected") as node:
        name = stack.container(node).name
        (endpoint,) = stack.container(node).inspect()["NetworkSettings"]["Networks"].values()
        docker("network", "disconnect", stack.network, name)
    docker("network", "connect", *(f"--alias={alias}" for alias in endpoint["Aliases"]), stack.network, name)


def recreate(stack, workload):
    before = stack.addresses()
    with failover(stack, workload, "removed") as node:
        stack.stop(node)
    stack.compose("rm", "--force", node)
    # Docker assigns the lowest free address.
    Container.start(IMAGE, "sleep infinity", network=stack.network)
    stack.compose("up", "--detach", node)
    assert stack.addresses()[node] not in before.values(), "the new container has the old address"


def down(stack):
    stack.stop(*stack.services)
    stack.compose("down")


def exchange_addresses(stack, _):
    """Each node comes back at another node's address."""
    before = stack.addresses()
    first, *others = sorted(before, key=lambda node: int(before[node].split(".")[-1]))
    down(stack)
    stack.compose("create")
    for node in *others, first:
        docker("start", stack.container(node).name)
    after = stack.addresses()
    assert set(after.values()) == set(before.values()) and not after.items() & before.items(), (before, after)


def change_subnet(stack, _):
    before = stack.addresses()
    down(stack)
    stack.network = stack.compose.environment["NETWORK"] = stack.spare_network
    # Without the third seed, the sharded cluster has no majority until the seeds have found the other nodes.
    stack.compose("create")
    stack.compose("start", *(node for node in stack.services if node != "node-3"))
    running = {address for node, address in stack.addresses().items() if node != "node-3"}
    wait("the new addresses are registered", lambda: running <= set(stack.members("node-1")), every=0.5)
    stack.compose("start", "node-3")
    assert not set(stack.addresses().values()) & set(before.values())


def survive(stack):
    try:
        form(stack)
        workload = Workload(stack)
        workload.await_writes("formed")
        for fault in kill, pause, disconnect, recreate, exchange_addresses, change_subnet:
            fault(stack, workload)
            workload.await_writes(f"after {fault.__name__}")
            stack.await_healthy("node-1")
        stack.check_clients()
        workload.check()
    except BaseException:
        print(stack.compose("logs", "--tail", "60", check=False), file=sys.stderr)
        raise


def sharded():
    survive(Stack("compose.yaml", [2, 2, 2]))


def single():
    survive(Stack("compose.single.yaml", [3]))
