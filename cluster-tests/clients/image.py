"""Starts both images in the ways that Compose files start Redis's, Valkey's and that of Nuthatch 0.1.4.

usage: image.py BINARY BASE

BASE is the file system that .ci/image-base prints. Needs root or sudo, iproute2 and redis-server.
"""

import subprocess
import sys
from http.client import HTTPConnection

from container import OUTSIDE, Container, Image, isolate, run
from harness import TIMEOUT, wait

PING = "redis-cli ping | grep PONG"
LOGIN = "redis-cli -a secret ping | grep PONG"

scratch = isolate()
binary, base = sys.argv[1:]
standard = Image("standard", binary, base, scratch)
dropin = Image("dropin", binary, base, scratch)


def cli(words):
    command = ["redis-cli", "-h", OUTSIDE, "--no-auth-warning", *words.split()]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False).stdout.strip()


def start(image, command="", check=PING, **service):
    container = Container(image, command, **service)
    wait(f"`{command}` passes `{check}`", lambda: container.passes(check), every=0.05)
    return container


def keeps_data(image, command="", check=PING, owner=None, runs_as=999, **service):
    """A remote client's write survives a restart."""
    image.new_volume(owner)
    login = "-a secret" if "secret" in f"{check}{service}" else ""
    for count in "1", "2":
        container = start(image, command, check, **service)
        assert not login or "NOAUTH" in cli("ping")
        assert cli(f"{login} incr starts") == count
        assert container.user() == runs_as
        container.stop()


def write(image, path, text, mode=0o644):
    (image.root / path).write_text(text)
    (image.root / path).chmod(mode)


def volume_of_redis(image, *flags):
    image.new_volume(999)
    command = ["redis-server", "--protected-mode", "no", *flags]
    redis = subprocess.Popen(command, cwd=image.data, user=999, umask=0o077, stdout=subprocess.DEVNULL)
    wait("Redis stores a key", lambda: cli("set starts 1") == "OK")
    redis.terminate()
    redis.wait()


def commands():
    keeps_data(dropin)
    keeps_data(dropin, "--save 60 1 --loglevel warning", "redis-cli -e --raw incr ping")
    keeps_data(dropin, "redis-server --appendonly yes --requirepass secret", LOGIN)
    keeps_data(dropin, "/usr/local/bin/redis-server '--maxmemory 64mb'", f"/usr/local/bin/{PING}")
    keeps_data(dropin, "valkey-server --requirepass secret", "valkey-cli -e -u valkey://default:secret@127.0.0.1 ping")
    variables = {"VALKEY_EXTRA_FLAGS": "--bind *\n--requirepass secret", "VALKEYCLI_AUTH": "secret"}
    keeps_data(dropin, check="valkey-cli -e ping", environment=variables)
    keeps_data(dropin, "--appendonly yes", entrypoint="redis-server", runs_as=0)
    keeps_data(standard, "redis-server --appendonly yes", runs_as=10001)
    keeps_data(standard, "sh -c 'exec valkey-server'", "valkey-cli -e ping", runs_as=10001)


def shells():
    write(dropin, "run/password", "secret", 0o600)
    keeps_data(dropin, "sh -c 'redis-server --requirepass $(cat /run/password)'", LOGIN, runs_as=0)
    keeps_data(dropin, "/bin/sh -c 'echo hz 20 >/run/a.conf && redis-server /run/a.conf'", runs_as=0)
    keeps_data(dropin, "sh -c 'echo starting\nredis-server\n'", runs_as=0)
    keeps_data(dropin, "bash -c 'exec docker-entrypoint.sh redis-server'")


def configuration_files():
    write(dropin, "etc/a.conf", "requirepass secret\n", 0o777)
    keeps_data(dropin, "/etc/a.conf", LOGIN)
    write(dropin, "data/a.conf", "save 60 5\n", 0o600)
    container = start(dropin, "redis-server a.conf")
    assert cli("config get save") == "save\n60 5"
    assert container.passes("redis-cli -e config set protected-mode yes save '' && redis-cli -e config rewrite")
    container.stop()
    container = start(dropin, "redis-server a.conf")
    assert "DENIED" in cli("ping")
    assert container.passes("test $(redis-cli config get save) = save")
    container.stop()


def users():
    keeps_data(dropin, owner=0)
    keeps_data(dropin, user="redis", capabilities="-all")
    keeps_data(dropin, user="valkey", owner=999)
    keeps_data(dropin, user="1000:1000", runs_as=1000)
    keeps_data(dropin, capabilities="-all", runs_as=0)
    keeps_data(dropin, capabilities="-all,+setuid,+setgid,+dac_override")
    keeps_data(dropin, owner=0, environment={"SKIP_DROP_PRIVS": "1"}, runs_as=0)
    (dropin.data / "link").symlink_to("../etc/passwd")
    start(dropin).stop()
    assert (dropin.data / "link").stat().st_uid == 0
    # The server's user can replace a file in /data by a link.
    write(dropin, "etc/secret", "", 0o600)
    (dropin.data / "a.conf").symlink_to("../etc/secret")
    assert "cannot read the configuration" in Container(dropin, "redis-server a.conf").output(1)
    assert (dropin.root / "etc/secret").stat().st_uid == 0


