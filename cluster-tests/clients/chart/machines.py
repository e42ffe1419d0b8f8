"""Stands in for what surrounds a control plane: the kubelets, a volume provisioner and DNS."""

import itertools
import shutil
import threading
import time

from chart.pod import Pod, files_of
from isolation import run

# Exists only between the test's own namespaces, which have no other link.
SUBNET = "198.51.100"
# The zone of each machine. A release chooses its pool with nodeSelector.
POOLS = {"zones": ["a", "b", "c"], "plain": [None, None]}


class Machines(threading.Thread):
    def __init__(self, api, images):
        super().__init__(daemon=True)
        self.api = api
        self.images = {image: shutil.copyfile(binary, api.scratch / image) for image, binary in images.items()}
        for binary in self.images.values():
            binary.chmod(0o755)
        self.addresses = (f"{SUBNET}.{n}" for n in itertools.cycle(range(2, 255)))
        self.pods = {}
        # The names of pods that may not start.
        self.held = set()
        # Seconds between preStop and SIGTERM, by pod name.
        self.signal_delays = {}
        self.projecting = threading.Lock()
        self.hosts = api.scratch / "hosts"
        self.hosts.touch()
        self.records = None
        (api.scratch / "nsswitch.conf").write_text("hosts: files\n")
        (api.scratch / "host.conf").write_text("multi on\n")
        for name in "hosts", "nsswitch.conf", "host.conf":
            run("mount", "--bind", api.scratch / name, f"/etc/{name}")
        # Without an address of its own, a bridge changes it as pods come and go.
        run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{SUBNET}.1/24", "dev", "pods")
        for pool, zones in POOLS.items():
            for n, zone in enumerate(zones):
                self.register(f"{pool}-{n}", pool, zone)
        self.start()

    def register(self, name, pool, zone):
        labels = {"pool": pool, "kubernetes.io/hostname": name}
        if zone:
            labels["topology.kubernetes.io/zone"] = zone
        status = {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"}}
        self.api.request("POST", "nodes", {"metadata": {"name": name, "labels": labels}, "status": status})

    def run(self):
        while True:
            items = self.api.get("pods")["items"]
            if any("nodeName" not in item["spec"] for item in items):
                self.provision()
            self.follow([item for item in items if "nodeName" in item["spec"]])
            self.publish_names()
            time.sleep(0.3)

    def follow(self, items):
        pods = {}
        for item in items:
            uid = item["metadata"]["uid"]
            pod = pods[uid] = self.pods.get(uid) or Pod(self, item, next(self.addresses))
            if "deletionTimestamp" in item["metadata"]:
                pod.deleted.set()
            if uid not in self.pods:
                pod.start()
        self.pods = pods

    def provision(self):
        """Creates a volume that any machine can mount for each new claim."""
        for claim in self.api.get("persistentvolumeclaims")["items"]:
            directory = self.api.scratch / claim["metadata"]["uid"]
            if not directory.exists():
                directory.mkdir()
                spec = {
                    "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
                    "accessModes": claim["spec"]["accessModes"],
                    "capacity": claim["spec"]["resources"]["requests"],
                    "hostPath": {"path": str(directory)},
                }
                self.api.request("POST", "persistentvolumes", {"metadata": {"name": directory.name}, "spec": spec})

    def project(self, path):
        """Updates the directory that pods mount for a Secret or ConfigMap."""
        directory = self.api.scratch / path
        with self.projecting:
            directory.mkdir(parents=True, exist_ok=True)
            for key, text in files_of(self.api.get(path)).items():
                if not (directory / key).exists() or (directory / key).read_text() != text:
                    (directory / "staged").write_text(text)
                    (directory / "staged").replace(directory / key)
        return directory

    def publish_names(self):
        """Without a kube-proxy, an ordinary Service's name also stands for its ready pods."""
        records = ["127.0.0.1 localhost"]
        for item in self.api.get("/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            metadata = item["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
            for endpoint in item["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    own = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else ""
                    records.append(f"{endpoint['addresses'][0]} {own} {service}")
        if records != self.records:
            self.records = records
            # A mounted file cannot be replaced, and a reader must not find it truncated.
            with self.hosts.open("r+") as hosts:
                hosts.write("\n".join(records).ljust(8191) + "\n")
