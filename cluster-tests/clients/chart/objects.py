"""What the chart looks up, and what the API server admits. No machine matches these pods, so none runs."""

import json
import shutil

from chart.control_plane import wait
from chart.release import Release
from chart.templates import CHART, FOREIGN, OLD_CHART, PLATFORM


def clusters(release):
    """The application in the selector of each StatefulSet."""
    items = release.get("statefulsets")["items"]
    return {s["metadata"]["name"]: s["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] for s in items}


def check_secret(machines):
    release = Release(machines, "secret", pool="none")
    release.apply()
    secret = release.get(f"secrets/{release.name}")
    assert secret.pop("immutable")
    release.apply()
    assert release.get(f"secrets/{release.name}")["data"] == secret["data"]
    # The Secret of an early release must stay mutable, or a rollback fails.
    release.kubectl("replace --force -f -", json.dumps(secret))
    release.apply()
    upgraded = release.get(f"secrets/{release.name}")
    assert upgraded["data"] == secret["data"] and "immutable" not in upgraded
    release.discard()


def check_platform(machines):
    """Without the Prometheus Operator, whose kinds the API server lacks."""
    release = Release(machines, "platform", pool="none")
    release.kubectl("create priorityclass urgent --value 1000")
    release.apply("--values", PLATFORM, "--set", "metrics=null,resources.limits.memory=512Mi")
    assert clusters(release) == {"sessions": "store"}
    wait("a pod is admitted", lambda: release.get("pods/sessions-0")["spec"]["priority"] == 1000)
    release.discard()


def check_ignored_values(machines):
    release = Release(machines, "ignored", pool="none")
    release.apply("--set", f"{FOREIGN},nameOverride=store,fullnameOverride=sessions,commonLabels.a=b", chart=OLD_CHART)
    release.apply()
    assert clusters(release) == {"cache-nuthatch": "nuthatch"} and "keeps its names" in release.notes
    # The guide's steps for larger volumes.
    release.kubectl(f"delete statefulset {release.name} --cascade=orphan")
    release.helm("upgrade", CHART, "--reuse-values", "--set", "storage.size=32Gi")
    assert clusters(release) == {"cache-nuthatch": "nuthatch"}
    wait("the pods are adopted", lambda: all("ownerReferences" in p["metadata"] for p in release.get("pods")["items"]))
    release.discard()


def apply_parent(release, chart, *aliases):
    """Installs or upgrades an application's chart, which depends on this one under each alias."""
    parent = release.api.scratch / "parent"
    shutil.rmtree(parent, ignore_errors=True)
    if chart.is_dir():
        shutil.copytree(chart, parent / "charts/nuthatch")
    else:
        shutil.unpack_archive(chart, parent / "charts")
    dependencies = [{"name": "nuthatch", "version": "*", "alias": alias} for alias in aliases]
    description = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (parent / "Chart.yaml").write_text(json.dumps(description))
    values = ",".join(f"{alias}.nodeSelector.pool=none,{alias}.enabled=true" for alias in aliases)
    return release.helm("upgrade --install", parent, "--set", values, "--render-subchart-notes")


def check_aliases(machines):
    release = Release(machines, "aliases")
    assert "WARNING" not in apply_parent(release, CHART, "pages", "job_Queue")
    assert clusters(release) == {"cache-pages": "pages", "cache-job-queue": "job-queue"}
    release.discard()

    apply_parent(release, OLD_CHART, "pages")
    try:
        apply_parent(release, CHART, "pages", "queue")
    except OSError as error:
        assert "add the alias afterwards" in str(error), error
    else:
        raise AssertionError("two aliases share the cluster of 0.1.4")
    apply_parent(release, CHART, "pages")
    apply_parent(release, CHART, "pages", "queue")
    assert clusters(release) == {"cache-nuthatch": "nuthatch", "cache-queue": "queue"}
    release.discard()


def objects(machines):
    """The Secret, the values for platforms, two aliases, and the names of a release of 0.1.4."""
    check_secret(machines)
    check_platform(machines)
    check_ignored_values(machines)
    check_aliases(machines)
