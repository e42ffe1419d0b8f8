"""Checks what the chart renders. Needs Helm and promtool, but no control plane.

usage: python3 -m chart.templates
"""

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import yaml

REPOSITORY = Path(__file__).resolve().parents[3]
CHART = REPOSITORY / "deploy/helm/nuthatch"
OLD_CHART = REPOSITORY / "cluster-tests/released/f87523a/chart.tgz"
PLATFORM = Path(__file__).with_name("platform.yaml")
# Values of other charts that ask for nothing.
FOREIGN = "replicaCount=0,tls.enabled=false,serviceAccount=false,podSecurityContext.enabled=false,extraEnv.A="


def helm(*arguments):
    environment = {"KUBECONFIG": os.devnull}
    command = [os.environ["NUTHATCH_HELM"], *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def render(*values, chart=CHART):
    """The objects by kind, and the notes. Of the Services, the headless one is under its own key."""
    result = helm("install", "cache", chart, "--namespace", "shop", "--dry-run=client", "--output", "json", *values)
    assert result.returncode == 0, result.stderr
    release = json.loads(result.stdout)
    objects = {}
    for item in filter(None, yaml.safe_load_all(release["manifest"])):
        objects["headless" if item["metadata"]["name"].endswith("-headless") else item["kind"]] = item
    return objects, release["info"]["notes"]


def pod_of(objects):
    pod = objects["StatefulSet"]["spec"]["template"]["spec"]
    return pod, pod["containers"][0]


def check_defaults():
    for tls in "", "certs":
        objects, notes = render("--set", f"tls.secretName={tls}")
        pod, container = pod_of(objects)
        assert "WARNING" not in notes, notes
        assert objects["headless"]["spec"]["publishNotReadyAddresses"]
        assert objects["Secret"]["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
        assert [rule["topologyKey"] for rule in pod["topologySpreadConstraints"]] == ["kubernetes.io/hostname"]
        assert (container["readinessProbe"].get("initialDelaySeconds", 0) > 30) == bool(tls)
        last_copy_wait = container["args"][container["args"].index("--cluster-shutdown-wait") + 1]
        _, pre_stop = container["lifecycle"]["preStop"]["exec"]["command"]
        assert pod["terminationGracePeriodSeconds"] > int(pre_stop) + int(last_copy_wait)


def check_known_values():
    def agree(known, default):
        if isinstance(known, dict) and known:
            return all(agree(known[key], value) for key, value in default.items())
        return known in (None, default)

    known = re.search(r'(?s)"nuthatch.known" -}}(.*?){{', (CHART / "templates/_values.tpl").read_text())[1]
    assert agree(yaml.safe_load(known), yaml.safe_load((CHART / "values.yaml").read_text())), "update _values.tpl"


def check_messages():
    for mistake, remedy in ("layout=single", "needs shards: 1"), ("sentinelPort=26379", "needs layout: single"):
        refused = helm("template", CHART, "--set", mistake)
        assert refused.returncode != 0 and remedy in refused.stderr, refused
    for value, path in [
        ("tls.enabled=true", "tls.enabled"),
        ("networkPolicy.enabeld=true", "networkPolicy.enabeld"),
        ("master.persistence.size=8Gi", "master"),
        ("podSecurityContext.enabled=true", "podSecurityContext"),
        ("extraEnv.A=b", "extraEnv"),
    ]:
        refused = helm("template", CHART, "--set", value)
        assert refused.returncode != 0 and f"cannot use the value {path} " in refused.stderr, refused
    off = "sentinel.enabled=false,sentinel.quorum=2"
    _, notes = render("--values", CHART / "values-single.yaml", "--set", f"{FOREIGN},{off}")
    for n in range(3):
        assert f"cache-nuthatch-{n}.cache-nuthatch-headless.shop.svc.cluster.local:26379" in notes, notes
    assert yaml.safe_load(notes.split("ignores these values:")[1]) == {
        "extraEnv": "not a list",
        "podSecurityContext": "has the unknown field enabled",
        "replicaCount": "unknown",
        "sentinel": "unknown",
        "serviceAccount": "not a map",
        "tls.enabled": "unknown",
    }, notes


def check_old_values():
    """Values of 0.1.4 give the objects that they gave, but for the failover timeout that the chart now sets."""

    def specs(values, chart):
        objects, _ = render("--set", f"image.tag=same,{values}", chart=chart)
        del objects["StatefulSet"]["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/version"]
        return {kind: (item["metadata"]["name"], item.get("spec")) for kind, item in objects.items()}

    secure = "tls.secretName=a,tls.caConfigMap=b,auth.existingSecret=c,auth.previousSecret=d,requireZones=true"
    unused = "securityContext.enabled=false,securityContext.fsGroup=1,resources.limits=null"
    unused += ",metrics.enabled=false,metrics.podMonitor.enabled=true"
    for values in FOREIGN, unused, f"{secure},proxyPort=6380,resources.requests.memory=1Gi,metrics=null":
        assert specs(values, CHART) == specs(f"{values},config.cluster-failover-timeout=2000", OLD_CHART), values


def check_memory():
    for values, request in ("limits.memory=16Gi", "16Gi"), ("requests=null", "1536Mi"), ("requests.memory=1Gi", "1Gi"):
        objects, notes = render("--set", f"resources.{values}")
        assert pod_of(objects)[1]["resources"]["requests"]["memory"] == request
        assert ("WARNING" in notes) == (request == "1Gi"), notes
    render("--set", "resources=null")


def check_platform():
    given = yaml.safe_load(PLATFORM.read_text())
    objects, notes = render("--values", PLATFORM, "--set", "proxyPort=6380")
    assert "WARNING" not in notes, notes
    selector = {"app.kubernetes.io/name": "store", "app.kubernetes.io/instance": "cache"}
    template = objects["StatefulSet"]["spec"]["template"]
    for item in *objects.values(), template:
        assert item["metadata"]["labels"].items() >= (selector | {"cost-centre": "4711000"}).items(), item
    assert template["metadata"]["labels"]["audited"] == "true"
    pod, container = pod_of(objects)
    assert pod["securityContext"].keys() == {"runAsNonRoot", "fsGroup", "seccompProfile"}
    assert container["securityContext"]["readOnlyRootFilesystem"] is False
    assert pod["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    assert pod["serviceAccountName"] == objects["ServiceAccount"]["metadata"]["name"] == "backups"
    assert container["envFrom"] == given["extraEnvFrom"]
    assert objects["Service"]["spec"]["type"] == "LoadBalancer"
    assert objects["NetworkPolicy"]["spec"]["ingress"] == [
        {"from": [{"podSelector": {"matchLabels": selector}}, *given["networkPolicy"]["peers"]]},
        {"from": given["networkPolicy"]["clients"], "ports": [{"port": 6379}, {"port": 6380}]},
    ]


def check_quoting():
    """A value stays one string, whatever YAML would make of it."""
    text = "a: b #c"
    values = {"service": {"type": text}, "config": {text: 1}, "image": {"pullPolicy": text, "tag": 'a"b'}}
    values |= {"podAnnotations": {"port": 9121}, "nodeSelector": {"fast": True}, "fullnameOverride": "123"}
    with tempfile.NamedTemporaryFile("w") as file:
        yaml.safe_dump(values, file)
        objects, _ = render("--values", file.name)
    pod, container = pod_of(objects)
    assert objects["Service"]["spec"]["type"] == container["imagePullPolicy"] == text
    assert f"--{text}" in container["args"] and container["image"].endswith(':a"b')
    assert objects["StatefulSet"]["spec"]["template"]["metadata"]["annotations"] == {"port": "9121"}
    assert (pod["nodeSelector"], objects["StatefulSet"]["metadata"]["name"]) == ({"fast": "true"}, "123")


def check_prometheus():
    # A chart cannot read a file outside its directory.
    original = REPOSITORY / "deploy/prometheus/alerts.yml"
    assert (CHART / "alerts.yml").read_text() == original.read_text(), f"run: cp {original} {CHART}"
    objects, _ = render("--values", PLATFORM, "--set", "tls.secretName=certs,tls.authClients=true")
    (endpoint,) = objects["PodMonitor"]["spec"]["podMetricsEndpoints"]
    assert endpoint["tlsConfig"].keys() == {"serverName", "ca", "cert", "keySecret"}
    job = endpoint["relabelings"][0]["replacement"]
    rules = objects["PrometheusRule"]["spec"]
    for rule in rules["groups"][0]["rules"]:
        assert f'{{job="{job}"' in rule["expr"] and "job=~" not in rule["expr"], rule
    with tempfile.NamedTemporaryFile("w") as file:
        yaml.safe_dump(rules, file)
        subprocess.run(["promtool", "check", "rules", file.name], check=True)


if __name__ == "__main__":
    lint = helm("lint", "--strict", CHART)
    assert lint.returncode == 0, lint.stdout
    check_defaults()
    check_known_values()
    check_messages()
    check_old_values()
    check_memory()
    check_platform()
    check_quoting()
    check_prometheus()
    print("the chart renders as expected")
