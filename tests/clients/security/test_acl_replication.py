"""Users reach every node in every mode, and forwarded commands run as their client's user."""

# ruff: noqa: F811

import contextlib
import hmac

import pytest
from clusters import caught_up, cluster, node, until  # noqa: F401
from harness.clients.acl_client import NO_KEY, OK, Client, login
from harness.clusters.failover import joined  # noqa: F401
from harness.clusters.leaderless import Replicas, announce
from harness.clusters.live_members import fleet  # noqa: F401
from harness.clusters.regions import Regions

pytestmark = pytest.mark.trefoil

ADMIN = "ACL SETUSER admin on >pw ~* &* +@all"
APP = "ACL SETUSER app on >pw ~a* +get +set +mget +multi +exec +select"


def eventually_login(server, user):
    return until(lambda: login(server.port, user), f"user {user}")


def users(server):
    return Client(server.port)("ACL LIST")


@pytest.fixture(params=["single-leader", "regions", "leaderless", "sharded"])
def nodes(request, node, cluster):
    if request.param == "single-leader":
        return cluster(2)
    options = {"regions": {}, "leaderless": {"r": 2, "w": 2}, "sharded": {"n": 2, "r": 1, "w": 2}}
    return Replicas(node, 3, options[request.param]).nodes


def test_users_work_on_every_node_while_the_default_user_is_off(nodes):
    admin = Client(nodes[-1].port)
    for line in (ADMIN, "AUTH admin pw", "ACL SETUSER default reset", APP):
        assert admin(line) == OK, line
    clients = [eventually_login(server, "app") for server in nodes]
    # Open connections outlive a password change, and can still begin to forward.
    assert admin("ACL SETUSER app off resetpass") == OK
    keys = [f"a{at}" for at in range(20)]
    for server, client in zip(nodes, clients, strict=True):
        assert Client(server.port)("PING").startswith("-NOAUTH")
        assert client("SELECT 1") == OK
        for key in keys:
            client.send(f"SET {key} v", "SET z v", "MULTI", f"SET {key} v", "EXEC")
            assert [client.read() for _ in range(5)] == [OK, NO_KEY, OK, "+QUEUED", "*1 +OK"]
        assert client("MGET " + " ".join(keys)) == "*20" + " $1 v" * 20
    switched = clients.pop()
    assert switched("AUTH admin pw") == OK
    assert all(switched(f"SET z{key} v") == OK for key in keys)
    assert admin("ACL DELUSER app") == ":1"
    assert all(client.gets_closed() for client in clients)
    assert switched("SET z v") == OK
    expected = admin("ACL LIST")
    for server in (nodes[0], nodes[-1]):
        assert server.terminate() == 0
        server.start()
        assert login(server.port, "admin")("ACL LIST") == expected
    until(lambda: login(nodes[-1].port, "admin")("ACL SETUSER late on >pw") == OK, "a change after the restart")
    assert all(eventually_login(server, "late") for server in nodes)


def test_forwarded_scripts_run_with_the_permissions_of_their_client(nodes):
    admin = nodes[-1].one()
    sha = admin.script_load("return redis.call('SET', ARGV[1], 'v')")
    library = "#!lua name=l\nredis.register_function('f', function(_, a) return redis.call('SET', a[1], 'v') end)"
    admin.function_load(library)
    assert Client(nodes[-1].port)("ACL SETUSER app on >pw ~a* +set +evalsha +fcall") == OK
    *_, app = (eventually_login(server, "app") for server in nodes)
    for call in (f"EVALSHA {sha}", "FCALL f"):
        for tag in (f"{{{at}}}" for at in range(10)):
            assert app(f"{call} 1 a{tag} a{tag}") == OK
            assert app(f"{call} 1 z{tag} a{tag}") == NO_KEY
            assert "ACL failure in script: No permissions to access a key" in app(f"{call} 1 a{tag} z{tag}")
    assert app("EVAL 'return 1' 0").startswith("-NOPERM") and admin.keys("z*") == []
    assert any("$3 lua" in Client(server.port)("ACL LOG") for server in nodes)


def test_a_change_through_a_follower_is_in_force_there_at_once(cluster):
    _, follower = cluster(2)
    admin, other = Client(follower.port), Client(follower.port)
    for at in range(50):
        assert admin(f"ACL SETUSER u{at} on >pw") == OK and other(f"AUTH u{at} pw") == OK


def test_users_from_the_acl_file_can_forward(cluster, tmp_path):
    file = tmp_path / "users.acl"
    file.write_text("user app on >pw ~a* +set\n")
    leader, follower = cluster(2, aclfile=file, requirepass="pw", masterauth="pw")
    app, admin = login(follower.port, "app"), login(leader.port, "default")
    assert app("SET a v") == OK and "user=app" in admin("CLIENT LIST")
    assert admin("ACL LOAD") == OK and app("SET a v") == OK
    assert admin("ACL DELUSER app") == ":1" and app.gets_closed()


def test_a_stored_key_reveals_only_the_peer_port(node):
    server = node(fsync="always")
    assert Client(server.port)("ACL SETUSER default >pw") == OK
    log = b"".join((server.data / name).read_bytes() for name in server.files("wal-"))
    # The key precedes a flag and the user's rules.
    key = log[: log.index(b"\0on ")][-32:]
    client = Client(server.port)
    assert client("REPLICATION PEER").startswith("-NOAUTH")
    assert client(f"SESSION USER default {hmac.digest(key, b'', 'sha256').hex()}") == OK
    assert client("REPLICATION PEER") == f":{server.peer_port}"
    assert client("GET k").startswith("-NOAUTH")


