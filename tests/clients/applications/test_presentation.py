"""What kind of server a node appears to be: to libraries that probe, and behind a load balancer.

The Go and .NET libraries are modelled: each function sends a library's commands and decides as it does.
"""

import subprocess

import pytest
import redis
import tools
from clusters import cluster, node, until  # noqa: F401
from conftest import command_line, free_port
from harness.clients.library_probes import (
    GO_LIBRARIES,
    NO_CLUSTER,
    STACK_EXCHANGE,
    ask_lines,
    assert_probes_find_a_standalone_server,
    glide_client,
    go_handshake,
    go_mode,
    stack_exchange_modes,
)
from harness.clients.raw_client import Client
from harness.clusters.sharded import sharded  # noqa: F401
from raw_resp import RawConnection
from redis_servers import start_redis, trefoil  # noqa: F401

pytestmark = pytest.mark.trefoil


def go_master(port, library):
    """The address that the libraries find when they are configured with a Sentinel."""
    with RawConnection(port) as connection:
        go_handshake(connection, library)
        others, address = ask_lines(
            connection, "SENTINEL SENTINELS mymaster", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"
        )
        assert others.startswith("*") and ask_lines(connection, "SUBSCRIBE +switch-master")[0].startswith(">")
    return int(address.split()[-1])


def test_probing_libraries_see_a_lone_node_as_they_see_valkey(node, start_redis):
    lone = node()
    for one in (start_redis(), lone):
        assert_probes_find_a_standalone_server(one)
    assert [go_master(lone.port, library) for library in GO_LIBRARIES] == [lone.port] * 2
    with redis.RedisCluster("127.0.0.1", lone.port) as client:
        assert client.set("key", "value")
    assert redis.Sentinel([("127.0.0.1", lone.port)]).master_for("mymaster").get("key") == b"value"
    assert Client(lone, "CLIENT SETINFO LIB-NAME valkey-py")("CLUSTER SLOTS").startswith("*1 ")
    lone.ask("CONFIG", "SET", "emulate-topology", "yes")
    assert go_mode(lone.port, "rueidis") == "cluster"
    assert stack_exchange_modes(lone.port, STACK_EXCHANGE[0]) == ["sentinel", "standalone", "cluster"]


@pytest.mark.parametrize("is_managed", [False, True])
def test_probing_libraries_discover_other_nodes_even_if_they_are_down(cluster, sharded, is_managed):
    leader, follower = sharded(1, 2).nodes if is_managed else cluster(2)
    until(lambda: leader.info()["members"] == 1, "a member")
    for one in (leader, follower):
        assert go_mode(one.port, "rueidis") == "cluster"
        assert stack_exchange_modes(one.port, STACK_EXCHANGE[0])[-1] == "cluster"
    follower.kill()
    until(lambda: leader.info()["connected_slaves"] == 0, "a lost follower")
    assert go_mode(leader.port, "rueidis") == "cluster"


def test_emulation_can_be_turned_off(sharded):
    shards = sharded(2, 1, emulate_topology="no")
    one = shards.nodes[0]
    assert_probes_find_a_standalone_server(one)
    client = Client(one)
    for word in ("INFO", "SLOTS", "SHARDS", "NODES", "MYID"):
        assert client(f"CLUSTER {word}") == NO_CLUSTER
    assert client("MULTI", "CLUSTER SLOTS", "EXEC") == f"+OK|+QUEUED|*1 {NO_CLUSTER}"
    assert NO_CLUSTER[1:] in client("""EVAL "return redis.call('cluster', 'slots')" 0""")
    assert client("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").startswith("-ERR unknown command 'SENTINEL'")
    first, second = shards.key_in(0), shards.key_in(1)
    assert client("SELECT 1", f"MSET {first} a {second} b", f"MGET {first} {second}") == "+OK|+OK|*2 $1 a $1 b"
    assert trefoil("cluster", "members", "-p", one.port).returncode == 0


