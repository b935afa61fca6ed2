"""The Helm chart, against a real API server and real controllers. kubelet.py runs the Pods.

Each test runs this file again in private namespaces, with the name of a scenario.
A failed test prints the end of each pod's log, and keeps its temporary folder. To run one scenario:

    cargo xtask peers --kubernetes
    SERVER_UNDER_TEST=$PWD/target/debug/trefoil target/peers/venv/bin/python -m pytest -n 0 \\
        tests/release/test_kubernetes.py -k scaling:leaderless

These tests and the image's need the Debian packages buildah and iptables, and etcd, kube-apiserver,
kube-controller-manager and docker-compose from conda-forge or PATH.

kubelet.py and the kube_*.py files stand in for a node. Extend them when the chart uses another field of a Pod.
"""

import base64
import secrets
import ssl
import sys
from pathlib import Path

import pytest
import redis
from clusters import until
from harness.clusters.peer_network import Authority
from harness.features.helm_chart import ROOT, HelmError
from harness.processes.namespaces import run_isolated
from kube_api import ApiError, path_of
from kube_load import ServiceLoad, assert_has_keys, missing_keys
from kube_network import SIDECAR
from kube_releases import ROLLOUT_SECONDS, Kubernetes, Release
from kubelet import ZONE_LABEL, ZONES

