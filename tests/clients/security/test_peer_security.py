"""Peer TLS, certificate rotation, secrets and protocol versions."""

import pathlib
import shutil
import signal
import subprocess

import pytest
import redis
from clusters import node, pairs, until  # noqa: F401
from conftest import command_line, free_port
from harness.clients.peer_probe import exchange, hello, refusal
from harness.clusters.levels import NEW, OLD
from harness.clusters.peer_network import Authority, formed, free_addresses, logs, members

pytestmark = pytest.mark.trefoil


@pytest.fixture
def tls(tmp_path):
    return Authority(tmp_path / "ours").issue("localhost")


def tls_client(one, flags):
    files = {"ssl_certfile": "tls_cert_file", "ssl_keyfile": "tls_key_file", "ssl_ca_certs": "tls_ca_cert_file"}
    arguments = {name: flags[flag] for name, flag in files.items()}
    return redis.Redis("localhost", one.options["tls_port"], ssl=True, **arguments)


def test_a_witness_needs_a_certificate_of_the_clusters_authority(node, tls, tmp_path):
    leader = node(**tls)
    witness = {"join": f"localhost:{leader.peer_port}", "member_kind": "witness"}
    logs(node(**witness), "it uses TLS, but peer-tls-cert-file is not set")
    foreign = Authority(tmp_path / "theirs").issue("localhost") | {"peer_tls_ca_cert_file": tls["tls_ca_cert_file"]}
    logs(node(**witness, **foreign), "TLS failed")
    logs(leader, "invalid peer certificate")
    admitted = node(**witness, **tls)
    logs(admitted, "joined cluster")
    until(lambda: len(members(leader)) > 1, "a second member in the leader's view")
    assert {row["peers"] for row in members(leader)} == {f"localhost:{one.peer_port}" for one in (leader, admitted)}


def test_tls_clients_are_sent_to_tls_ports(node, tls):
    peers = free_addresses(3, "localhost")
    nodes = [node(peer=peer, join=" ".join(peers), tls_port=free_port(), **tls) for peer in peers]
    leader = formed(nodes)
    follower = next(one for one in nodes if one is not leader)
    follower.ask("CONFIG", "SET", "follower-writes", "moved")
    subscribers = []
    clients = [
        (tls_client(follower, tls), lambda one: one.options["tls_port"]),
        (follower.client(), lambda one: one.port),
    ]
    for client, port in clients:
        ask, ports = client.execute_command, set(map(port, nodes))
        assert ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [b"localhost", b"%d" % port(leader)]
        assert {int(pairs(row)["port"]) for row in ask("SENTINEL", "REPLICAS", "mymaster")} == ports - {port(leader)}
        assert {seat[1] for seat in ask("CLUSTER", "SLOTS")[0][2:]} == ports
        assert {pairs(row)["address"] for row in ask("CLUSTER", "MEMBERS")} == {f"localhost:{it}" for it in ports}
        assert all(b"localhost:%d@" % it in ask("CLUSTER", "NODES") for it in ports)
        with pytest.raises(redis.ResponseError, match=f"localhost:{port(leader)}$"):
            ask("SET", "k", "v")
        subscriber = client.pubsub()
        subscriber.subscribe("+switch-master")
        until(subscriber.get_message, "a subscription")
        subscribers.append((subscriber, port))
    leader.kill()
    for subscriber, port in subscribers:
        _, _, old, _, new = until(subscriber.get_message, "a failover")["data"].split()
        assert int(old) == port(leader) and int(new) in set(map(port, nodes))


def test_sighup_reloads_certificates_and_keeps_the_old_ones_if_the_new_are_bad(node, tls, tmp_path):
    live = {flag: shutil.copy(path, tmp_path) for flag, path in tls.items()}
    leader = node(tls_port=free_port(), **live)
    renewed = Authority(tmp_path / "renewed").issue("localhost")
    follower = node(join=f"localhost:{leader.peer_port}", **renewed)
    logs(follower, "invalid peer certificate")

    shutil.copy(renewed["tls_cert_file"], tmp_path)
    leader.process.send_signal(signal.SIGHUP)
    logs(leader, "keeping the previous peer certificates")
    logs(leader, "keeping the previous client certificates")
    established = tls_client(leader, tls)
    assert established.set("k", "v")

    for path in renewed.values():
        shutil.copy(path, tmp_path)
    leader.process.send_signal(signal.SIGHUP)
    until(lambda: follower.ask("GET", "k") == b"v", "a follower with a renewed certificate")
    assert tls_client(leader, renewed).ping() and established.ping()


def test_secrets_come_from_files_or_the_environment_and_stay_out_of_the_configuration(node, tmp_path):
    (tmp_path / "peer").write_text("hidden-peer\n")
    (tmp_path / "client").write_text("hidden-client\r\n")
    configs = [tmp_path / "leader.conf", tmp_path / "follower.conf"]
    for config in configs:
        config.touch()
    leader = node(config=configs[0], peer_secret_file=tmp_path / "peer", requirepass_file=tmp_path / "client")
    variables = ["PEER_SECRET=hidden-peer", "REQUIREPASS=hidden-client", "MASTERAUTH=hidden-client"]
    prefix = ["env", *(f"TREFOIL_{variable}" for variable in variables)]
    follower = node(prefix, config=configs[1], join=f"127.0.0.1:{leader.peer_port}")
    until(lambda: follower.one(password="hidden-client").set("k", "v"), "a forwarded write")
    logs(node(join=f"127.0.0.1:{leader.peer_port}"), "this node has no cluster secret")
    for one, config in zip((leader, follower), configs, strict=True):
        with pytest.raises(redis.AuthenticationError):
            one.ask("GET", "k")
        assert one.one(password="hidden-client").config_rewrite()
        for path in (config, one.log, pathlib.Path(f"/proc/{one.process.pid}/cmdline")):
            assert "hidden" not in path.read_text()


@pytest.mark.parametrize(
    ("content", "more", "error"),
    [(None, {}, "cannot read"), ("\n", {}, "is empty"), ("x" * 5000, {}, "4096"), ("x", {"peer_secret": "y"}, "both")],
    ids=["missing", "empty", "long", "twice"],
)
def test_a_bad_secret_file_stops_the_start(tmp_path, content, more, error):
    if content:
        (tmp_path / "secret").write_text(content)
    words = command_line(free_port(), tmp_path / "data", {"peer_secret_file": tmp_path / "secret", **more})
    ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1 and error in ran.stderr and "peer-secret-file" in ran.stderr


@pytest.mark.parametrize("version", [1, OLD - 1])
def test_a_release_before_the_previous_one_is_refused_with_upgrade_advice(node, version):
    one = node()
    assert b"stop all nodes" in exchange(one, hello(version, version, b"\0" * (version > 1)))
    logs(one, "stop all nodes")


def test_an_old_version_and_the_clusters_id_do_not_replace_a_proof(node):
    """The mock peer runs as the node's own Unix user."""
    one = node(requirepass="secret")
    cluster = int(str(one.info()["trefoil_cluster"]), 16).to_bytes(16, "little")
    for kind in ("replication", "control", "forward", "status", "shard"):
        assert "no common protocol version" in (refusal(one.peer_port, kind, 2, cluster) or ""), kind
    logs(one, "stop all nodes")


def test_a_later_release_is_accepted_but_its_bad_frames_are_not(node):
    one = node()
    for frame, error in [(b"\xff" * 4, "exceeds the limit"), (b"\5\0\0\0\2junk", "integrity check")]:
        exchange(one, hello(NEW, NEW + 3, kind=b"\1") + frame)
        logs(one, error)
    assert one.ask("SET", "k", "v")
