"""Boots Linux under emulation, so that a test can make cgroups and meet the OOM killer without privileges.

The guest has one CPU, an empty disk and no network device. Its memory accounting is real, and its timings are not.
Packages are unpacked instead of installed, because they would replace the machine's own kernel and QEMU tools.
"""

import re
import select
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
TIMEOUT = 600
DISK_BYTES = 256 << 20
KERNEL_OPTIONS = (
    "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check nowatchdog cryptomgr.notests init_on_alloc=0 "
    "tsc=reliable"
)


def output(*command: str | Path, cwd: str | Path | None = None) -> str:
    return subprocess.check_output(command, text=True, cwd=cwd)


def unpacked(name: str, packages: Callable[[], Iterable[str]]) -> Path:
    """Returns the cached directory that holds the files of the packages."""
    cache = Path(output(HERE.parent / "cache").strip(), "guest")
    if not (cache / name).exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as work:
            output("apt-get", "download", *packages(), cwd=work)
            for package in Path(work).glob("*.deb"):
                output("dpkg", "-x", package, f"{work}/root")
            Path(work, "root").rename(cache / name)
    return cache / name


def kernel_packages() -> list[str]:
    found = output("apt-cache", "search", "-n", r"^linux-image-6\.[0-9]+\..*-(cloud-amd64|generic)$")
    if not found:
        raise RuntimeError("apt knows no Linux 6 for x86-64; run apt-get update on Debian or Ubuntu")
    names = [line.split()[0] for line in found.splitlines()]
    return [max(names, key=lambda name: [int(number) for number in re.findall(r"\d+", name)])]


def qemu_packages() -> set[str]:
    plan = output("apt-get", "--simulate", "install", "--no-install-recommends", "qemu-system-x86")
    missing = re.findall(r"(?m)^Inst (\S+)", plan)
    return {"qemu-system-x86", "qemu-system-common", "qemu-system-data", "seabios", *missing}


def initramfs(root: Path, binary: Path) -> Path:
    busybox = next(unpacked("busybox", lambda: ["busybox-static"]).glob("**/bin/busybox"))
    for name in "bin", "dev", "lib", "lib64", "proc", "sys", "tmp":
        (root / name).mkdir(parents=True)
    shutil.copy(busybox, root / "bin")
    programs = {name: Path(shutil.which(name) or name) for name in ("bash", "redis-cli", "redis-benchmark")}
    for name, program in {**programs, "nuthatch": binary}.items():
        shutil.copy(program, root / "bin" / name)
        for library in re.findall(r"(/\S+) \(0x", output("ldd", program)):
            shutil.copy(library, root / ("lib64" if "ld-linux" in library else "lib"))
    shutil.copy(HERE / "init.sh", root / "init")
    (root / "init").chmod(0o755)
    output("sh", "-c", 'find . | "$0" cpio -o -H newc -R 0:0 >../initramfs', busybox, cwd=root)
    return root.parent / "initramfs"


class Guest:
    """One bash, with the functions of init.sh."""

    def __init__(self, process: subprocess.Popen[bytes], console: Path) -> None:
        assert process.stdin and process.stdout
        self.input = process.stdin
        self.output = process.stdout
        self.console = console
        self.read("boot")

    def run(self, script: str) -> str:
        """Returns the output of a script that must succeed."""
        self.input.write(script.encode() + b"\0")
        return self.read(script)

    def read(self, script: str) -> str:
        text = ""
        while not (status := re.search(r"\0(\d+)\0", text)):
            is_ready = select.select([self.output], [], [], TIMEOUT)[0]
            if not (is_ready and (more := self.output.read(65536))):
                raise RuntimeError(f"no answer to {script}: {text[-2000:]}\n{self.console.read_text()[-2000:]}")
            text += more.decode(errors="replace")
        text = text[: status.start()].strip()
        assert status[1] == "0", f"status {status[1]} of {script}: {text[-500:]}"
        return text


@contextmanager
def boot(binary: Path) -> Iterator[Guest]:
    qemu = unpacked("qemu", qemu_packages)
    kernel = next(unpacked("linux", kernel_packages).glob("boot/vmlinuz-*"))
    lib = "lib/x86_64-linux-gnu"
    with tempfile.TemporaryDirectory(prefix="nuthatch-guest-") as work:
        console = Path(work, "console")
        disk = Path(work, "disk")
        with disk.open("wb") as image:
            image.truncate(DISK_BYTES)
        drive = f"file={disk},format=raw,file.locking=off"
        command: list[str | Path] = [
            *("setpriv", "--pdeathsig", "KILL"),
            *("env", f"LD_LIBRARY_PATH={qemu}/usr/{lib}:{qemu}/{lib}", f"QEMU_MODULE_DIR={qemu}/usr/{lib}/qemu"),
            *(f"{qemu}/usr/bin/qemu-system-x86_64", "-L", f"{qemu}/usr/share/qemu", "-L", f"{qemu}/usr/share/seabios"),
            *("-accel", "tcg,tb-size=128", "-cpu", "Westmere", "-m", "1024"),
            *("-nodefaults", "-nic", "none", "-display", "none", "-no-reboot"),
            # Debian's kernel has NVMe built in, and Ubuntu's IDE. The guest uses the one that it finds.
            *("-drive", f"{drive},if=none,id=disk", "-device", "nvme,drive=disk,serial=disk"),
            *("-drive", f"{drive},if=ide"),
            *("-kernel", kernel, "-initrd", initramfs(Path(work, "root"), binary), "-append", KERNEL_OPTIONS),
            *("-serial", f"file:{console}", "-serial", "stdio"),
        ]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
            try:
                yield Guest(process, console)
            finally:
                process.kill()
