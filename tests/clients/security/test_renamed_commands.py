"""Traffic between nodes does not depend on `rename-command`, and is no way around a disabled command."""

import hashlib
import pathlib
from collections.abc import Callable, Iterator

import pytest
from clusters import Node, until
from conftest import free_port
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clients.raw_client import Client
from harness.clusters.peer_network import formed
from harness.clusters.sharded import start_sharded
from harness.clusters.status_api import get
from harness.clusters.topologies import flags_of

pytestmark = pytest.mark.trefoil

# The commands that nodes send for themselves. PING stays, because the harness needs it.
INTERNAL = ["select", "session", "consistency", "multi", "exec", "publish", "pubsub", "client", "replication"]
RELAYED = ["set", "mset", "mget", "scan", "dbsize", "eval", "evalsha", "script", "watch", "blpop", "hello"]
SWAP = "rename-command incr swap\nrename-command decr incr\nrename-command swap decr\n"


def renames(prefix: str, names: list[str]) -> str:
    return "".join(f"rename-command {name} {prefix}{name}\n" for name in names if prefix)


def disables(*names: str) -> str:
    return "".join(f'rename-command {name} ""\n' for name in names)


@pytest.fixture
def start(tmp_path: pathlib.Path) -> Iterator[Callable[..., Node]]:
    """Starts a node with a configuration file."""
    nodes = []

    def start_node(config: str = "", **options: object) -> Node:
        folder = tmp_path / f"node-{len(nodes)}"
        folder.mkdir()
        (folder / "renames.conf").write_text(config)
        nodes.append(Node(folder, {"include": folder / "renames.conf", **options}))
        return nodes[-1]

    yield start_node
    for node in nodes:
        node.kill()


def follow(start: Callable[..., Node], leader: Node, config: str = "", **options: object) -> Node:
    follower = start(config, replicaof=f"127.0.0.1 {leader.port}", **options)
    with Client(follower) as client:
        until(lambda: client("EXISTS nothing") == ":0", "a follower that serves", seconds=30)
    return follower


def test_a_follower_writes_to_the_selected_database(start):
    config = renames("my", ["select"])
    leader = start(config)
    with Client(follow(start, leader, config), "SET k zero", "myselect 1") as client, Client(leader) as direct:
        assert client("SET k one") == "+OK"
        assert direct("GET k", "myselect 1", "GET k") == "$4 zero|+OK|$3 one"


@pytest.mark.parametrize(("there", "here"), [("a", "a"), ("a", "b"), ("a", ""), ("", "b")])
def test_forwarding_works_whatever_each_node_calls_a_command(start, there, here):
    leader = start(renames(there, INTERNAL + RELAYED))
    http = free_port()
    follower = follow(start, leader, renames(here, INTERNAL + RELAYED), http=f"127.0.0.1:{http}")
    source = "return redis.call('append', KEYS[1], '!')"
    digest = hashlib.sha1(source.encode()).hexdigest()
    with Client(follower, f"{here}select 1") as client, Client(leader, f"{there}select 1") as direct:
        assert client(f"{here}set k v", f"{here}watch k", f"{here}multi", f"{here}set j w", f"{here}exec") == (
            "+OK|+OK|+OK|+QUEUED|*1 +OK"
        )
        assert client(f'{here}script load "{source}"', f"{here}evalsha {digest} 1 k") == f"$40 {digest}|:2"
        assert client(f"{here}hello 3").startswith("%")
        assert client(f"{here}client tracking on", f'{here}eval "return false" 0') == "+OK|_"
        assert client("RPUSH list x", f"{here}blpop list 0") == ":1|*2 $4 list $1 x"
        assert direct(f"{there}mget k j") == "*2 $2 v! $1 w"
        direct("SUBSCRIBE news")
        assert client(f"{here}pubsub channels") == "*1 $4 news"
        client(f"{here}publish news hello")
        assert direct.reply().endswith(b"hello\r\n")
    until(lambda: get(follower, "/readyz")[0] == 200, "a ready follower")


def test_swapped_names_do_not_run_the_wrong_command(start):
    leader = start(SWAP)
    with Client(follow(start, leader)) as plain, Client(follow(start, leader, SWAP)) as swapped:
        assert plain("INCR up") == swapped("DECR down") == ":1"


