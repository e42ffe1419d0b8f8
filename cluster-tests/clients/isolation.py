"""Gives a script its own mounts, network and processes."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def run(*command):
    subprocess.run(command, check=True, env={"PATH": PATH}, stdout=subprocess.DEVNULL)


def isolate():
    """Restarts the script as root with its own mounts, network and processes. Returns a scratch directory."""
    if "CONTAINER_SCRATCH" not in os.environ:
        with tempfile.TemporaryDirectory(prefix="nuthatch-isolated-") as scratch:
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
    return scratch
