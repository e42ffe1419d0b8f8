"""The last release, from whose chart `upgrade` and `rollback` start."""

from chart.templates import REPOSITORY

# Release 0.1.7: its binary and its chart carry the number before.
IMAGE = "nuthatch:0.1.6"
CLUSTER_VERSION = 8
CHART = REPOSITORY / "cluster-tests/released/eddf4a56/chart.tgz"
