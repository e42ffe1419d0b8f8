"""Moves a running Compose application from Redis to the drop-in image and back, by changing one line."""

from pathlib import Path

from containers.engine import DROPIN, REDIS, Compose
from harness import wait

WRITES = """set text hello ex 100000
hset hash a 1 b 2
rpush list a b
sadd set 1 2
zadd board 1.5 a
xadd events 1-1 a b
xgroup create events workers 0
function load "#!lua name=shop\\nredis.register_function('one', function() return 1 end)"
select 3
set other 3"""
READS = """get text
pexpiretime text
hmget hash a b
lrange list 0 -1
sort set
zrange board 0 -1 withscores
xrange events - +
xpending events workers
fcall one 0
select 3
get other"""


def swap(flags, settings=""):
    project = Compose(Path(__file__).with_name("swap.yaml"), environment={"FLAGS": flags})

    def use(image):
        project.override.write_text(f"services: {{redis: {{image: '{image}', {settings}}}}}")
        project("up", "--detach", "--wait", "redis")
        return project.container("redis")

    def cli(lines):
        return server.shell("redis-cli -a secret", "--interactive", input=lines)

    def await_orders():
        count = len(app.log().split())
        wait("the application writes", lambda: len(app.log().split()) > count + 3, every=0.2)

    server = use(REDIS)
    cli(WRITES)
    expected = cli(READS)
    assert "hello" in expected and "ERR" not in expected, expected
    project("up", "--detach", "--wait")
    app = project.container("app")
    await_orders()
    for image in DROPIN, REDIS:
        server = use(image)
        assert ("nuthatch_version" in cli("info server")) == (image == DROPIN)
        assert "NOAUTH" in server.shell("redis-cli ping")
        assert cli(READS) == expected
        await_orders()
        server.stop()
    orders = list(map(int, app.log().split()))
    assert orders == sorted(set(orders)), f"acknowledged writes were lost: {orders}"


def swap_snapshot():
    swap("")


def swap_log():
    swap("--appendonly yes --save ''")


def swap_hardened():
    swap("--appendonly yes", "user: '999:999', read_only: true, cap_drop: [ALL], security_opt: [no-new-privileges]")


TESTS = [swap_snapshot, swap_log, swap_hardened]
