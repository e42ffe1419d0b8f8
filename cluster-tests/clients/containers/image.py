"""Starts both images in the ways that Compose files start Redis's, Valkey's and that of Nuthatch 0.1.4."""

from containers.engine import DROPIN, IMAGE, REDIS, Container, docker, network, volume
from harness import wait

PING = "redis-cli ping | grep PONG"
LOGIN = "redis-cli -a secret ping | grep PONG"


class Host:
    """A network with a client. The client shares the volumes /data and /config with each server."""

    def __init__(self):
        self.network = network()
        self.data = f"--volume {volume()}:/data:nocopy"
        self.config = f"--volume {volume()}:/config"
        self.client = Container.start(DROPIN, "sleep infinity", f"{self.data} {self.config}", self.network)
        self.shell = self.client.shell

    def empty_data(self, owner=999):
        """Makes /data like a new directory of the host."""
        self.shell(f"find /data -mindepth 1 -delete && chown {owner} /data && chmod 755 /data")

    def write(self, path, text, mode=600):
        self.shell(f"cat >{path} && chmod {mode} {path}", "--interactive", input=text)

    def owners(self, paths):
        return self.shell(f"stat -L -c %u {paths} | xargs")

    def launch(self, image, command="", options="", data=None):
        self.server = Container.start(image, command, f"{data or self.data} {self.config} {options}", self.network)
        return self.server

    def start(self, image, command="", options="", check=PING, data=None):
        self.launch(image, command, options, data).await_check(check)
        return self.server

    def cli(self, words):
        return self.shell(f"redis-cli -h {self.server.name} --no-auth-warning {words} || true")

    def keeps_data(self, image, command="", options="", check=PING, data=None, runs_as=999):
        """A remote client's write survives the container's replacement. By default, /data is a new named volume."""
        data = data or f"--volume {volume()}:/data"
        login = "-a secret" if "secret" in check + options else ""
        for count in "1", "2":
            server = self.start(image, command, options, check, data)
            assert not login or "NOAUTH" in self.cli("ping")
            assert self.cli(f"{login} incr starts") == count
            assert server.shell("awk '/^Uid/ { print $2 }' /proc/1/status") == str(runs_as)
            server.stop()

    def volume_of_redis(self, appendonly="no"):
        self.empty_data()
        self.start(REDIS, f"redis-server --protected-mode no --appendonly {appendonly}")
        assert self.cli("set starts 1") == "OK"
        self.server.stop()

    def console_status(self, host):
        request = rf"GET /metrics HTTP/1.0\r\nHost: {host}\r\n\r\n"
        connect = f"exec 3<>/dev/tcp/{self.server.name}/8001"
        return self.shell(f"({connect} && printf '{request}' >&3 && head -n 1 <&3) | cut -d ' ' -f 2")


def commands():
    keeps_data = Host().keeps_data
    keeps_data(DROPIN)
    keeps_data(DROPIN, "--save 60 1 --loglevel warning", check="redis-cli -e --raw incr ping")
    keeps_data(DROPIN, "redis-server --appendonly yes --requirepass secret", check=LOGIN)
    keeps_data(DROPIN, "/usr/local/bin/redis-server '--maxmemory 64mb'", check=f"/usr/local/bin/{PING}")
    url = "valkey://default:secret@127.0.0.1"
    keeps_data(DROPIN, "valkey-server --requirepass secret", check=f"valkey-cli -e -u {url} ping")
    variables = "-e 'VALKEY_EXTRA_FLAGS=--bind *\n--requirepass secret' -e VALKEYCLI_AUTH=secret"
    keeps_data(DROPIN, "", variables, "valkey-cli -e ping")
    keeps_data(DROPIN, "--appendonly yes", "--entrypoint redis-server", runs_as=0)
    keeps_data(IMAGE, "redis-server --appendonly yes --protected-mode no", runs_as=10001)
    keeps_data(IMAGE, "sh -c 'exec valkey-server --protected-mode no'", check="valkey-cli -e ping", runs_as=10001)


def passwords_of_other_images():
    host = Host()
    host.write("/config/password", "secret\n", 644)
    for variable in "PASSWORD=secret", "PASSWORD_FILE=/config/password", "ARGS='--requirepass secret'":
        host.keeps_data(DROPIN, "", f"-e REDIS_{variable}", LOGIN)
        host.keeps_data(IMAGE, "", f"-e REDIS_{variable}", LOGIN, runs_as=10001)


def shells():
    host = Host()
    host.write("/config/password", "secret")
    host.keeps_data(DROPIN, "sh -c 'redis-server --requirepass $(cat /config/password)'", check=LOGIN, runs_as=0)
    host.keeps_data(DROPIN, "/bin/sh -c 'echo hz 20 >/run/a.conf && redis-server /run/a.conf'", runs_as=0)
    host.keeps_data(DROPIN, "sh -c 'echo starting\nredis-server\n'", runs_as=0)
    host.keeps_data(DROPIN, "bash -c 'exec docker-entrypoint.sh redis-server'")


def configuration_files():
    host = Host()
    host.write("/config/a.conf", "requirepass secret\n", 777)
    host.keeps_data(DROPIN, "/config/a.conf", check=LOGIN)
    host.write("/data/a.conf", "save 60 5\n")
    server = host.start(DROPIN, "redis-server a.conf")
    assert host.cli("config get save") == "save\n60 5"
    server.shell("redis-cli -e config set protected-mode yes save '' && redis-cli -e config rewrite")
    server.stop()
    server = host.start(DROPIN, "redis-server a.conf")
    assert "DENIED" in host.cli("ping")
    assert server.shell("redis-cli config get save") == "save"
    server.stop()


