"""Kubernetes's API server, controllers and scheduler, on the loopback of the test's own network namespace."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
import tempfile
import threading
from pathlib import Path

import harness

PORT = 6443
TIMEOUT = 600
CONTROLLERS = "statefulset,disruption,serviceaccount,garbagecollector,endpointslice,persistentvolume-binder"


class Conflict(OSError):
    """The object is absent, or has changed."""


def wait(what, condition, every=0.3):
    harness.wait(what, condition, seconds=TIMEOUT, every=every)


def issue(authority, names):
    """A new CA, and its certificate for these subject alternative names."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
    leaf = f"-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:false -addext subjectAltName={names}"
    with tempfile.TemporaryDirectory() as directory:
        for name, more in ("ca", "-addext keyUsage=keyCertSign"), ("tls", leaf):
            command = f"{request} -subj /CN={authority}-{name} -keyout {name}.key -out {name}.crt {more}"
            subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        return {name: Path(directory, name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}


class ControlPlane:
    def __init__(self, scratch, logs):
        self.scratch = scratch
        self.logs = logs
        self.processes = []
        self.thread = threading.local()
        self.token = secrets.token_hex()
        # None of the user's variables, which may name a real cluster or a proxy.
        self.environment = {"HOME": str(scratch), "KUBECONFIG": str(scratch / "kubeconfig")}
        self.write_credentials()
        self.start(os.environ["NUTHATCH_ETCD"], "--data-dir etcd")
        # The watch cache needs a newer etcd than conda-forge has.
        server = Path(os.environ["NUTHATCH_KUBE_APISERVER"])
        self.start(
            server,
            f"""--etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1
            --secure-port {PORT} --tls-cert-file tls.crt --tls-private-key-file tls.key --token-auth-file tokens
            --service-account-key-file tls.crt --service-account-signing-key-file tls.key
            --service-account-issuer https://localhost --service-cluster-ip-range 203.0.113.0/24
            --endpoint-reconciler-type none --disable-admission-plugins TaintNodesByCondition
            --feature-gates PodTopologyLabelsAdmission=true --watch-cache=false""",
        )
        wait("the API server is ready", lambda: self.request("GET", "/readyz"))
        common = "--kubeconfig kubeconfig --secure-port 0 --leader-elect=false"
        self.start(server.with_name("kube-scheduler"), common)
        controllers = f"--controllers {CONTROLLERS},pvc-protection --pvclaimbinder-sync-period 1s"
        self.start(server.with_name("kube-controller-manager"), f"{common} {controllers}")
        wait("the controllers run", lambda: self.get("namespaces/default/serviceaccounts/default"))

    def write_credentials(self):
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": "ca.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        files = {"kubeconfig": json.dumps(config), "tokens": f"{self.token},test,test,system:masters"}
        for name, text in (files | issue("kubernetes", "IP:127.0.0.1")).items():
            (self.scratch / name).write_text(text)

    def start(self, program, arguments):
        command = [program, *arguments.split()]
        with (self.logs / f"{Path(program).name}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self.scratch, env=self.environment, stdout=log, stderr=log)
        self.processes.append(process)

    def request(self, method, path, body=None):
        for process in self.processes:
            assert process.poll() is None, f"{process.args[0]} has exited"
        if not hasattr(self.thread, "connection"):
            context = ssl.create_default_context(cafile=self.scratch / "ca.crt")
            self.thread.connection = http.client.HTTPSConnection("127.0.0.1", PORT, timeout=TIMEOUT, context=context)
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        connection = self.thread.connection
        # The server closes idle connections, and the next request opens a new one.
        for is_retry in False, True:
            try:
                connection.request(method, os.path.join("/api/v1", path), body and json.dumps(body), headers)
                response = connection.getresponse()
                break
            except OSError:
                connection.close()
                if is_retry:
                    raise
        text = response.read().decode()
        if response.status >= 300:
            raise (Conflict if response.status in (404, 409) else OSError)(f"{method} {path}: {text}")
        return text

    def get(self, path):
        return json.loads(self.request("GET", path))

    def run(self, tool, *arguments, stdin=""):
        """Runs HELM or KUBECTL, and returns its output."""
        command = [os.environ[f"NUTHATCH_{tool}"], *map(str, arguments)]
        result = subprocess.run(
            command, env=self.environment, input=stdin, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        if result.returncode != 0:
            raise OSError(f"{' '.join(command)}: {result.stderr}")
        return result.stdout