MODES = {
    "single-leader": {},
    "leaderless": {"mode": "leaderless"},
    "multi-leader": {"mode": "multi-leader", "region": "us"},
    "sharded": {"shards": 2},
}
# Shorter than the defaults. Readiness alone must make an upgrade safe, because older controllers ignore
# minReadySeconds if Pods start in parallel.
TIMERS = {"readinessProbe": {"initialDelaySeconds": 8}, "minReadySeconds": 0}
UNSHARDED = ["single-leader", "leaderless", "multi-leader"]
SCENARIOS = [
    *(f"{scenario}:{mode}" for scenario in ("upgrade_and_lost_volume", "scaling", "restore") for mode in UNSHARDED),
    *(f"{scenario}:single-leader" for scenario in ("resharding", "tls_and_zones", "outage", "repair", "reinstall")),
    "rotation:single-leader",
    "restricted_platform:single-leader",
    "upgrade_and_lost_volume:sharded",
    "two_regions:multi-leader",
    "default_timers:leaderless",
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(scenario, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/clients"))
    run_isolated(__file__, tmp_path, *scenario.split(":"), seconds=1800)


def started(cluster, values, namespace="prod", name="db-us", tls=None):
    """Installs a release, whose Pods all start at once."""
    release = Release(cluster, namespace, name, values, tls)
    release.install()
    release.wait_healthy()
    return release


def member_names(release):
    """The names of all members, dead or alive, according to the first Pod."""
    return sorted(node["display-name"] for node in release.status()["nodes"])


def roll(release, **changes):
    """Upgrades under load. Only one Pod is out of service at a time, and no command is refused."""
    before, counts = release.uids(), []

    def is_done():
        counts.append(len(release.ready_pods()))
        return release.is_rolled_out()

    with ServiceLoad(release) as load:
        release.upgrade(**changes)
        until(is_done, "the rolling upgrade", 2 * ROLLOUT_SECONDS)
        release.wait_healthy()
    assert not set(before.values()) & set(release.uids().values())
    assert min(counts) == len(before) - 1
    # A write that is in flight on a node that stops can have an unknown outcome.
    assert [error for error in load.refusals if not error.startswith("UNKNOWN")] == []
    return load.acknowledged


def lose_volume(release, pod):
    release.delete("persistentvolumeclaims", f"data-{pod}")
    release.crash(pod)
    release.wait_healthy()


def upgrade_and_lost_volume(cluster, values):
    release = started(cluster, values)
    names = sorted(release.pods())
    assert member_names(release) == names
    keys = roll(release, parameters={"slowlog-max-len": 7})
    for pod in names:
        with release.client(pod) as client:
            assert client.config_get("slowlog-max-len") == {"slowlog-max-len": "7"}
            assert client.info("replication")["role"] == "master"
    with ServiceLoad(release):
        lose_volume(
            release, next((it["display-name"] for it in release.status()["nodes"] if it["role"] == "leader"), names[0])
        )
    assert member_names(release) == names
    assert_has_keys(release, keys)


def default_timers(cluster, values):
    """The chart's defaults are safe although CoreDNS still has the old addresses of the restarted Pods."""
    cluster.network.cache_seconds = 30
    release = started(cluster, {name: value for name, value in values.items() if name not in TIMERS})
    roll(release, podAnnotations={"restart": "1"})


def resize(release, change, size):
    """Calls `change` under load. It leaves exactly `size` members, and restarts none."""
    before = release.uids()
    with ServiceLoad(release) as load:
        change()
        release.wait_healthy()
    after = release.uids()
    assert member_names(release) == sorted(after) and len(after) == size
    assert all(before[name] == after[name] for name in before.keys() & after.keys())
    return load.acknowledged


def scaling(cluster, values):
    release = started(cluster, values)
    keys = resize(release, lambda: release.upgrade(replicas=5), 5)
    claim = release.get("persistentvolumeclaims", "data-db-us-4")["metadata"]["uid"]
    keys += resize(release, lambda: release.upgrade(replicas=3), 3)
    keys += resize(release, lambda: release.upgrade(replicas=5), 5)
    assert release.get("persistentvolumeclaims", "data-db-us-4")["metadata"]["uid"] == claim
    keys += resize(release, lambda: release.helm("rollback", 1), 3)
    assert_has_keys(release, keys)


def resharding(cluster, values):
    release = started(cluster, values)
    keys = []
    for shards in (2, 3, 2, 3):
        keys += resize(release, lambda shards=shards: release.upgrade(shards=shards), 3 * shards)
        status = release.status()
        assert len(status["sharding"]["shards"]) == shards
        assert all(shard["slot-count"] > 16384 // (shards + 1) for shard in status["sharding"]["shards"])
        assert len({(int(it["display-name"].split("-")[-1]) // 3, it["shard"]) for it in status["nodes"]}) == shards
    assert_has_keys(release, keys)
    with pytest.raises(HelmError, match="replicas must stay 3"):
        release.upgrade(replicas=4)


def restore(cluster, values):
    cluster.create_secret("prod", "keys", {"backup.keys": secrets.token_hex(32)})
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.api.call("POST", path_of("persistentvolumeclaims", "prod"), {"metadata": {"name": "b"}, "spec": claim})
    values |= {"backup": {"to": "/backups/db", "existingClaim": "b", "encryptionSecret": "keys"}}
    values |= {"parameters": {"backup-log-interval": 200}}
    old = started(cluster, values)
    with ServiceLoad(old) as load:
        pass
    with old.client() as client:
        client.set("last", "write")
    log = ["backup", "log", "--from=/backups/db", "--backup-key-file=/etc/trefoil/backup-keys/backup.keys"]
    until(lambda: '"last"' in old.exec("db-us-0", *log), "the archive of the last write", 120)
    old.helm("uninstall")
    until(lambda: not old.pods(), "the end of the Pods", 120)

    new = started(cluster, values | {"restore": {"from": "/backups/db"}}, name="new-us")
    assert_has_keys(new, load.acknowledged)
    # A Pod with an empty volume now copies the cluster's data, and not the backup's.
    with new.client() as client:
        assert client.getdel("last") == "write"
    lose_volume(new, "new-us-0")
    with new.client("new-us-0") as client:
        assert client.get("last") is None
    assert_has_keys(new, load.acknowledged)


def issue(authority, host):
    """The files of a certificate for the Pods and one Service, by their keys in a Secret."""
    issued = authority.issue("*.db-us-peers.prod.svc.cluster.local", f"{host}.prod.svc.cluster.local")
    kinds = {"tls.crt": "cert", "tls.key": "key", "ca.crt": "ca_cert"}
    return {key: issued[f"tls_{kind}_file"] for key, kind in kinds.items()}


def contents(files):
    return {key: Path(path).read_text() for key, path in files.items()}


def tls_and_zones(cluster, values):
    hosts = {"client": "db-us", "peer": "db-us-peers"}
    files = {use: issue(Authority(cluster.folder / use), host) for use, host in hosts.items()}
    for use in hosts:
        cluster.create_secret("prod", use, contents(files[use]))
    tls = {use: {"existingSecret": use} for use in hosts}
    client = dict(zip(["ssl_certfile", "ssl_keyfile", "ssl_ca_certs"], files["client"].values(), strict=True), ssl=True)
    zones = {"enabled": True, "podLabel": ZONE_LABEL}
    release = started(cluster, values | {"tls": tls, "zones": zones, "replicas": 4}, tls=client)
    resize(release, lambda: release.upgrade(replicas=3), 3)
    assert sorted(node["zone"] for node in release.status()["nodes"]) == ZONES
    # Without the label, the nodes run without a zone.
    tls["client"]["requireCertificates"] = True
    roll(release, tls=tls, zones={"enabled": True, "podLabel": "missing"})
    assert not any(node["zone"] for node in release.status()["nodes"])


def two_regions(cluster, values):
    shared = {"password": secrets.token_hex(16), "peer-secret": secrets.token_hex(32)}
    for namespace in ("us", "eu"):
        cluster.create_namespace(namespace)
        cluster.create_secret(namespace, "shared", shared)
    values |= {"auth": {"existingSecret": "shared"}, "networkPolicy": {"peersFrom": [{"namespaceSelector": {}}]}}
    us = Release(cluster, "us", "db-us", values)
    eu = Release(cluster, "eu", "db-eu", values | {"region": "eu", "join": [f"{us.peers}:7379"]})
    eu.install()
    until(lambda: "not in a cluster yet" in eu.exec("db-eu-0", "healthcheck"), "a waiting region", 120)
    us.install()
    for release in (us, eu):
        release.wait_healthy()
    names = sorted(us.pods() | eu.pods())
    assert member_names(us) == member_names(eu) == names
    assert not any("founding cluster" in cluster.kubelet.log_of(pod).read_text() for pod in eu.pods())
    with ServiceLoad(eu) as load:
        keys = roll(us, clusterName="shop", join=[f"{eu.peers}:7379"])
        keys += roll(eu, clusterName="shop")
        lose_volume(eu, "db-eu-1")
    assert member_names(us) == names
    for release, pod in ((us, "db-us-0"), (eu, "db-eu-1")):
        until(lambda it=(release, pod): not missing_keys(*it, keys + load.acknowledged), "the other region's writes")


def outage(cluster, values):
    """While no member runs, Helm can still change the release, and new Pods do not found a cluster."""
    release = started(cluster, values)
    with ServiceLoad(release) as load:
        pass
    members = set(release.pods())
    cluster.kubelet.unschedulable |= members
    for pod in members:
        release.crash(pod)
    release.upgrade(resources={"requests": {"cpu": 1}})
    release.helm("rollback", 1)
    # The pods of `kubectl scale` still expect three nodes, and find three.
    scale = path_of("statefulsets", "prod", "db-us") + "/scale"
    cluster.api.call("PATCH", scale, {"spec": {"replicas": 6}})
    added = [f"db-us-{number}" for number in (3, 4, 5)]
    until(lambda: len(cluster.network.names[release.peers]) == 3 and len(release.pods()) == 6, "three new Pods", 120)
    for pod in added:
        log = cluster.kubelet.log_of(pod)
        until(lambda log=log: "still trying to join" in log.read_text(), "a waiting Pod", 120)
    with pytest.raises(HelmError, match="pre-upgrade hooks failed"):
        release.upgrade(replicas=4)
    assert release.ready_pods() == []
    cluster.kubelet.unschedulable.clear()
    release.wait_healthy()
    assert member_names(release) == sorted([*members, *added])
    assert_has_keys(release, load.acknowledged)


def repair(cluster, values):
    """An upgrade and the deletion of the Pods replace a parameter with which no node starts."""
    release = Release(cluster, "prod", "db-us", values | {"parameters": {"maxmemory-policy": "misspelled"}})
    release.install()
    faults = cluster.kubelet.faults
    until(lambda: len({fault.split()[0] for fault in faults}) == 3, "the failure of all Pods", 120)
    assert "invalid value for `maxmemory-policy`" in cluster.kubelet.log_of("db-us-0").read_text()
    before = release.uids()
    release.upgrade(parameters={})
    until(lambda: release.uids().get("db-us-2") != before["db-us-2"], "the start of the rollout", 120)
    for pod in ("db-us-0", "db-us-1"):
        release.delete("pods", pod)
    until(lambda: not set(before.values()) & set(release.uids().values()), "new Pods", 120)
    faults.clear()
    release.wait_healthy()


def change_secret(release, data):
    """Replaces the data of the Secret `own`, and waits until every server has loaded it."""
    release.api.call("PUT", path_of("secrets", "prod", "own"), {"metadata": {"name": "own"}, "stringData": data})
    keys = ["password", "password-alternate", "peer-secret", "peer-secret-alternate"]
    wanted = {key.replace("password", "requirepass"): data.get(key, "").strip() for key in keys}
    for pod in release.pods():
        with release.client(pod) as client:
            until(lambda client=client: client.config_get(*wanted) == wanted, f"the secrets of {pod}", 120)


def rotation(cluster, values):
    """The manual's procedure replaces the generated secrets with no failed login, and a certificate is renewed."""
    authority = Authority(cluster.folder / "authority")
    cluster.create_secret("prod", "client", contents(issue(authority, "db-us")))
    values |= {"tls": {"client": {"existingSecret": "client"}}}
    release = started(cluster, values, tls={"ssl": True, "ssl_ca_certs": authority.certificate})
    old, new = release.secrets, {key: secrets.token_hex(32) + "\n" for key in release.secrets}
    for key in new:
        cluster.create_secret("prod", key, old | {key: new[key]})
        with pytest.raises(HelmError, match=f"no {key.replace('-', ' ')} in common.*under {key}-alternate"):
            release.upgrade(auth={"existingSecret": key})
    cluster.create_secret("prod", "own", {key: value + "\n" for key, value in old.items()})
    roll(release, auth={"existingSecret": "own"})

    before = release.uids()
    with ServiceLoad(release, reconnects=True) as load:
        renewed = contents(issue(authority, "db-us"))
        cluster.api.call("PATCH", path_of("secrets", "prod", "client"), {"stringData": renewed})
        change_secret(release, old | {f"{key}-alternate": new[key] for key in new})
        release.secrets = {key: value.strip() for key, value in new.items()}
        change_secret(release, new | {f"{key}-alternate": old[key] for key in old})
        change_secret(release, new)
        for address in [(f"{pod}.{release.peers}", 6379) for pod in before]:
            until(lambda it=address: ssl.get_server_certificate(it) == renewed["tls.crt"], "the new certificate", 120)
    assert (load.refusals, load.disconnections, release.uids()) == ({}, 0, before)
    status = [
        "status",
        "--wait",
        f"--host={release.host}",
        "--tls",
        "--tls-ca-cert-file=/etc/trefoil/client-tls/ca.crt",
    ]
    assert "HEALTHY" in release.exec("db-us-0", *status)
    # The hooks and the new Pod have only the new secrets.
    resize(release, lambda: release.upgrade(replicas=4), 4)
    for pod in before:
        with release.client(pod) as client:
            assert client.info("stats")["acl_access_denied_auth"] == 0
            with pytest.raises(redis.AuthenticationError):
                client.auth(old["password"])


def restricted_platform(cluster, values):
    """User ids are assigned, every connection comes from loopback, and the `default` user is off."""
    cluster.pretend_openshift()
    cluster.network.has_sidecars = True
    release = started(cluster, values)
    login = {"password": secrets.token_hex(16)}
    with release.client() as client:
        assert client.client_info()["addr"].startswith(SIDECAR)
        with pytest.raises(redis.ResponseError, match="DEBUG command not allowed"):
            client.execute_command("DEBUG", "SLEEP", 0)
        client.execute_command("ACL", "SETUSER", "admin", "on", f">{login['password']}", "~*", "&*", "+@all")
        client.execute_command("ACL", "SETUSER", "default", "off")
    for pod in release.pods():
        until(lambda pod=pod: "WRONGPASS" in release.exec(pod, "status"), "a disabled default user", 120)
    cluster.create_secret("prod", "admin", login)
    release.user, release.secrets = "admin", login
    roll(release, auth={"admin": {"user": "admin", "existingSecret": "admin"}})
    assert "HEALTHY" in release.exec("db-us-0", "status", "--wait")
    for size in (4, 3):
        resize(release, lambda size=size: release.upgrade(replicas=size), size)
    for worker in cluster.kubelet.workers.values():
        assert not {"runAsUser", "runAsGroup", "fsGroup"} & worker.pod["spec"]["securityContext"].keys()


def reinstall(cluster, values):
    """The data and the generated secrets outlive the release, and changes that would break it are refused."""
    release = started(cluster, values)
    generated = release.secrets
    with ServiceLoad(release) as load:
        pass
    with pytest.raises(HelmError, match="mode and region of a cluster cannot be changed"):
        release.upgrade(mode="leaderless")
    with pytest.raises(HelmError, match="cluster-name=prod/db-us, and would refuse"):
        release.upgrade(clusterName="other")
    # Pods that OpenShift has admitted with the default ids keep them.
    cluster.pretend_openshift()
    release.upgrade()
    assert release.get("statefulsets", "db-us")["metadata"]["generation"] == 1
    replacement = {"data": {"password": base64.b64encode(b"other").decode()}}
    with pytest.raises(ApiError, match="immutable"):
        cluster.api.call("PATCH", path_of("secrets", "prod", "db-us-auth"), replacement)

    def evict(pod):
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return cluster.api.call("POST", path_of("pods", "prod", pod) + "/eviction", body)

    until(lambda: evict("db-us-0"), "an eviction")
    with pytest.raises(ApiError, match="disruption budget"):
        evict("db-us-1")

    release.helm("uninstall")
    until(lambda: not release.pods(), "the end of the Pods", 120)
    release.install()
    release.wait_healthy()
    assert release.secrets == generated
    assert_has_keys(release, load.acknowledged)
    release.delete("secrets", "db-us-auth")
    with pytest.raises(HelmError, match="a new one would change the password"):
        release.upgrade()


if __name__ == "__main__":
    kubernetes = Kubernetes(Path(sys.argv[1]))
    kubernetes.create_namespace("prod")
    try:
        globals()[sys.argv[2]](kubernetes, MODES[sys.argv[3]] | TIMERS)
        assert kubernetes.kubelet.faults == []
    except BaseException:
        kubernetes.print_logs()
        raise
