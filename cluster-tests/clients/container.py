"""Runs the final stages of deploy/Dockerfile as processes in namespaces, without a container engine.

An overlay of a directory stands in for the base image. It must have the packages already, since apt is not run.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import TIMEOUT

REPOSITORY = Path(__file__).resolve().parents[2]
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# An address of the test's own network namespace, which protected mode does not take for local.
OUTSIDE = "192.0.2.1"


def run(*command):
    subprocess.run(command, check=True, env={"PATH": PATH}, stdout=subprocess.DEVNULL)


def isolate():
    """Restarts the script as root with its own mounts, network and processes. Returns a scratch directory."""
    if "CONTAINER_SCRATCH" not in os.environ:
        with tempfile.TemporaryDirectory(prefix="nuthatch-image-") as scratch:
            command = [] if os.geteuid() == 0 else ["sudo"]
            command += ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
            # sudo drops these variables.
            kept = [f"{key}={value}" for key, value in os.environ.items() if key.startswith(("NUTHATCH_", "PYTHON"))]
            kept += [f"XDG_CACHE_HOME={os.environ.get('XDG_CACHE_HOME') or Path.home() / '.cache'}"]
            command += ["env", *kept, f"CONTAINER_SCRATCH={scratch}", sys.executable, "-B", *sys.argv]
            sys.exit(subprocess.call(command))
    scratch = Path(os.environ["CONTAINER_SCRATCH"])
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "scratch", scratch)
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", OUTSIDE, "dev", "lo")
    return scratch


def instructions(stage):
    text = (REPOSITORY / "deploy/Dockerfile").read_text().replace("\\\n", "")
    parent, body = re.search(rf"(?ms)^FROM (\S+) AS {stage}\n(.*?)(?=^FROM|\Z)", text).groups()
    return ([] if parent == "${BASE}" else instructions(parent)) + re.findall(r"(?m)^([A-Z]+) (.*)", body)


class Image:
    def __init__(self, stage, binary, base, scratch):
        self.root, upper, work = (scratch / stage / name for name in ("root", "upper", "work"))
        for directory in self.root, upper, work:
            directory.mkdir(parents=True)
        run("mount", "-t", "overlay", "-o", f"lowerdir={base},upperdir={upper},workdir={work}", stage, self.root)
        self.data = self.root / "data"
        for directory in self.root / "dev", self.root / "usr/local/bin", self.data:
            directory.mkdir(exist_ok=True)
            run("mount", "-t", "tmpfs", "-o", "mode=755", "empty", directory)
        run("cp", "-a", "/dev/null", "/dev/urandom", self.root / "dev")
        self.settings = {"USER": "root"}
        for name, rest in instructions(stage):
            if name == "COPY":
                _, *sources, target = rest.replace("/source/", "").split()
                for source in sources:
                    if source == "nuthatch":
                        shutil.copy(binary, f"{self.root}{target}{source}")
                    else:
                        run("cp", *REPOSITORY.glob(source), f"{self.root}{target}")
            elif name != "RUN":
                assert name in ("USER", "WORKDIR", "VOLUME", "EXPOSE", "ENTRYPOINT", "CMD"), name
                self.settings[name] = rest
            elif not rest.startswith("apt-get"):
                run("chroot", self.root, "sh", "-c", rest)
        self.initial = self.data.stat()

    def new_volume(self, owner=None):
        """Mounts an empty /data: a named volume, or with `owner` a directory of the host."""
        options = f"uid={self.initial.st_uid},mode={self.initial.st_mode & 0o7777:o}"
        run("mount", "-t", "tmpfs", "-o", options if owner is None else f"uid={owner},mode=755", "volume", self.data)


class Container:
    """The command is process 1, which ignores the signals that it does not handle."""

    def __init__(self, image, command="", user=None, environment=(), capabilities="+all", entrypoint=None):
        user, _, group = (user or image.settings["USER"]).partition(":")
        self.enter = [
            *("unshare", "--pid", "--mount-proc", "--kill-child"),
            *("--root", image.root, "--wd", image.settings["WORKDIR"]),
            *("setpriv", "--reuid", user, "--regid", group or user, "--clear-groups", "--inh-caps=-all"),
            *([] if capabilities == "+all" else ["--no-new-privs", f"--bounding-set={capabilities}"]),
        ]
        self.environment = {"PATH": PATH, **dict(environment)}
        self.log = image.root.parent / "log"
        words = [entrypoint] if entrypoint else json.loads(image.settings["ENTRYPOINT"])
        words += shlex.split(command) or json.loads(image.settings["CMD"])
        with self.log.open("w") as log:
            self.process = subprocess.Popen([*self.enter, *words], env=self.environment, stdout=log, stderr=log)

    def passes(self, check):
        assert self.process.poll() is None, self.log.read_text()
        command = [*self.enter, "sh", "-c", check]
        result = subprocess.run(command, env=self.environment, capture_output=True, timeout=TIMEOUT, check=False)
        return result.returncode == 0

    def pid(self):
        return int(subprocess.check_output(["pgrep", "--parent", str(self.process.pid)]))

    def user(self):
        return int(subprocess.check_output(["ps", "-o", "uid=", str(self.pid())]))

    def output(self, status):
        assert self.process.wait(timeout=TIMEOUT) == status, self.log.read_text()
        return self.log.read_text()

    def stop(self):
        os.kill(self.pid(), signal.SIGTERM)
        self.output(0)
