"""The procedures of docs/guides/KUBERNETES.md, under writes."""

from functools import partial

from chart import past
from chart.application import Application, await_layout, await_option, await_zones, call, check_endpoints
from chart.control_plane import wait
from chart.release import Release
from chart.templates import CHART
from harness import ReplyError


def upgrade(machines):
    """The single layout over TLS: from the old chart to this one, an uninstall and a reinstall."""
    release = Release(machines, "upgrade", tls=True)
    release.upgrade("--values", CHART / "values-single.yaml", "--set", "podLabels.team=shop", chart=past.CHART)
    application = Application(release)

    release.upgrade()
    application.check("upgrade")
    assert all(pod.metadata["labels"]["team"] == "shop" for pod in release.pods())
    await_zones(release, [3])
    check_endpoints(release)

    release.stop_all(lambda: release.helm("uninstall"), gap=5)
    release.upgrade()
    application.check("uninstall and reinstall")
    application.finish()


def rollback(machines):
    """An upgrade from the old chart with --reuse-values, its rollback, and the rollback of an image that is missing."""
    release = Release(machines, "rollback")
    release.upgrade("--set", f"shards=2,config.cluster-max-version={past.CLUSTER_VERSION}", chart=past.CHART)
    application = Application(release)

    release.helm("upgrade", CHART, "--reuse-values")
    release.await_rollout()
    application.check("upgrade")

    release.helm("rollback")
    release.await_rollout()
    application.check("rollback")
    assert {pod.container["image"] for pod in release.pods()} == {past.IMAGE}

    release.apply("--set", "image.tag=missing")
    wait("a pod cannot start", lambda: release.pods()[-1].container["image"] == "nuthatch:missing")
    application.await_writes()
    broken = release.pods()[-1].metadata["labels"]["controller-revision-hash"]
    release.helm("rollback")
    release.kubectl(f"delete pod --selector controller-revision-hash={broken} --ignore-not-found --wait=false")
    release.await_rollout()
    application.check("rollback of a missing image")
    application.finish()


def drain(machines):
    """Drains a machine, deletes a shard's last copy, and loses a volume."""
    release = Release(machines, "drain")
    release.upgrade()
    application = Application(release)
    await_zones(release, [2, 2, 2])
    check_endpoints(release)

    primary, replica = release.pods_of(release.shards()[0])
    slots = partial(call, release, primary, "CLUSTER", "SLOTS")
    machines.held.add(replica.name)
    replica.kill()
    release.kubectl(f"delete pod {replica.name}")
    wait("the replica is out of sync", lambda: repr(replica.address) not in str(slots()))
    logged = len(primary.log.read_text())
    release.kubectl(f"delete pod {primary.name} --wait=false")
    wait("the primary stays", lambda: "last in-sync copy" in primary.log.read_text()[logged:])
    application.await_writes()
    assert primary.process.poll() is None
    machines.held.clear()
    release.await_rollout()
    application.check("stopping a last copy")

    release.kubectl("drain zones-0")
    release.await_rollout()
    assert all(pod.spec["nodeName"] != "zones-0" for pod in release.pods())
    application.check("drain")
    release.kubectl("uncordon zones-0")

    lost = release.pods()[0]
    old_id = call(release, lost, "CLUSTER", "MYID")
    lost.kill()
    release.kubectl(f"delete pvc/data-{lost.name} pod/{lost.name}")
    release.await_rollout()
    release.nuthatch("remove", old_id)
    application.check("lost volume")
    application.finish()


def scaling(machines):
    """More and fewer shards, more replicas and a new option, on machines without zones."""
    release = Release(machines, "scaling", pool="plain", tls=True)
    release.upgrade("--set", "shards=2,spread=DoNotSchedule")
    application = Application(release)
    await_layout(release, 2, 2)

    release.upgrade("--set", "shards=3")
    await_layout(release, 3, 2)
    application.check("scale-out")

    release.nuthatch("remove", f"{release.name}-4", f"{release.name}-5", "--shards", "2")
    release.upgrade("--set", "shards=2")
    await_layout(release, 2, 2)
    application.check("scale-in")

    # The removed pods return with their volumes.
    release.upgrade("--set", "replicasPerShard=2,config.cluster-failover-timeout=4000,config.maxclients=500")
    await_layout(release, 2, 3)
    await_option(release, "cluster-failover-timeout", "4000")
    await_option(release, "maxclients", "500")
    application.check("more replicas and new options")
    application.finish()


