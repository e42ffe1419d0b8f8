"""Containers, volumes, networks and Compose projects, each of which is removed when its test ends.

Networks are internal, so nothing can leave them, and clients run in containers too.
"""

import json
import os
import shlex
import subprocess
import tempfile
import uuid
from contextlib import ExitStack
from pathlib import Path

from harness import TIMEOUT, wait

REPOSITORY = Path(__file__).resolve().parents[3]
# As .ci/images tags them.
IMAGE = "nuthatch-test:standard"
DROPIN = "nuthatch-test:dropin"
REDIS = "nuthatch-test:redis"
# The runner unwinds it after each test.
cleanup = ExitStack()


def run(*command, check=True, timeout=TIMEOUT, **options):
    """Returns the finished process, with both of its outputs as text."""
    words = list(map(str, command))
    result = subprocess.run(words, capture_output=True, text=True, timeout=timeout, check=False, **options)
    assert not check or result.returncode == 0, f"{shlex.join(words)}\n{result.stdout}{result.stderr}"
    return result


def docker(*words, **options):
    return run("docker", *words, **options).stdout.strip()


def reserve_name(*removal):
    """Returns a new name. Its removal is registered first, so that an interrupted creation leaves nothing."""
    name = f"nuthatch-test-{uuid.uuid4().hex[:12]}"
    cleanup.callback(docker, *removal, name, check=False)
    return name


def network(*options):
    return docker("network", "create", "--internal", *options, reserve_name("network", "rm"))


def volume(*options):
    return docker("volume", "create", *options, reserve_name("volume", "rm"))


def directory():
    return Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="nuthatch-containers-")))


class Container:
    def __init__(self, name):
        self.name = name

    @classmethod
    def start(cls, image, command="", options="", network="none"):
        """`command` and `options` are split as a shell would."""
        name = reserve_name("rm", "--force", "--volumes")
        place = ["--detach", "--pull", "never", "--name", name, "--network", network]
        docker("run", *place, *shlex.split(options), image, *shlex.split(command))
        return cls(name)

    def inspect(self):
        return json.loads(docker("container", "inspect", self.name))[0]

    def log(self):
        result = run("docker", "logs", self.name)
        return result.stdout + result.stderr

    def shell(self, script, *options, **settings):
        """Returns the output of a script that must succeed."""
        return docker("exec", *options, self.name, "bash", "-c", script, **settings)

    def passes(self, script):
        if run("docker", "exec", self.name, "sh", "-c", script, check=False).returncode == 0:
            return True
        assert self.inspect()["State"]["Running"], self.log()
        return False

    def await_check(self, script):
        wait(f"`{script}` passes", lambda: self.passes(script), every=0.1)

    def output(self, status):
        """Waits for the exit status, and returns the log."""
        assert docker("wait", self.name) == str(status), self.log()
        return self.log()

    def stop(self):
        """Fails if Docker has to kill the process after its default grace period."""
        docker("stop", self.name)
        return self.output(0)


class Compose:
    """A Compose project of its own. `override` is merged into the file."""

    def __init__(self, file, override="", environment=()):
        self.name = f"nuthatch-test-{uuid.uuid4().hex[:12]}"
        self.environment = os.environ | dict(environment)
        scratch = directory()
        (scratch / "internal.yaml").write_text("networks: {default: {internal: true}}")
        self.override = scratch / "override.yaml"
        self.override.write_text(override or "{}")
        self.files = ["--file", file, "--file", scratch / "internal.yaml", "--file", self.override]
        cleanup.callback(self, "down", "--volumes", "--remove-orphans", "--timeout", "0", check=False)

    def __call__(self, *words, **options):
        program = os.environ["NUTHATCH_COMPOSE"], "--project-name", self.name
        return run(*program, *self.files, *words, env=self.environment, **options).stdout.strip()

    def container(self, service):
        return Container(self("ps", "--all", "--quiet", service))
