"""A pod as a process with its own address, mounts and user, so that the chart's command line runs unchanged."""

import base64
import contextlib
import http.client
import os
import random
import re
import ssl
import subprocess
import threading
import time

from chart.control_plane import Conflict
from isolation import PATH

# Arguments: the root directory, the address, its last byte, USER:GROUP, fsGroup, the command.
ENTER = """
ip link add eth0 address "$(printf 02:00:00:00:00:%02x "$3")" type veth peer name "pod$3" netns 1
nsenter --target 1 --net ip link set "pod$3" master pods up
ip address add "$2/24" dev eth0
ip link set eth0 up
ip link set lo up
mount --all --no-mtab --fstab "$1/fstab"
root=$1 user=$4 group=$5
shift 5
exec chroot --userspec "$user" --groups "$group" "$root" "$@"
"""
SYSTEM = "/usr /bin /lib /lib64 /proc /dev/null /dev/urandom /etc/hosts /etc/nsswitch.conf"
# A kubelet does not verify the certificate of a probe.
UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname = False
UNVERIFIED.verify_mode = ssl.CERT_NONE


def files_of(item):
    """The contents of a Secret or ConfigMap."""
    if item["kind"] == "ConfigMap":
        return item["data"]
    return {key: base64.b64decode(value).decode() for key, value in item["data"].items()}


class Pod(threading.Thread):
    """Fails the test where a kubelet would restart or kill the container."""

    def __init__(self, machines, item, address):
        super().__init__(name=item["metadata"]["name"], daemon=True)
        self.machines = machines
        self.api = machines.api
        self.address = address
        self.metadata = item["metadata"]
        self.spec = item["spec"]
        (self.container,) = self.spec["containers"]
        self.namespace = f"namespaces/{self.metadata['namespace']}"
        self.root = self.api.scratch / self.metadata["uid"]
        self.log = self.api.logs / f"{self.metadata['namespace']}-{self.name}.log"
        self.deleted = threading.Event()
        self.process = None
        self.killed = False
        self.ready = False

    def run(self):
        while not self.deleted.wait(0.05):
            if self.container["image"] in self.machines.images and self.name not in self.machines.held:
                self.launch()
                self.serve()
                self.stop()
        with contextlib.suppress(Conflict):
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
            self.api.request("DELETE", f"{self.namespace}/pods/{self.name}", options)

    def variable(self, variable):
        match variable:
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                return files_of(self.api.get(f"{self.namespace}/secrets/{name}"))[key]
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
                    return self.metadata["labels"].get(label[1], "")
                machine = self.spec["nodeName"]
                return {"metadata.name": self.name, "status.podIP": self.address, "spec.nodeName": machine}[path]
        return variable["value"]

    def volume(self, name):
        match next(volume for volume in self.spec["volumes"] if volume["name"] == name):
            case {"secret": {"secretName": secret}}:
                return self.machines.project(f"{self.namespace}/secrets/{secret}")
            case {"configMap": {"name": config}}:
                return self.machines.project(f"{self.namespace}/configmaps/{config}")
            case volume:
                claim = f"{self.namespace}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
                directory = self.api.scratch / self.api.get(claim)["spec"]["volumeName"]
                os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
                directory.chmod(0o2770)
                return directory

    def launch(self):
        mounts = {path: path for path in SYSTEM.split() if os.path.exists(path)}
        mounts["/image/nuthatch"] = self.machines.images[self.container["image"]]
        mounts |= {mount["mountPath"]: self.volume(mount["name"]) for mount in self.container["volumeMounts"]}
        writable = [mount["mountPath"] for mount in self.container["volumeMounts"] if not mount.get("readOnly")]
        table = ""
        for path, source in mounts.items():
            target = self.root / path[1:]
            target.parent.mkdir(parents=True, exist_ok=True)
            if os.path.isdir(source):
                target.mkdir()
            else:
                target.touch()
            table += f"{source} {target} none bind,{'rw' if path in writable else 'ro'}\n"
        (self.root / "fstab").write_text(table)

        self.environment = {variable["name"]: self.variable(variable) for variable in self.container["env"]}
        self.environment["PATH"] = f"/image:{PATH}"
        words = [re.sub(r"\$\((\w+)\)", lambda name: self.environment[name[1]], w) for w in self.container["args"]]
        user = "{runAsUser}:{runAsGroup} {fsGroup}".format(**self.spec["securityContext"]).split()
        command = ["unshare", "--net", "--mount", "sh", "-ec", ENTER, "pod", self.root, self.address]
        command += [self.address.split(".")[-1], *user, "nuthatch", *words]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log)
        while self.process.poll() is None and not os.path.exists(f"/proc/{self.process.pid}/root/image/nuthatch"):
            time.sleep(0.02)
        self.report()

    def execute(self, *words):
        """Stands in for `kubectl exec`."""
        command = ["nsenter", "--target", str(self.process.pid), "--net", "--mount", "--root", *words]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise OSError(f"{' '.join(words)}: {result.stderr or result.stdout}")
        return result.stdout

    def passes(self, probe):
        get = self.container[probe]["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        if get["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(self.address, port, timeout=10, context=UNVERIFIED)
        else:
            connection = http.client.HTTPConnection(self.address, port, timeout=10)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        return False

    def report(self):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(self.ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": self.address, "conditions": [condition]}
        self.api.request("PATCH", f"{self.namespace}/pods/{self.name}/status", {"status": status})

    def serve(self):
        probe = self.container["readinessProbe"]
        delay = probe.get("initialDelaySeconds", 0.5)
        failures = probe["failureThreshold"]
        while not self.deleted.wait(delay):
            assert self.process.poll() is None or self.killed, f"{self.name} has exited"
            failures = 0 if self.passes("readinessProbe") else failures + 1
            if self.ready != (failures < probe["failureThreshold"]):
                self.ready = not self.ready
                self.report()
            delay = probe["periodSeconds"] if self.ready else 0.5

    def kill(self):
        self.killed = True
        self.process.kill()
        self.process.wait()

    def stop(self):
        if self.killed:
            return
        self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
        time.sleep(self.machines.signal_delays.pop(self.name, random.random()))
        self.process.terminate()
        status = self.process.wait(self.spec["terminationGracePeriodSeconds"])
        assert status == 0 or self.killed, f"{self.name} ended with {status}"