def stop(machines):
    """Six pods with the default preStop scale to zero and back, and are uninstalled and reinstalled."""
    release = Release(machines, "stop")
    release.upgrade("--set", "preStopSeconds=5")
    application = Application(release)

    for gap in 0, 1:
        release.stop_all(lambda: release.kubectl(f"scale statefulset {release.name} --replicas 0"), gap)
        release.kubectl(f"scale statefulset {release.name} --replicas 6")
        release.await_rollout()
        application.check("scale to zero and back")

    release.stop_all(lambda: release.helm("uninstall"), gap=5)
    release.upgrade()
    application.check("uninstall and reinstall")
    application.finish()


def rotate_ca(release):
    def field(pod, name):
        return call(release, pod, "INFO", "tls").split(f"{name}:")[1].split()[0]

    def update(kind, name, files, serial):
        old = field(release.pods()[0], serial)
        release.store(kind, name, files)
        wait(f"{serial} changes", lambda: all(field(pod, serial) != old for pod in release.pods()))

    new = release.issue("second")
    release.store("ConfigMap", "trust", {"ca.crt": release.ca.read_text() + new["ca.crt"]})
    for pod in release.pods():
        call(release, pod, "CONFIG", "SET", "tls-ca-cert-file", "/etc/nuthatch/trust/ca.crt")
    update("Secret", "certs", new, "tls_server_cert_serial")
    update("ConfigMap", "trust", {"ca.crt": new["ca.crt"]}, "tls_ca_cert_serial")


def rotate_secrets(release):
    old = release.password

    def refuses_old(pod):
        try:
            call(release, pod, "AUTH", old)
        except ReplyError as error:
            return str(error).startswith("WRONGPASS")
        return False

    release.store("Secret", "second", {"password": "second-password", "cluster-secret": "second-secret"})
    call(release, release.pods()[0], "ACL", "SETUSER", "default", ">second-password")
    release.upgrade("--set", f"auth.existingSecret=second,auth.previousSecret={release.name}")
    assert not any(map(refuses_old, release.pods()))
    release.upgrade("--set", "auth.previousSecret=")
    call(release, release.pods()[0], "ACL", "SETUSER", "default", f"<{old}")
    wait("the old password is refused", lambda: all(map(refuses_old, release.pods())))


def rotation(machines):
    """Replaces the CA, the password and the cluster secret."""
    release = Release(machines, "rotation", tls=True)
    release.upgrade("--set", "shards=2,tls.caConfigMap=trust")
    application = Application(release)
    rotate_ca(release)
    application.check("new CA")
    rotate_secrets(release)
    application.check("new secrets")
    application.finish()


def cache(machines):
    """values-cache.yaml over TLS, as another user and with an extra variable and volume. It has no data to keep."""
    release = Release(machines, "cache", tls=True)
    release.store("ConfigMap", "extra", {"file": "mounted"})
    release.upgrade(
        *("--values", CHART / "values-cache.yaml", "--set", "config.cluster-durability=async"),
        *("--set", "podSecurityContext.runAsUser=1000660000,podSecurityContext.fsGroup=1000660000"),
        *("--set-string", "extraEnv[0].name=CLIENTS,extraEnv[0].value=500,config.maxclients=$(CLIENTS)"),
        *("--set", "extraVolumes[0].name=extra,extraVolumes[0].configMap.name=extra"),
        *("--set", "extraVolumeMounts[0].name=extra,extraVolumeMounts[0].mountPath=/extra"),
    )
    await_zones(release, [2, 2, 2])
    check_endpoints(release)
    await_option(release, "maxclients", "500")
    assert release.pods()[0].execute("cat", "/extra/file") == "mounted"

    release.stop_all(lambda: release.helm("uninstall"), gap=2)
    release.upgrade()
    check_endpoints(release)
    release.discard()
