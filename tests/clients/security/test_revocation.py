"""Revoked users and replaced secrets lose their access on every kind of node and connection."""

# ruff: noqa: F811

import json
import random
import signal

import psycopg
import pytest
import redis
from clusters import caught_up, node, until  # noqa: F401
from deployments import deploy, http_get
from harness.clients.acl_client import OK, WRONGPASS, Client, login
from harness.clients.sql import SQL, connect
from harness.clusters.founding import static_flags
from harness.clusters.peer_network import formed, free_addresses, logs, members
from harness.workloads.loads import KeyLoad

pytestmark = pytest.mark.trefoil

ADMIN = "ACL SETUSER admin on >pw ~* &* +@all"


def test_a_witness_enforces_the_stored_users_even_after_a_restart_alone(node):
    shared = {"requirepass": "old", "peer_secret": "cluster"}
    leader = node(**shared)
    follower = node(join=f"127.0.0.1:{leader.peer_port}", **shared)
    witness = node(join=f"127.0.0.1:{leader.peer_port}", member_kind="witness", **shared)
    until(lambda: [row["vote"] for row in members(leader)] == ["voter"] * 3, "three voters")
    admin = login(leader.port, "default", "old")
    assert admin(ADMIN) == admin("ACL SETUSER ops on >pw +@all") == OK
    ops = until(lambda: login(witness.port, "ops"), "a stored user on the witness")
    assert admin("ACL SETUSER default off") == OK and admin("ACL DELUSER ops") == ":1"
    assert ops.gets_closed() and Client(witness.port)("AUTH old") == WRONGPASS
    assert login(witness.port, "admin")("ACL LIST") == admin("ACL LIST")

    leader.kill()
    successor = login(follower.port, "admin")
    until(lambda: successor("ACL SETUSER later on >pw") == OK, "a change at the new leader")
    until(lambda: login(witness.port, "later"), "the new leader's users")
    follower.kill()
    assert witness.terminate() == 0
    witness.start()
    assert Client(witness.port)("AUTH old") == WRONGPASS and login(witness.port, "later")


def read_to_end(client):
    try:
        while client.socket.recv(1 << 20):
            pass
    except ConnectionResetError:
        pass


@pytest.mark.parametrize("request_line", ["SYNC", "PSYNC ? -1"])
@pytest.mark.parametrize(
    "revocation", ["CLIENT KILL USER app", "CLIENT KILL TYPE replica", "ACL DELUSER app", "ACL SETUSER app -@admin"]
)
def test_a_redis_replica_is_listed_and_loses_its_link(node, request_line, revocation):
    server = node()
    # More than the socket buffers take, so the RDB is still being sent.
    server.ask("SET", "large", random.randbytes(32 << 20))
    admin = Client(server.port)
    assert admin("ACL SETUSER app on >pw +@all") == OK
    replica = login(server.port, "app")
    replica.send(request_line)
    until(lambda: " user=app " in admin("CLIENT LIST TYPE replica"), "a listed replica")
    assert " flags=S " in admin("CLIENT LIST USER app")
    assert admin(revocation) in (":1", OK)
    until(lambda: "user=app" not in admin("CLIENT LIST") and server.says("Redis replica"), "the end of the link")
    read_to_end(replica)
    assert not server.says("sent an RDB")


@pytest.mark.parametrize("revocation", ["CLIENT KILL USER app", "ACL DELUSER app"])
def test_a_sql_session_is_listed_and_closed(node, revocation):
    server = node(**SQL)
    admin = Client(server.port)
    assert admin("ACL SETUSER app on >pw +@all") == OK
    with connect(server, user="app", password="pw") as session:
        assert " user=app " in admin("CLIENT LIST LIB-NAME sql")
        assert admin(revocation) == ":1"
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT 1")
    with connect(server):
        assert "user=default" in admin("CLIENT LIST LIB-NAME sql")
    until(lambda: "lib-name=sql" not in admin("CLIENT LIST"), "the end of a closed session")


def test_a_monitor_is_closed_when_its_user_may_no_longer_monitor(node):
    server = node()
    admin = Client(server.port)
    assert admin("ACL SETUSER app on >pw +monitor") == OK
    monitor = login(server.port, "app")
    assert monitor("MONITOR") == admin("ACL SETUSER app +ping") == admin("SET k v") == OK
    assert '"SET"' in monitor.read()
    assert admin("ACL SETUSER app -monitor") == OK and monitor.gets_closed()


def test_a_local_cluster_survives_a_change_of_its_password(node):
    peers = free_addresses(3)
    nodes = [node(peer=peer, join=" ".join(peers), requirepass="old") for peer in peers]
    leader = formed(nodes)
    for one in sorted(nodes, key=lambda it: it is leader):
        assert one.terminate() == 0
        one.options["requirepass"] = "new"
        one.start()
        until(lambda one=one: one.info()["role"] == "slave" and one.info()["master_link_status"] == "up", "a link")
    formed(nodes)
    logs(node(join=peers[0], requirepass="old"), "no credential that it accepts")


def test_a_node_joins_with_the_password_of_a_restricted_default_user(node):
    leader = node(requirepass="secret")
    assert leader.ask("ACL SETUSER default -flushall")
    caught_up(leader, node(join=f"127.0.0.1:{leader.peer_port}", requirepass="secret"))