def test_the_sentinel_port_has_the_client_and_acl_commands(node):
    port = free_port()
    one = node(sentinel_port=port, emulate_topology="no")
    assert [go_master(port, library) for library in GO_LIBRARIES] == [one.port] * 2
    assert stack_exchange_modes(port, STACK_EXCHANGE[0]) == ["sentinel", "sentinel"]
    accepted = (
        "CLIENT TRACKING ON OPTIN,CLIENT CACHING YES,CLIENT GETREDIR,CLIENT TRACKINGINFO,CLIENT TRACKING OFF,"
        "CLIENT GETNAME,CLIENT HELP,CLIENT ID,CLIENT INFO,CLIENT KILL ID 9999,CLIENT LIST,CLIENT NO-EVICT ON,"
        "CLIENT PAUSE 0,CLIENT UNPAUSE,CLIENT REPLY ON,CLIENT SETNAME a,CLIENT UNBLOCK 9999,"
        "ACL CAT,ACL SETUSER ann on +ping,ACL GETUSER ann,ACL DRYRUN ann ping,ACL DELUSER ann,ACL GENPASS,"
        "ACL HELP,ACL LIST,ACL LOG,ACL USERS,ACL WHOAMI"
    )
    with RawConnection(port) as connection:
        assert "role" not in ask_lines(connection, "HELLO 3")[0]
        assert [line for line in accepted.split(",") if ask_lines(connection, line)[0].startswith("-")] == []
        assert ask_lines(connection, "CLIENT NO-TOUCH ON")[0].startswith("-ERR unknown command")
        assert ask_lines(connection, "CLIENT TRACKING ON BCAST") == ["+OK\r\n"]
        # A client of the data port shows when the invalidation is due.
        witness = Client(one)
        witness("HELLO 3", "CLIENT TRACKING ON BCAST")
        one.ask("SET", "key", "value")
        assert b"invalidate" in witness.reply()
        assert ask_lines(connection, "PING") == ["+PONG\r\n"]


@pytest.mark.parametrize("shards", [1, 2])
def test_glide_writes_through_every_load_balanced_node(sharded, shards):
    glide = tools.native_client("glide_sync")
    group = sharded(shards, 2)
    follower = group.follower(0)
    with pytest.raises(glide.GlideError, match="No primary node found"), glide_client(follower):
        pass
    for one in group.nodes:
        one.ask("CONFIG", "SET", "load-balanced", "yes")
    listener = Client(follower)
    listener("SUBSCRIBE news")
    for at, one in enumerate(group.nodes):
        with glide_client(one) as client:
            until(lambda: client.pubsub_numsub(["news"]) == {b"news": 1}, "one subscriber")
            assert client.mset({"a": str(at), "b": str(at)}) == "OK"
            assert client.mget(["a", "b"]) == [str(at).encode()] * 2
        info = one.info("default")
        assert (info["role"], info["connected_slaves"], info["redis_mode"]) == ("master", 0, "standalone")
        assert "master_host" not in info and info["cluster_enabled"] == 0
        assert one.ask("ROLE")[::2] == [b"master", []]
        assert "mode $10 standalone $4 role $6 master" in Client(one)("HELLO 2")
        assert_probes_find_a_standalone_server(one)
    assert follower.info()["trefoil_role"] == "follower"
    assert Client(follower, "CLIENT SETINFO LIB-NAME trefoil")("ROLE").startswith("*5 $5 slave")
    assert trefoil("status", "-p", follower.port).stdout.count("follower") >= shards


def test_a_node_that_refuses_writes_cannot_be_load_balanced(node, tmp_path):
    client = Client(node(load_balanced="yes"))
    assert "needs `follower-writes forward`" in client("CONFIG SET follower-writes readonly")
    assert client("CONFIG SET follower-writes readonly load-balanced no") == "+OK"
    assert "needs `follower-writes forward`" in client("CONFIG SET load-balanced yes")
    for name, value, error in (("follower-writes", "moved", "needs"), ("member-kind", "witness", "a witness")):
        words = command_line(free_port(), tmp_path / "refused", {"load-balanced": "yes", name: value})
        ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
        assert ran.returncode != 0 and error in ran.stderr and "load-balanced" in ran.stderr
