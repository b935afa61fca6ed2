"""The image and the Compose file work. These tests need root, buildah and docker-compose."""

import functools
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from clusters import pairs, until
from conftest import binary
from containers import ROOT, USER, Container, Network, Storage, output_of

COMPOSE = [ROOT / "target/peers/kubernetes/bin/docker-compose", "--env-file=/dev/null", "--file"]
COMPOSE += [ROOT / "packaging/container/compose.yaml", "config", "--format=json"]
SECRETS = {"TREFOIL_PASSWORD": "for clients", "TREFOIL_PEER_SECRET": "for the nodes of this cluster"}
# No user namespace, because the container's user must differ from the test's.
UNSHARE = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]


@pytest.fixture(scope="module")
def storage(tmp_path_factory):
    assert os.geteuid() == 0, "run these tests as root"
    folder = tmp_path_factory.mktemp("storage")
    run_isolated(build, folder, folder)
    return Storage(folder)


def run_isolated(scenario, storage_folder, folder):
    """Runs a function of this file in new namespaces, so that no process, mount or address outlives it."""
    paths = {"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin", "PYTHONPATH": str(ROOT / "tests/clients")}
    words = [*UNSHARE, sys.executable, __file__, scenario.__name__, storage_folder, folder]
    subprocess.run(words, env=os.environ | paths, check=True, timeout=600)


def build(storage, _folder):
    storage.build(Path(binary()).resolve())


def test_the_image_describes_itself(storage):
    config = storage.config()
    assert (config["User"], config["Entrypoint"], config["Cmd"]) == (f"{USER}:{USER}", ["/usr/bin/trefoil"], ["server"])
    assert set(config["ExposedPorts"]) == {"6379/tcp", "7379/tcp", "8379/tcp"} and set(config["Volumes"]) == {"/data"}
    assert output_of(binary(), "--version") == f"trefoil {config['Labels']['org.opencontainers.image.version']}"


def test_the_compose_file_needs_both_secrets():
    for name in SECRETS:
        ran = subprocess.run(COMPOSE, env=SECRETS | {name: ""}, capture_output=True, text=True)
        assert ran.returncode != 0 and name in ran.stderr


def one_node(storage, folder):
    network = Network()
    node = Container(storage, network, folder / "node", {})
    health = node.config["Healthcheck"]["Test"]
    assert [path.name for path in node.root.glob("**/bin/*")] == ["trefoil"]
    assert "BEGIN CERTIFICATE" in (node.root / "etc/ssl/certs/ca-certificates.crt").read_text()
    assert not node.passes(health)

    # Without a password, a client outside the container is told what to do.
    node.start()
    until(lambda: node.passes(health), "health")
    with pytest.raises(redis.RedisError, match="TREFOIL_REQUIREPASS"):
        redis.Redis(node.address, retry=None).ping()
    node.stop()

    node.environment["TREFOIL_REQUIREPASS"] = "secret"
    node.start()
    until(lambda: node.passes(health), "health")
    client = redis.Redis(node.address, password="secret")
    assert client.set("k", "v") and client.eval("return redis.call('GET', KEYS[1])", 1, "k") == b"v" and client.save()
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(node.address, retry=None).ping()
    process = Path(f"/proc/{node.pid()}")
    assert f"Uid:\t{USER}\t{USER}\t" in (process / "status").read_text()
    assert "CapEff:\t0000000000000000" in (process / "status").read_text()
    root = process / "root"
    assert root.stat().st_uid == 0 and not root.stat().st_mode & 0o022
    assert "tmp" in node.read_only and all(os.statvfs(root / name).f_flag & os.ST_RDONLY for name in node.read_only)
    node.stop()

    node.start()
    assert until(lambda: client.get("k"), "the data") == b"v"
    assert "the last shutdown was not clean" not in node.log.read_text()

    # The other commands run in the same image. This name is only in /etc/hosts.
    secret = {"TREFOIL_REQUIREPASS": "secret", "TREFOIL_PEER_SECRET": SECRETS["TREFOIL_PEER_SECRET"]}
    node.stop()
    node.environment = secret
    node.start()
    witness, proxy = (Container(storage, network, folder / name, secret) for name in ("witness", "proxy"))
    witness.hosts.write_text(f"{node.address} listed\n")
    witness.start("witness", "--join", "listed:7379")
    until(lambda: witness.passes(health), "a healthy witness")
    proxy.start("proxy", "--cluster", "node:6379", "--http", "0.0.0.0:8379")
    until(lambda: proxy.passes(health), "a healthy proxy")
    assert until(lambda: redis.Redis(proxy.address, password="secret").get("k"), "the proxy") == b"v"


