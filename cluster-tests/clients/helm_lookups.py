"""Checks what the Helm chart renders only with a cluster: its notes, and the upgrade of an existing Secret.

A stub stands for the Kubernetes API.
"""

import json
import shutil
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import yaml

from helm_release import CHART, NAME

SECRET = f"/api/v1/namespaces/shop/secrets/{NAME}"
KINDS = {"v1": ["Secret", "Service"], "apps/v1": ["StatefulSet"], "policy/v1": ["PodDisruptionBudget"]}


def discovery():
    groups = []
    paths = {"/version": {"gitVersion": "v1.30.0"}, "/api": {"versions": ["v1"]}, "/apis": {"groups": groups}}
    for version, kinds in KINDS.items():
        group = version.rpartition("/")[0]
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
        paths[f"/apis/{version}" if group else "/api/v1"] = {"groupVersion": version, "resources": resources}
        if group:
            groups.append({"name": group, "versions": [{"groupVersion": version, "version": "v1"}]})
    return paths


class Api(BaseHTTPRequestHandler):
    def do_GET(self):
        found = self.server.paths.get(self.path.partition("?")[0])
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or {}).encode())

    def log_message(self, *_):
        pass


def render(helm, existing=None):
    """The notes and the Secret of the single layout."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as api, tempfile.TemporaryDirectory() as home:
        api.paths = discovery() | {SECRET: existing}
        threading.Thread(target=api.serve_forever, daemon=True).start()
        flags = ["-n", "shop", "-o", "json", "--dry-run=server", "--disable-openapi-validation", "--take-ownership"]
        command = [shutil.which(helm), "install", "cache", CHART, "-f", CHART / "values-single.yaml", *flags]
        command += ["--kube-apiserver", f"http://127.0.0.1:{api.server_port}"]
        release = json.loads(subprocess.check_output(command, env={"HOME": home}))
        api.shutdown()
    (secret,) = (item for item in yaml.safe_load_all(release["manifest"]) if item and item["kind"] == "Secret")
    return release["info"]["notes"], secret


def check_lookups(helm):
    notes, secret = render(helm)
    for n in range(3):
        assert f"{NAME}-{n}.{NAME}-headless.shop.svc.cluster.local:26379" in notes, notes
    assert secret["immutable"]
    assert render(helm, secret)[1] == secret
    del secret["immutable"]
    assert render(helm, secret)[1] == secret
