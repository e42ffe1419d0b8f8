"""Runs full caches in containers with a memory limit. A test fails if the kernel kills a process, or a write fails."""

import re
from contextlib import contextmanager
from functools import cached_property

from containers.engine import IMAGE, Container, cleanup, docker, network
from harness import LONG_LEASE, wait

CACHE = "--save '' --maxmemory-policy allkeys-lru --protected-mode no"
CLUSTER = f"{CACHE} {' '.join(LONG_LEASE)} --proxy-timeout 60000"
TMPFS = "--tmpfs /data:size=1g,uid=10001"
# As `fill` writes them.
VALUE_BYTES = 130_000


class Node(Container):
    """A container without swap. Its clients run in another one, so that they do not count towards its limit."""

    @classmethod
    def limited(cls, mib, command=f"server {CACHE}", options="", network="none", ready="Ready to accept"):
        node = cls.start(IMAGE, command, f"--memory {mib}m --memory-swap {mib}m {options}", network)
        node.mib = mib
        cleanup.callback(node.check_survival)
        wait("the node is ready", lambda: node.passes("true") and ready in node.log(), every=0.1)
        return node

    @cached_property
    def client(self):
        return Container.start(IMAGE, "sleep infinity", network=f"container:{self.name}")

    def cli(self, words):
        return self.client.shell(f"redis-cli {words}")

    def info(self, field, port=6379):
        return int(re.search(rf"(?m)^{field}:(\d+)", self.cli(f"-p {port} info"))[1])

    def fill(self, mib, port=6379, tag="a"):
        """Writes values that do not compress."""
        self.client.shell(f"""head -c {VALUE_BYTES} /dev/urandom | redis-cli -e -p {port} -x set {{{tag}}} &&
            redis-benchmark -p {port} --csv -r 100000000 -n {(mib << 20) // VALUE_BYTES} -P 16 -c 1 \
                bitop not {{{tag}}}__rand_int__ {{{tag}}}""")

    def overfill(self):
        self.fill(self.mib * 5 // 4)
        assert self.info("evicted_keys") > 0, "the cache is not full"
        return self

    def start_writers(self, count):
        """Returns a container that writes small values."""
        command = f"redis-benchmark --csv -r 100000000 -n {count} -P 16 -c 4 -d 1000 -t set"
        return Container.start(IMAGE, command, network=f"container:{self.name}")

    @contextmanager
    def writing(self):
        writers = self.start_writers(100_000_000)
        evicted = self.info("evicted_keys")
        wait("the writers evict", lambda: self.info("evicted_keys") > evicted)
        yield
        assert writers.inspect()["State"]["Running"], writers.log()
        docker("kill", writers.name)

    def check_survival(self):
        assert self.inspect()["State"]["Running"], f"{self.inspect()['State']}\n{self.log()}"
        # In cgroup v2 and v1.
        events = self.shell("grep -h '^oom_kill ' /sys/fs/cgroup/memory{.events,/memory.oom_control}; true")
        assert events == "oom_kill 0", events


def saves(mib, options=""):
    """A full cache changes the size of its values, runs a script, saves under writes and keeps most of its data."""
    node = Node.limited(mib, options=options).overfill()
    assert node.info("memory_limit") == (mib << 20) // 32 * 31
    node.start_writers(min(1500 * mib, 400_000)).output(0)
    assert node.cli("eval 'return 1' 0") == "1"
    held = node.info("mem_data") >> 20
    assert held >= min(mib - 20, mib * 3 // 4), f"only {held} MiB of data in {mib} MiB"
    with node.writing():
        node.cli("-e bgsave")
        wait("the save succeeds", lambda: node.info("rdb_saves") == 1, every=0.2)
    kept = node.info("mem_data") >> 20
    print(f"{mib} MiB hold {held} MiB of data, and {kept} MiB after a save")
    assert 2 * kept > held, "the save has evicted most keys"
    return node


def smallest():
    saves(24)


def small():
    saves(32)


def large():
    saves(1024)


def cpu_quota():
    assert "io_threads=1" in saves(128, "--cpus 0.3").log()


def slow_readers():
    """500 clients ask for replies of 1 MB each and stall, while writes go on."""
    node = Node.limited(256).overfill()
    node.cli("eval \"for i = 1, 1000 do redis.call('rpush', KEYS[1], string.rep('x', 1000)) end\" 1 page")
    connect = r"exec {fd}<>/dev/tcp/127.0.0.1/6379 && printf 'LRANGE page 0 -1\r\n' >&$fd || exit"
    node.client.shell(f"for _ in {{1..500}}; do {connect}; done; sleep infinity &>/dev/null &")
    wait("the replies take memory", lambda: node.info("mem_buffers") > 16 << 20)
    node.start_writers(200_000).output(0)
    node.fill(64)


def second_process():
    """A tool in the same container grows to 64 MiB in 16 s, and the cache makes space for it."""
    node = Node.limited(256).overfill()
    evicted = node.info("evicted_keys")
    node.shell("""awk 'BEGIN { s = "x"; for (i = 0; i < 18; i++) s = s s
        for (i = 0; i < 256; i++) { kept[i] = s i; if (i % 16 == 0) system("sleep 1") } }'""")
    displaced_mib = (node.info("evicted_keys") - evicted) * VALUE_BYTES >> 20
    # A cache that survives on its margin alone proves nothing.
    assert displaced_mib >= 32, f"the tool displaced only {displaced_mib} MiB"
    node.fill(16)


def resync():
    """A new replica copies a full primary under writes."""
    command = f"server {CACHE} --cluster-enabled yes --cluster-layout single --join first:6379,second:6379,third:6379"
    shared = network()

    def start(name):
        return Node.limited(128, f"{command} {' '.join(LONG_LEASE)}", f"--network-alias {name}", shared)

    def is_in_sync():
        return nodes[0].client.passes("nuthatch status")

    nodes = [start(name) for name in ("first", "second", "third")]
    wait("the cluster forms", is_in_sync, every=0.5)
    [primary] = [node for node in nodes if node.cli("role").startswith("master")]
    primary.overfill()
    with primary.writing():
        nodes.append(start("fourth"))
        wait("the replica has the data", lambda: nodes[3].info("mem_data") > 64 << 20 and is_in_sync(), every=0.5)
    wait("the copies agree", lambda: len({node.cli("dbsize") for node in nodes}) == 1, every=0.5)


def tmpfs_save():
    """A snapshot in memory is written if it fits. Otherwise the save fails, and the cache keeps its keys."""
    node = Node.limited(256, options=TMPFS)
    node.fill(50)
    for _ in range(3):
        assert node.cli("save") == "OK"
    node.fill(100)
    # A full cache evicts for the buffers of any save.
    for failures, evictable_mib in (1, 0), (2, 16):
        keys = int(node.cli("dbsize"))
        assert node.cli("save").startswith("ERR")
        assert node.log().count("container's memory") == failures
        assert (keys - int(node.cli("dbsize"))) * VALUE_BYTES <= evictable_mib << 20
        assert node.shell("ls /data | grep -v lock") == "dump.rdb"
        node.overfill()
    for limit in "0", "128mb":
        node = Node.limited(128, f"server {CACHE} --memory-limit {limit}", TMPFS)
        node.fill(20)
        assert node.cli("save") == "OK"
        node.fill(40)
        assert node.cli("save").startswith("ERR")


def tmpfs_log():
    """An append log in memory refuses writes as a full disk would."""
    node = Node.limited(128, f"server {CACHE} --appendonly yes --auto-aof-rewrite-percentage 0", TMPFS)
    # The benchmark ends at its first error, after which freed buffers can make space for a few more writes.
    script = "while :; do redis-benchmark -n 999999 -P 16 -d 1000 -t set; done"
    writers = Container.start(IMAGE, f"sh -c '{script}'", network=f"container:{node.name}")

    def is_refusing():
        return "aof_last_write_status:err" in node.cli("info persistence") and node.cli("set a b").startswith("MISCONF")

    wait("writes are refused", is_refusing, every=0.2)
    assert "container's memory" in node.log()
    assert node.cli("strlen key:__rand_int__") == "1000"
    docker("rm", "--force", "--volumes", writers.name)
    for value in "no", "yes":
        node.cli(f"-e config set appendonly {value}")
    node.client.await_check("redis-cli -e set a b")


def start_dev(primaries):
    return Node.limited(256, f"dev --primaries {primaries} --replicas 0 -- {CLUSTER}", ready="is ready")


def dev():
    """The two nodes of `nuthatch dev` get more data than their container holds."""
    node = start_dev(2)
    for tag in "abcdefghijklmnopqrstuvwxyz":
        node.fill(30, 6001, tag)
        if all(node.info("evicted_keys", port) > 0 for port in (7001, 7002)):
            return
    raise AssertionError("a node is not full")


def dev_grows():
    """A node shares the container with one that `dev add-node` starts, also after a restart, until that one leaves."""

    def await_limit(limit):
        node.client.await_check(f"redis-cli -p 7001 info memory | grep ^memory_limit:{limit}")

    node = start_dev(1)
    alone = node.info("memory_limit", 7001)
    added = node.shell(f"nuthatch dev add-node -- {CLUSTER} &>/tmp/log & echo $!")
    node.await_check("grep balanced /tmp/log")
    limits = [node.info("memory_limit", port) for port in (7001, 7002)]
    assert 0 < limits[0] == limits[1] <= alone // 2, f"the limits are {limits}, after {alone} for one node"
    node.shell(f"kill -KILL {node.info('process_id', 7001)}")
    wait("the node is back", lambda: "back online" in node.log(), every=0.2)
    await_limit(limits[0])
    node.shell(f"kill {added}")
    await_limit(alone)


TESTS = [smallest, small, large, cpu_quota, slow_readers, second_process, resync, tmpfs_save, tmpfs_log, dev, dev_grows]
