"""What an operator does to a release, with Helm and kubectl."""

import json
import random
import re
import time

from chart.control_plane import issue, wait
from chart.pod import files_of
from chart.templates import CHART

# Shorter waits for the Services and DNS caches that the test lacks, and every acknowledged write on two pods.
TEST_VALUES = "preStopSeconds=0,dnsCacheSeconds=0,proxyPort=6380,memcachedPort=11211"
TEST_OPTIONS = "config.io-threads=1,config.cluster-durability=insync"


class Release:
    """The release `cache`, in a new namespace that admits only restricted pods."""

    def __init__(self, machines, namespace, pool="zones", tls=False):
        self.machines = machines
        self.api = machines.api
        self.namespace = namespace
        self.name = "cache-nuthatch"
        self.host = f"{self.name}.{namespace}.svc.cluster.local"
        self.domain = f"{self.name}-headless.{namespace}.svc.cluster.local"
        self.values = ["--set", f"{TEST_VALUES},{TEST_OPTIONS},nodeSelector.pool={pool}"]
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.request("POST", "namespaces", {"metadata": {"name": namespace, "labels": labels}})
        self.ca = None
        if tls:
            certificates = self.issue("first")
            self.store("Secret", "certs", certificates)
            self.ca = self.store("ConfigMap", "trust", {"ca.crt": certificates["ca.crt"]}) / "ca.crt"
            self.values += ["--set", "tls.secretName=certs"]

    def helm(self, verb, *arguments):
        return self.api.run("HELM", *verb.split(), "cache", *arguments, "--namespace", self.namespace)

    def kubectl(self, line, stdin=""):
        return self.api.run("KUBECTL", *line.split(), "--namespace", self.namespace, stdin=stdin)

    def get(self, path):
        group = "/apis/apps/v1/" if path.startswith("statefulsets") else ""
        return self.api.get(f"{group}namespaces/{self.namespace}/{path}")

    def issue(self, authority):
        """A certificate with the names that values.yaml asks for."""
        return issue(authority, f"DNS:*.{self.domain},DNS:{self.host}")

    def store(self, kind, name, files):
        """Creates or edits a Secret or ConfigMap. Returns the directory that pods mount."""
        item = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}}
        item["stringData" if kind == "Secret" else "data"] = files
        self.kubectl("apply --validate=false -f -", json.dumps(item))
        return self.machines.project(f"namespaces/{self.namespace}/{kind.lower()}s/{name}")

    def pods(self):
        """The scheduled pods, by ordinal."""
        own = [pod for pod in self.machines.pods.values() if pod.metadata["namespace"] == self.namespace]
        return sorted(own, key=lambda pod: pod.name)

    def apply(self, *values, chart=CHART):
        """Installs or upgrades, with the earlier values too."""
        self.values += values
        self.notes = self.helm("upgrade --install", chart, *self.values)

    def upgrade(self, *values, chart=CHART):
        self.apply(*values, chart=chart)
        self.password = files_of(self.get("secrets/" + re.search(r"get secret (\S+)", self.notes)[1]))["password"]
        self.await_rollout()

    def await_rollout(self):
        def is_complete():
            item = self.get(f"statefulsets/{self.name}")
            if item["status"].get("observedGeneration") != item["metadata"]["generation"]:
                return False
            pods = self.pods()
            listed = {p["metadata"]["uid"]: "deletionTimestamp" in p["metadata"] for p in self.get("pods")["items"]}
            if listed != {pod.metadata["uid"]: False for pod in pods}:
                return False
            revisions = [pod.ready and pod.metadata["labels"]["controller-revision-hash"] for pod in pods]
            return revisions == [item["status"]["updateRevision"]] * item["spec"]["replicas"]

        wait("all pods are updated and ready", is_complete)

    def nuthatch(self, subcommand, *arguments):
        """Runs in the first pod, with the address and flags from the notes."""
        address, *flags = re.search(r"-- nuthatch status (.*)", self.notes)[1].split()
        return self.pods()[0].execute("nuthatch", subcommand, address, *arguments, *flags)

    def shards(self):
        """The shards that have slots. Fails unless all nodes are in sync."""
        return [shard for shard in json.loads(self.nuthatch("status", "--json"))["shards"] if shard["slots"]]

    def pods_of(self, shard):
        hosts = [node["address"].split(":")[0] for node in shard["nodes"]]
        return [pod for host in hosts for pod in self.pods() if host in (pod.address, f"{pod.name}.{self.domain}")]

    def stop_all(self, action, gap):
        """The action deletes all pods, whose signals then come `gap` seconds apart. They must end within a minute."""
        names = [pod.name for pod in self.pods()]
        random.shuffle(names)
        print(f"{self.namespace}: signals {gap} s apart for", *names, flush=True)
        self.machines.signal_delays = {name: n * gap for n, name in enumerate(names)}
        action()
        began = time.monotonic()
        wait("all pods end", lambda: not self.pods() or time.monotonic() - began > 60)
        assert not self.pods(), f"still running after a minute: {[pod.name for pod in self.pods()]}"
        print(f"{self.namespace}: all pods ended in {time.monotonic() - began:.0f} s", flush=True)

    def discard(self):
        for pod in self.pods():
            pod.kill()
        self.helm("uninstall")
        wait("all pods are gone", lambda: not self.get("pods")["items"] and not self.pods())