def users():
    host = Host()
    for owner, options, runs_as in (0, "", 999), (999, "--user valkey", 999), (0, "-e SKIP_DROP_PRIVS=1", 0):
        host.empty_data(owner)
        host.keeps_data(DROPIN, "", options, data=host.data, runs_as=runs_as)
    host.keeps_data(DROPIN, "", "--user redis --cap-drop ALL")
    host.keeps_data(DROPIN, "", "--user 1000:1000", runs_as=1000)
    host.keeps_data(DROPIN, "", "--cap-drop ALL", runs_as=0)
    host.keeps_data(DROPIN, "", "--cap-drop ALL --cap-add SETUID --cap-add SETGID --cap-add DAC_OVERRIDE")
    # The server's user can replace a file in /data by a link.
    host.write("/config/secret", "")
    host.shell("ln -s ../config/secret /data/link && ln -s ../config/secret /data/a.conf")
    host.start(DROPIN).stop()
    assert "cannot read the configuration" in host.launch(DROPIN, "redis-server a.conf").output(1)
    assert host.owners("/config/secret") == "0"


def shared_volumes():
    """Other programs' files keep their owner, and so does a user's directory that has any."""
    host = Host()
    host.empty_data(1000)
    host.shell("mkdir postgres && touch postgres/old.rdb")
    assert "also holds ./postgres" in host.launch(DROPIN).output(1)
    host.shell("chmod 777 /data && mkdir -m 700 /config/private")
    host.write("users.acl", "user default on nopass +@all ~*\n")
    host.write("/config/private/a.conf", "aclfile users.acl\n")
    host.start(DROPIN, "redis-server /config/private/a.conf").stop()
    assert host.owners(". postgres postgres/old.rdb") == "1000 0 0"
    host.empty_data(0)
    host.shell("umask 077 && mkdir -p db/log && touch db/server.log db/more.conf nuthatch.yaml squid.acl")
    options = "--dir db --include more.conf --logfile=server.log --appendonly yes --appenddirname log"
    host.start(DROPIN, f"redis-server {options}").stop()
    assert host.owners("nuthatch.yaml squid.acl") == "0 0"


def tools():
    server = Host().start(DROPIN)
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
            server.shell(check)
    assert "* Ready to accept connections" in server.stop()


def volumes_of_redis():
    host = Host()
    for image, options, appendonly in (DROPIN, "", "no"), (DROPIN, "", "yes"), (IMAGE, "--user 999", "no"):
        host.volume_of_redis(appendonly)
        for count in "2", "3":
            server = host.start(image, f"redis-server --appendonly {appendonly} --protected-mode no", options)
            assert host.cli("incr starts") == count
            server.stop()


def unwritable_volumes():
    host = Host()
    problem = "/data is not writable: /data belongs to user 0, and the node runs as user 10001; chown"
    for command in "redis-server", "server", "server --save '' --appendonly yes", "server --cluster-enabled yes":
        assert problem in host.launch(IMAGE, command).output(1)
    for command in "server --preset cache --maxmemory 64mb", "redis-server --save ''":
        assert problem not in host.start(IMAGE, command).stop()
    assert "belongs to user 0" in host.launch(DROPIN, "", "-e SKIP_FIX_PERMS=1").output(1)
    host.volume_of_redis()
    assert "/data belongs to user 999" in host.launch(IMAGE).output(1)
    output = host.launch(IMAGE, "server --save ''").output(1)
    assert "dump.rdb belongs to user 999" in output and "move the file" not in output, output
    assert "read-only" in host.launch(DROPIN, data=f"{host.data},ro").output(1)


def released_image():
    user = docker("image", "inspect", "--format", "{{.Config.User}}", IMAGE)
    assert user == "10001:10001", "runAsNonRoot needs a numeric user"
    host = Host()
    host.empty_data(10001)
    host.write("/config/a.conf", "hz 20\n", 777)
    for command in "", "--hz 20", "/config/a.conf", "redis-server":
        server = host.start(IMAGE, command, check="nuthatch status 127.0.0.1:6379")
        assert "DENIED" in host.cli("ping")
        server.stop()
        assert host.shell("ls -A /data") == "dump.rdb"
    options = "-e NUTHATCH_REQUIREPASS=secret --cap-drop ALL --read-only"
    host.keeps_data(IMAGE, "server --appendonly yes", options, LOGIN, runs_as=10001)
    for command in "--version", "-v", "help", "status --help", "restore --help", "config check --help":
        assert "nuthatch" in Container.start(IMAGE, command).output(0)


def dev_ports():
    host = Host()
    host.empty_data(10001)

    def start(flags):
        server = host.launch(IMAGE, f"dev --primaries 2 --replicas 0 {flags}")
        wait("dev is ready", lambda: "is ready" in server.log(), every=0.2)
        return server

    server = start("--expose")
    assert host.cli("-p 6001 del a b") == "0"
    for name, status in ("192.0.2.1", "200"), ("cache:8001", "200"), ("rebound.example", "403"):
        assert host.console_status(name) == status
    # Redirections must name the host's side of the published ports.
    assert host.cli("-p 7001 cluster nodes").count(" 127.0.0.1:700") == 2
    server.stop()
    for flags, reply, status in ("", "", ""), ("-- --bind 0.0.0.0", "DENIED", "403"):
        server = start(flags)
        assert host.cli("-p 6001 ping").partition(" ")[0] == reply
        assert host.console_status("192.0.2.1") == status
        server.stop()


TESTS = [commands, tools, shells, configuration_files, users, shared_volumes, volumes_of_redis, unwritable_volumes]
TESTS += [passwords_of_other_images, released_image, dev_ports]