def test_a_static_list_can_be_edited_in_a_cluster_with_only_stored_users(node):
    peers = free_addresses(3)
    one, two = (node(peer=peers[at], **static_flags("ab", peers[:2], {})[at]) for at in range(2))
    assert one.ask("ACL SETUSER default >pw")
    until(lambda: Client(two.port)("PING").startswith("-NOAUTH"), "the password")
    assert one.terminate() == 0
    one.options |= static_flags("abc", peers, {})[0]
    one.start()
    assert login(two.port, "default")("SET k v") == OK
    until(lambda: login(one.port, "default")("GET k") == "$1 v", "a link between the two lists")


def test_a_user_that_may_only_follow_cannot_join(node):
    leader = node(requirepass="secret")
    assert leader.ask("ACL SETUSER copier on >pw +replication|peer")
    login_flags = {"masteruser": "copier", "masterauth": "pw"}
    logs(node(join=f"127.0.0.1:{leader.peer_port}", **login_flags), "no credential that it accepts")
    follower = node(replicaof=f"127.0.0.1 {leader.port}", **login_flags)
    caught_up(leader, follower)


@pytest.mark.parametrize("mode", ["single-leader", "leaderless"])
def test_the_peer_secret_is_replaced_under_load(node, tmp_path, mode):
    peers, folders = free_addresses(3), [node.new_folder() for _ in range(3)]
    regions = ",".join(f"n{at}={peer}" for at, peer in enumerate(peers))
    files = {"peer_secret_file": "secret", "peer_secret_alternate_file": "alternate"}
    nodes = []
    for at, (peer, folder) in enumerate(zip(peers, folders, strict=True)):
        (folder / "secret").write_text("old\n")
        flags = {"region": f"n{at}", "regions": regions, "r": 2, "w": 2}
        flags = flags if mode == "leaderless" else {"join": " ".join(peers)}
        nodes.append(node(folder=folder, peer=peer, **files, **flags))
    if mode == "single-leader":
        formed(nodes)
    until(lambda: nodes[0].ask("ACL SETUSER app on >pw ~* +@all"), "a stored user")

    def reload(one, expected):
        count = one.log.read_text().count(expected)
        one.process.send_signal(signal.SIGHUP)
        until(lambda: one.log.read_text().count(expected) > count, expected)
        goal = len(load.acknowledged) + 3
        until(lambda: len(load.acknowledged) >= goal, "further writes")
        # Each of these opens a forwarding stream with a proof.
        for each in nodes:
            assert until(lambda each=each: login(each.port, "app"))("INCR n").startswith(":")

    with KeyLoad(nodes, reads_back=False) as load:
        for one in nodes:
            (one.folder / "secret").rename(one.folder / "alternate")
            reload(one, "keeping the previous peer secrets")
            (one.folder / "secret").write_text("new\n")
            reload(one, "with an alternate")
        for one in nodes:
            (one.folder / "alternate").unlink()
            reload(one, "without an alternate")
    load.assert_kept(nodes)
    assert load.errors == []
    assert nodes[2].terminate() == 0
    nodes[2].start()
    until(lambda: nodes[2].ask("INCR", "n"), "links under the new secret")
    logs(node(join=peers[0], peer_secret="old"), "cluster secrets of this node and of node")


def test_nodes_link_in_the_middle_of_a_rotation(node):
    secrets = [{"peer_secret": "old"}, {"peer_secret": "new", "peer_secret_alternate": "old"}]
    for first, second in (secrets, secrets[::-1]):
        leader = node(**first)
        follower = node(join=f"127.0.0.1:{leader.peer_port}", **second)
        caught_up(leader, follower)
        assert leader.ask("ACL SETUSER app on >pw ~* +@all")
        assert until(lambda follower=follower: login(follower.port, "app"))("SET k v") == OK


def test_config_set_replaces_the_peer_secret_but_cannot_turn_it_on_or_off(node, tmp_path):
    (tmp_path / "secret").write_text("s \n")
    plain, from_file, leader = node(), node(peer_secret_file=tmp_path / "secret"), node(peer_secret="old")
    logs(from_file, "the value of peer-secret starts or ends with white space")
    for one, value, error in [(plain, "x", "on or off"), (leader, "", "on or off"), (from_file, "x", "SIGHUP")]:
        with pytest.raises(redis.ResponseError, match=error):
            one.ask("CONFIG", "SET", "peer-secret", value)
    assert leader.ask("CONFIG", "SET", "peer-secret", "new", "peer-secret-alternate", "old")
    for secret in ("old", "new"):
        caught_up(leader, node(replicaof=f"127.0.0.1 {leader.port}", peer_secret=secret))
    assert leader.ask("CONFIG", "SET", "peer-secret-alternate", "")
    logs(node(join=f"127.0.0.1:{leader.peer_port}", peer_secret="old"), "differ")


def test_the_status_names_a_node_that_lacks_the_password_of_the_others(tmp_path):
    with deploy("alone", tmp_path, peer_secret="cluster") as world:
        witness = world.add(join=f"127.0.0.1:{world.origin.peer_port}", member_kind="witness")

        def notes():
            alerts = json.loads(http_get(witness, "/api/status")[1])
            return [alert["text"] for alert in alerts["alerts"] if alert["kind"] == "open-node"]

        until(lambda: len(members(witness)) == 2, "a witness")
        assert notes() == []
        world.origin.ask("CONFIG", "SET", "requirepass", "secret")
        expected = f" at 127.0.0.1:{witness.port} accepts clients without a password, unlike other nodes"
        until(lambda: [note.endswith(expected) for note in notes()] == [True], "the note")
