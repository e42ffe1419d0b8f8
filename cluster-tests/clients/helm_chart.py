"""Runs the Helm chart's rendered command line as local processes, which must form a cluster and serve its clients.

usage: helm_chart.py BINARY HELM [--tls] [--single]
"""

import subprocess
import sys

from deployed import check_clients
from helm_lookups import check_lookups
from helm_release import CHART, HOSTS, NAME, SENTINEL_PORT, Release

binary, helm, *flags = sys.argv[1:]
tls, single = "--tls" in flags, "--single" in flags
for mistake, remedy in ("layout=single", b"needs shards: 1"), ("sentinelPort=26379", b"needs layout: single"):
    refused = subprocess.run([helm, "template", CHART, "--set", mistake], capture_output=True, check=False)
    assert refused.returncode != 0 and remedy in refused.stderr, refused
if single:
    check_lookups(helm)

release = Release(binary, helm, tls, zones="abcabc", machines="uvwxyz")
if single:
    release.upgrade("--values", CHART / "values-single.yaml", "--set", f"sentinelPort={SENTINEL_PORT}")
else:
    release.upgrade(*["--values", CHART / "values-cache.yaml"] if tls else [])
objects, pod, container = release.objects, release.pod, release.container
assert objects["Service", release.spec["serviceName"]]["spec"]["publishNotReadyAddresses"]
assert objects["Secret", NAME]["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
assert [rule["topologyKey"] for rule in pod["topologySpreadConstraints"]] == ["kubernetes.io/hostname"]
assert (container["readinessProbe"].get("initialDelaySeconds", 0) > 30) == tls
options = dict(zip(container["args"][1::2], container["args"][2::2], strict=True))
_, pre_stop = container["lifecycle"]["preStop"]["exec"]["command"]
assert pod["terminationGracePeriodSeconds"] > int(pre_stop) + int(options["--cluster-shutdown-wait"])

spread = [3] if single else [2, 2, 2]
release.wait(
    f"shards in {spread} zones",
    lambda: [len({node["zone"] for node in shard["nodes"]}) for shard in release.shards()] == spread,
)
probes = [(n, probe) for n in release.pods for probe in ("livenessProbe", "readinessProbe")]
release.wait("all probes pass", lambda: all(release.passes(*probe) for probe in probes))
service = {port["name"]: port["port"] for port in objects["Service", NAME]["spec"]["ports"]}
assert service.items() <= {port["name"]: port["containerPort"] for port in container["ports"]}.items()
assert options["--tls-memcached-port" if tls else "--memcached-port"] == str(service["memcached"])
hosts = HOSTS[: len(release.pods)]
check_clients(hosts, service["proxy"], service["sentinel"] if single else None, release.environment, release.flags)
release.uninstall()
print(f"the chart's command line formed a cluster of {len(hosts)} nodes", *flags)