def test_a_command_keeps_its_meaning_when_it_is_sent_to_the_next_leader(start):
    config = SWAP + renames("my", ["select"])
    nodes = [start(config)]
    nodes += [start(config, join=f"127.0.0.1:{nodes[0].peer_port}") for _ in range(2)]
    leader = formed(nodes)
    follower = next(node for node in nodes if node is not leader)
    with Client(follower, "CONFIG SET leader-wait 60000 forward-timeout 60000", "myselect 1") as client:
        leader.freeze()
        # The leader accepts no stream, so the command is safe to repeat.
        assert client("DECR k") == ":1"


def test_a_disabled_command_is_not_available_through_another_node(start):
    leader = start(disables("select", "flushall", "session", "set"))
    follower = follow(start, leader, memcache=ANY_PORT)
    with Client(follower, "SELECT 1") as client, Client(leader) as direct:
        assert client("INCR k") == ":1"
        assert direct("EXISTS k") == ":0"
        assert client("FLUSHALL").startswith("-ERR unknown command")
        assert "-EXECABORT" in client("MULTI", "SELECT 0", "INCR k", "EXEC")
        assert "-ERR Unknown command" in client("EVAL \"return redis.call('flushall')\" 0")
        assert client("GET k") == "$1 1"
        for line in ("SELECT 1", "SESSION TOKEN", "FLUSHALL"):
            assert direct(line).startswith("-ERR unknown command"), line
    assert Text(port_of(follower))("set k 0 0 1|v").startswith("SERVER_ERROR ERR unknown command")


@pytest.mark.parametrize("name", ["multi", "exec"])
def test_a_transaction_that_the_leader_refuses_runs_no_command(start, name):
    leader = start(disables(name))
    with Client(follow(start, leader)) as client:
        assert client("MULTI", "INCR k", "EXEC").startswith("+OK|+QUEUED|-EXECABORT")
        assert client("INCR k") == ":1"


def test_no_command_runs_after_the_leader_has_refused_its_database(start):
    leader = start(databases=2)
    with Client(follow(start, leader), "SET k zero", "SELECT 5") as client:
        assert client("SET k five").startswith("-MASTERDOWN")
        assert client("SELECT 0", "GET k") == "+OK|$4 zero"


def test_a_follower_logs_in_with_a_renamed_auth(start):
    config = renames("my", ["auth", "replication"])
    leader = start(config, requirepass="secret")
    with Client(follow(start, leader, config, masterauth="secret")) as client:
        assert client("SET k v") == "+OK"


def test_the_memcached_gateway_does_not_use_the_clients_names(start):
    config = renames("my", ["auth", "quit", "del"]) + "rename-command incr del\n"
    client = Text(port_of(start(config, memcache=ANY_PORT, requirepass="secret")))
    assert client("set login 0 0 14|default secret|set k 0 0 1|5") == "STORED|STORED"
    assert client("delete k").startswith("SERVER_ERROR ERR unknown command")
    assert client("get k") == "VALUE k 0 1|5|END"
    with pytest.raises(ConnectionError):
        client("quit")


def assert_commands_span_nodes(client: Client, prefix: str) -> None:
    keys = [f"key{at}" for at in range(40)]
    until(lambda: client(f"{prefix}mset {' '.join(f'{key} v' for key in keys)}") == "+OK", "a split write", 30)
    assert client(f"{prefix}mget {' '.join(keys)}") == "*40" + " $1 v" * 40
    assert client(*(f"{prefix}set {key} w" for key in keys)) == "|".join(["+OK"] * 40)
    until(lambda: client(f"{prefix}dbsize") == ":40", "all keys")
    found, cursor = set(), None
    while cursor != "0":
        _, _, cursor, *rest = client(f"{prefix}scan {cursor or 0} COUNT 1000").split()
        found.update(word for word in rest if word.startswith("key"))
    assert found == set(keys)


def test_commands_span_shards_whose_nodes_use_other_names(start):
    prefixes = iter("ab")
    names = ["session", "set", "mset", "mget", "scan", "dbsize"]
    cluster = start_sharded(lambda **options: start(renames(next(prefixes), names), **options), 2, 1)
    with Client(cluster.nodes[0], "asession routing forward") as client:
        assert_commands_span_nodes(client, "a")


def test_commands_span_leaderless_nodes_that_use_other_names(start):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    names = ["select", "session", "consistency", "set", "mset", "mget", "scan", "dbsize"]
    nodes = [
        start(renames(prefix, names), peer=peers[at], n=2, **flags_of("leaderless", at, peers))
        for at, prefix in enumerate("abc")
    ]
    with Client(nodes[0], "aselect 1", "aconsistency r all") as client:
        assert_commands_span_nodes(client, "a")
        assert client("aselect 0", "adbsize") == "+OK|:0"