def shared_volumes():
    """Other programs' files keep their owner, and so does a user's directory that has any."""
    dropin.new_volume(1000)
    (dropin.data / "postgres").mkdir()
    write(dropin, "data/postgres/old.rdb", "")
    assert "also holds ./postgres" in Container(dropin).output(1)
    dropin.data.chmod(0o777)
    write(dropin, "data/users.acl", "user default on nopass +@all ~*\n", 0o600)
    (dropin.root / "etc/private").mkdir(0o700)
    write(dropin, "etc/private/a.conf", "aclfile users.acl\n", 0o600)
    start(dropin, "redis-server /etc/private/a.conf").stop()
    assert [(dropin.data / name).stat().st_uid for name in (".", "postgres", "postgres/old.rdb")] == [1000, 0, 0]
    dropin.new_volume(0)
    (dropin.data / "db/log").mkdir(0o700, parents=True)
    for name in "db/server.log", "db/more.conf", "nuthatch.yaml", "squid.acl":
        write(dropin, f"data/{name}", "", 0o600)
    options = "--dir db --include more.conf --logfile=server.log --appendonly yes --appenddirname log"
    start(dropin, f"redis-server {options}").stop()
    assert [(dropin.data / name).stat().st_uid for name in ("nuthatch.yaml", "squid.acl")] == [0, 0]


def tools():
    dropin.new_volume()
    container = start(dropin)
    for name in "redis", "valkey":
        for check in (
            f"{name}-server --version | grep '^{name.title()} server v=7.* sha='",
            f"{name}-cli -e -4 -t 2 -u valkey://127.0.0.1 set a b",
            f"echo get a | {name}-cli | grep b",
            f"{name}-cli --scan --count 5 | grep a",
            f"{name}-benchmark -n 100 -t get -q | grep 'requests per second'",
            f"{name}-cli save && {name}-check-rdb dump.rdb",
            f"{name}-sentinel /etc/sentinel.conf 2>&1 | grep sentinel-port",
        ):
            assert container.passes(check), check
    container.stop()
    assert "* Ready to accept connections" in container.log.read_text()


def volumes_of_redis():
    for image, user, appendonly in (dropin, None, "no"), (dropin, None, "yes"), (standard, "999", "no"):
        volume_of_redis(image, "--appendonly", appendonly)
        for count in "2", "3":
            container = start(image, f"redis-server --appendonly {appendonly}", user=user)
            assert cli("incr starts") == count
            container.stop()


def unwritable_volumes():
    standard.new_volume(0)
    problem = "/data is not writable: /data belongs to user 0, and the node runs as user 10001; chown"
    for command in "redis-server", "server --appendonly yes", "server --cluster-enabled yes":
        assert problem in Container(standard, command).output(1)
    for command, warns in ("server --save 60 1", True), ("server", False), ("redis-server --save ''", False):
        container = start(standard, command)
        container.passes("redis-cli shutdown nosave")
        assert (problem in container.output(0)) == warns
    volume_of_redis(standard)
    output = Container(standard).output(1)
    assert "dump.rdb belongs to user 999" in output and "move the file" not in output, output
    dropin.new_volume(0)
    assert "belongs to user 0" in Container(dropin, environment={"SKIP_FIX_PERMS": "1"}).output(1)
    dropin.new_volume()
    run("mount", "-o", "remount,ro", dropin.data)
    assert "read-only" in Container(dropin).output(1)


def released_image():
    assert standard.settings["USER"] == "10001:10001", "runAsNonRoot needs a numeric user"
    standard.new_volume()
    write(standard, "etc/a.conf", "hz 20\n", 0o777)
    for command in "", "--hz 20", "/etc/a.conf":
        container = start(standard, command, "nuthatch status 127.0.0.1:6379")
        assert "DENIED" in cli("ping")
        container.stop()
        assert not list(standard.data.iterdir())
    service = {"environment": {"NUTHATCH_REQUIREPASS": "secret"}, "capabilities": "-all"}
    keeps_data(standard, "server --appendonly yes", LOGIN, runs_as=10001, **service)
    for command in "--version", "-v", "help", "status --help", "restore --help", "config check --help":
        assert "nuthatch" in Container(standard, command).output(0)


def console_status(port, host=OUTSIDE):
    connection = HTTPConnection(OUTSIDE, port, timeout=TIMEOUT)
    try:
        connection.request("GET", "/metrics", headers={"Host": host})
        return connection.getresponse().status
    except ConnectionRefusedError:
        return None


def start_dev(flags):
    container = Container(standard, f"dev --primaries 2 --replicas 0 {flags}")
    wait("dev is ready", lambda: "is ready" in container.log.read_text())
    return container


def dev():
    container = start_dev("--expose")
    assert cli("-p 6001 mset a 1 b 2") == "OK"
    assert [console_status(8001, host) for host in (OUTSIDE, "cache:8001", "rebound.example")] == [200, 200, 403]
    # Redirections must name the host's side of the published ports.
    assert cli("-p 7001 cluster nodes").count(" 127.0.0.1:700") == 2
    container.stop()
    for flags, reply, status in ("", "", None), ("-- --bind 0.0.0.0", "DENIED", 403):
        container = start_dev(flags)
        assert cli("-p 6001 ping").partition(" ")[0] == reply
        assert console_status(8001) == status
        container.stop()


volumes = shared_volumes, volumes_of_redis, unwritable_volumes
for test in commands, tools, shells, configuration_files, users, *volumes, released_image, dev:
    test()
    print(f"image: {test.__name__} passed", flush=True)
