"""The past releases whose charts `upgrade` and `rollback` can start from."""

import subprocess
from pathlib import Path
from typing import NamedTuple

from chart.templates import OLD_CHART, REPOSITORY


class PastRelease(NamedTuple):
    number: str
    cluster_version: int
    chart: Path

    @property
    def image(self):
        return f"nuthatch:{self.number}"


PAST_RELEASES = [
    PastRelease("0.1.4", 6, OLD_CHART),
    PastRelease("0.1.5", 7, REPOSITORY / "cluster-tests/released/b08a6498/chart.tgz"),
    # Release 0.1.7: its binary and its chart carry the number before.
    PastRelease("0.1.6", 8, REPOSITORY / "cluster-tests/released/eddf4a56/chart.tgz"),
]


def release_of(binary):
    version = subprocess.check_output([Path(binary).resolve(), "--version"], text=True)
    for release in PAST_RELEASES:
        if f"nuthatch={release.number}" in version.split():
            return release
    raise ValueError(f"PAST_RELEASES has no chart for {version.strip()}")
