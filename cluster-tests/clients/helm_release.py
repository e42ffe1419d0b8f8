"""A release of the Helm chart whose pods are local processes.

It does what Kubernetes would: each pod gets a loopback address, a zone, a machine and directories for its volumes, and
the pods' DNS names are replaced by their addresses. The pods share a network namespace, so each also binds only its own
address. There is no scheduler, Service or DNS cache, and the delays that exist for those are skipped.
"""

import atexit
import base64
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

import yaml

from harness import wait

CHART = Path(__file__).parents[2] / "deploy/helm/nuthatch"
NAME = "cache-nuthatch"
PORT, HTTP_PORT, PROXY_PORT, SENTINEL_PORT, MEMCACHED_PORT = range(12790, 12795)
HOSTS = [f"127.0.44.{n + 1}" for n in range(6)]
TIMEOUT = 180


class Release:
    def __init__(self, binary, helm, tls, zones, machines):
        self.binary, self.helm, self.tls, self.zones, self.machines = binary, helm, tls, zones, machines
        self.root = Path(tempfile.mkdtemp(prefix="nuthatch-chart-"))
        print(f"A failure leaves its logs in {self.root}", flush=True)
        self.values = ["--set", f"port={PORT},httpPort={HTTP_PORT},proxyPort={PROXY_PORT},config.io-threads=1"]
        self.values += ["--set", f"memcachedPort={MEMCACHED_PORT}"]
        self.pods, self.templates, self.flags, self.ca = {}, {}, [], self.root / "trust/ca.crt"
        if tls:
            certificates = self.issue("first")
            self.store("certs", certificates)
            self.store("trust", {"ca.crt": certificates["ca.crt"]})
            self.values += ["--set", "tls.secretName=certs"]
            self.flags = ["--tls", "--cacert", self.ca]
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
        atexit.register(self.kill)

    def kill(self, *ordinals):
        for process in map(self.pods.pop, ordinals or list(self.pods)):
            process.kill()
            process.wait()

    def uninstall(self):
        self.kill()
        shutil.rmtree(self.root)

    def store(self, name, files):
        """Creates or edits a Secret or ConfigMap."""
        (self.root / name).mkdir(exist_ok=True)
        for key, text in files.items():
            (self.root / "staged").write_text(text)
            (self.root / "staged").replace(self.root / name / key)

    def issue(self, authority):
        """A new CA and a certificate for all pods."""
        names = ",".join(f"IP:{host}" for host in HOSTS)
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
        leaf = f"-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:false -addext subjectAltName={names}"
        for name, more in ("ca", "-addext keyUsage=keyCertSign"), ("tls", leaf):
            command = f"{request} -subj /CN={authority}-{name} -keyout {name}.key -out {name}.crt {more}"
            subprocess.run(command.split(), cwd=self.root, check=True, capture_output=True)
        return {name: (self.root / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}

    def context(self):
        return ssl.create_default_context(cafile=self.ca) if self.tls else None

    def render(self):
        rendered = subprocess.check_output([self.helm, "template", "cache", CHART, "--namespace", "shop", *self.values])
        self.objects = {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(rendered) if item}
        self.spec = self.objects["StatefulSet", NAME]["spec"]
        self.pod = self.spec["template"]["spec"]
        (self.container,) = self.pod["containers"]
        if not (self.root / NAME).exists():
            data = self.objects["Secret", NAME]["data"]
            self.store(NAME, {key: base64.b64decode(value).decode() for key, value in data.items()})
        self.volumes = {
            volume["name"]: volume["secret"]["secretName"] if "secret" in volume else volume["configMap"]["name"]
            for volume in self.pod["volumes"]
        }
        self.password = (self.root / self.volumes["auth"] / "password").read_text()
        self.environment = os.environ | {"REDISCLI_AUTH": self.password}

    def upgrade(self, *values):
        """Installs or upgrades as the Parallel policy does: scales at once, then updates from the highest ordinal."""
        self.values += values
        self.render()
        wanted = range(self.spec["replicas"])
        for n in self.pods.keys() - wanted:
            self.stop(n)
        for n in wanted - self.pods.keys():
            self.start(n)
        for n in reversed(wanted):
            if self.templates[n] != self.pod:
                self.stop(n)
                self.start(n)
            self.wait(f"pod {n} is ready", lambda n=n: self.passes(n, "readinessProbe"))

    def start(self, n):
        (self.root / f"data-{n}").mkdir(exist_ok=True)
        fields = {
            "metadata.name": f"{NAME}-{n}",
            "status.podIP": HOSTS[n],
            "spec.nodeName": self.machines[n],
            "metadata.labels['topology.kubernetes.io/zone']": self.zones[n],
        }
        sources = {variable["name"]: variable["valueFrom"] for variable in self.container["env"]}
        replacements = {f"{NAME}-{m}.{self.spec['serviceName']}.shop.svc.cluster.local": HOSTS[m] for m in range(6)}
        for mount in self.container["volumeMounts"]:
            replacements[mount["mountPath"]] = str(self.root / self.volumes.get(mount["name"], f"data-{n}"))

        def expand(argument):
            argument = re.sub(r"\$\((\w+)\)", lambda name: fields[sources[name[1]]["fieldRef"]["fieldPath"]], argument)
            return re.sub("|".join(map(re.escape, replacements)), lambda old: replacements[old[0]], argument)

        command = [self.binary, *map(expand, self.container["args"]), "--bind", HOSTS[n], "--http-bind", HOSTS[n]]
        with self.log(n).open("a") as log:
            self.pods[n], self.templates[n] = subprocess.Popen(command, stdout=log, stderr=log), self.pod

    def stop(self, n):
        self.pods[n].terminate()
        self.await_exit(n)

    def await_exit(self, n):
        assert self.pods[n].wait(TIMEOUT) == 0, self.log(n).read_text()
        del self.pods[n]

    def log(self, n):
        return self.root / f"{n}.log"

    def wait(self, what, condition):
        def holds():
            for n, process in self.pods.items():
                assert process.poll() is None, self.log(n).read_text()
            return condition()

        wait(what, holds, seconds=TIMEOUT, every=0.5)

    def run(self, subcommand, *arguments):
        command = [self.binary, subcommand, f"{HOSTS[min(self.pods)]}:{PORT}", *arguments, *self.flags]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)

    def shards(self):
        """The shards that have slots, once all nodes are in sync."""
        status = self.run("status", "--json")
        if status.returncode != 0:
            raise OSError(status.stderr or status.stdout)
        return [shard for shard in json.loads(status.stdout)["shards"] if shard["slots"]]

    def passes(self, n, probe):
        get = self.container[probe]["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.context())
        url = f"{get['scheme'].lower()}://{HOSTS[n]}:{port}{get['path']}"
        with urllib.request.build_opener(*handlers).open(url, timeout=10) as response:
            return response.status == 200