def assigned_user(storage, folder):
    """OpenShift runs an image in group 0, as a user that the image does not know."""
    node = Container(storage, Network(), folder / "node", {"TREFOIL_REQUIREPASS": "secret"})
    node.user = "1000680000:0"
    for count in (1, 2):
        node.start()
        until(lambda: node.passes(node.config["Healthcheck"]["Test"]), "health")
        assert "Uid:\t1000680000\t" in Path(f"/proc/{node.pid()}/status").read_text()
        with redis.Redis(node.address, password="secret") as client:
            assert client.incr("starts") == count and client.save()
        node.stop()


def three_nodes(storage, folder):
    network, services = Network(), json.loads(output_of(*COMPOSE, env=SECRETS))["services"]
    nodes = []
    for name, service in services.items():
        assert (service["image"], service["command"], service["read_only"]) == ("trefoil", None, True)
        assert {(port["host_ip"], port["target"]) for port in service["ports"]} == {
            ("127.0.0.1", 6379),
            ("127.0.0.1", 8379),
        }
        assert [(volume["source"], volume["target"]) for volume in service["volumes"]] == [(name, "/data")]
        nodes.append(Container(storage, network, folder / name, service["environment"]))
    for node in nodes:
        node.start()
    for node in nodes:
        until(lambda node=node: node.passes(services[node.name]["healthcheck"]["test"]), "health")
    until(lambda: "HEALTHY" in nodes[0].exec("trefoil", "status").stdout, "a healthy cluster")

    clients = [redis.Redis(node.address, password=SECRETS["TREFOIL_PASSWORD"]) for node in nodes]
    assert [client.incr("n") for client in clients] == [1, 2, 3]
    assert [client.info("replication")["role"] for client in clients] == ["master"] * 3
    assert set(services) == {"db-0", "db-1", "db-2"}
    members = functools.partial(clients[0].execute_command, "CLUSTER", "MEMBERS")
    until(lambda: {pairs(row)["name"] for row in members()} == set(services), "the names")

    # Each node is stopped once, so one of them is the leader.
    for count, (node, other) in enumerate(zip(nodes, clients[1:] + clients[:1], strict=True), start=4):
        node.stop()
        assert other.incr("n") == count
        node.start()
        until(lambda node=node: "HEALTHY" in node.exec("trefoil", "status").stdout, "a healthy cluster")


def default_build(storage, folder):
    """A script takes cargo's place: it saves the build context, and puts an executable where cargo would."""
    tools = folder / "tools"
    tools.mkdir()
    shutil.copy(storage.folder / "context/trefoil", tools)
    script = "cp -R . /usr/local/bin/context && mkdir -p target/release && cp /usr/local/bin/trefoil target/release"
    (tools / "cargo").write_text(f"#!/bin/sh\n{script}\n")
    (tools / "cargo").chmod(0o755)
    storage.build_from(ROOT, "--tag=from-source", f"--volume={tools}:/usr/local/bin")
    version = storage.buildah(
        "run", "--isolation=chroot", storage.buildah("from", "from-source"), "trefoil", "--version"
    )
    assert version == output_of(binary(), "--version")
    assert not {".git", "target", "packaging"} & set(os.listdir(tools / "context"))
    output_of("cargo", "metadata", "--locked", "--offline", "--no-deps", "--format-version=1", cwd=tools / "context")


@pytest.mark.parametrize("scenario", [one_node, assigned_user, three_nodes, default_build])
def test_it_runs(storage, tmp_path, scenario):
    run_isolated(scenario, storage.folder, tmp_path)


if __name__ == "__main__":
    globals()[sys.argv[1]](Storage(Path(sys.argv[2])), Path(sys.argv[3]))