def test_a_full_sync_brings_the_users(node):
    leader = node()
    assert Client(leader.port)(APP) == OK
    leader.terminate()
    leader.start()
    first = leader.files("wal-")[0]
    until(lambda: leader.ask("INCR", "k") and leader.ask("SAVE") and first not in leader.files(), "a trimmed log")
    follower = node()
    Client(follower.port)("ACL SETUSER stray on >pw")
    stray = login(follower.port, "stray")
    follower.follow(leader)
    caught_up(leader, follower)
    assert stray.gets_closed() and users(follower) == users(leader) and follower.files("snap-")


@pytest.mark.parametrize("absent", ["joining-follower", "stopped-replica"])
def test_a_connection_from_before_a_sync_does_not_bypass_the_password(fleet, absent):
    if absent == "stopped-replica":
        first, second = fleet.bootstrap("ab", mode="leaderless", n=2, r=1, w=1, peer_secret="s")
        assert second.terminate() == 0
    else:
        first = fleet.start(peer_secret="s")
    early = Client(first.port)
    assert until(lambda: early("SET k secret") == OK, "a write") and early("ACL SETUSER default >pw") == OK
    first.freeze()
    try:
        if absent == "stopped-replica":
            second.start()
        else:
            second = fleet.start(first, peer_secret="s")
        silent, greeted, guessed, subscriber = (Client(second.port) for _ in range(4))
        assert greeted("PING") == "+PONG" and guessed("AUTH default anything") == OK
        assert subscriber("SUBSCRIBE news").endswith(":1")
    finally:
        first.thaw()
    assert all(client.gets_closed() for client in (silent, greeted, guessed, subscriber))
    assert Client(second.port)("GET k").startswith("-NOAUTH")
    # As in Redis, a connection from before the password stays.
    assert early("GET k") == "$6 secret"


def test_users_survive_a_failover(joined):
    leader, *followers = joined
    admin = Client(leader.port)
    assert admin("ACL SETUSER default off") == OK and admin(APP) == OK
    clients = [eventually_login(follower, "app") for follower in followers]
    leader.kill()
    until(lambda: all(client("SET a v") == OK for client in clients), "a new leader")
    assert [client("SET z v") for client in clients] == [NO_KEY] * 2


def test_users_reach_the_follower_of_another_region(node):
    here, there = Replicas(node, 2, {}, static=True).nodes
    follower = node(region="n1", regions=there.options["regions"], replicaof=f"127.0.0.1 {there.port}")
    caught_up(there, follower)
    assert Client(here.port)(APP) == OK and eventually_login(follower, "app")("SET a v") == OK
    app = login(here.port, "app")
    assert Client(follower.port)("ACL DELUSER app") == ":1" and app.gets_closed()


def test_a_deletion_or_else_the_last_change_of_each_user_wins_after_a_partition(node):
    with contextlib.closing(Regions(node, {})) as world:
        us, eu, _ = (Client(server.port) for server in world.nodes)
        assert us("ACL SETUSER again >old") == us(APP) == OK and eventually_login(world.nodes[1], "app")
        world.sever(1)
        assert us("ACL DELUSER app again") == ":2" and us("ACL SETUSER again on >pw") == OK
        assert eu("ACL SETUSER both +get") == eu("ACL SETUSER eu") == OK
        # Lets the wall clock pass the timestamps of those changes.
        us("DEBUG SLEEP 0.01")
        assert eu("ACL SETUSER app +del") == eu("ACL SETUSER again +del") == us("ACL SETUSER both +set") == OK
        # The deletions must also win when they come from a snapshot.
        assert us("SAVE") == OK
        world.nodes[0].kill()
        world.nodes[0].restart()
        world.mend()
        until(lambda: len({users(server) for server in world.nodes}) == 1, "convergence")
        assert eu("ACL USERS") == "*4 $5 again $4 both $7 default $2 eu" and "-@all +set $" in eu("ACL GETUSER both")
        assert login(world.nodes[1].port, "again") and "+del" not in eu("ACL GETUSER again")
        assert eu(APP) == OK and eventually_login(world.nodes[0], "app")


@pytest.mark.parametrize("options", [{}, {"n": 2}], ids=["whole", "sharded"])
def test_a_state_transfer_brings_the_users(node, options):
    world = Replicas(node, 2, options, static=True)
    assert Client(world.nodes[0].port)(APP) == OK and eventually_login(world.nodes[1], "app")
    # The restarts that follow begin at these snapshots, so the log can no longer supply the user.
    assert all(server.ask("SAVE") for server in world.nodes)
    new = node(**announce(world, "new"))
    assert eventually_login(new, "app")
    until(lambda: any(row["heard-states"] for row in new.lag()), "a state transfer")
    until(lambda: Client(new.port)("ACL DELUSER app") == ":1", "a node that has joined")
    until(lambda: not any(login(server.port, "app") for server in world.nodes), "the deletion")


def test_a_change_waits_for_the_write_quorum(node):
    first, second = Replicas(node, 2, {"n": 2, "r": 1, "w": 2, "ack_timeout": 500}).nodes
    with second.frozen():
        assert Client(first.port)(APP).startswith(("-UNKNOWN", "-NOQUORUM"))
