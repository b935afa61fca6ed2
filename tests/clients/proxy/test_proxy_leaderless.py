"""`trefoil proxy` in front of leaderless clusters."""

import concurrent.futures
import contextlib

import pytest
import redis
from clusters import (
    node,  # noqa: F401
    until,
)
from conftest import free_port
from deployments import http_get, wait_ready
from harness.clients.messages import next_message
from harness.clients.raw_client import Client
from harness.clusters.founding import wait_linked
from harness.clusters.leaderless import start_members
from harness.clusters.live_members import Fleet, settle, trefoil
from harness.clusters.proxies import (
    addresses,
    proxy,  # noqa: F401
    refusal,
)
from harness.clusters.topologies import deployed

pytestmark = pytest.mark.trefoil

KEYS = [f"key:{at}" for at in range(40)]


@pytest.fixture(params=[("leaderless", False), ("partitioned", True)], ids=["full-live", "partitioned-static"])
def members(request, tmp_path):
    with deployed(tmp_path, *request.param) as nodes:
        yield nodes


@pytest.fixture
def fleet(node):
    running = Fleet(node.new_folder())
    yield running
    for one in running.nodes:
        one.kill()


def chosen(front, nodes):
    """The node that gets the proxy's commands."""
    address = front.info("proxy")["proxy_leader"]
    return next((one for one in nodes if one.options["peer"] == address), None)


def await_links(front, count):
    def links():
        return [value["state"] for name, value in front.info("proxy").items() if name.startswith("proxy_link")]

    until(lambda: links() == ["up"] * count, "a link to each member")


def check_commands(front, other):
    client, values = front.plain(protocol=3), {key.encode(): key.encode() for key in KEYS}
    assert client.flushall() and client.mset(values) and client.mget(KEYS) == list(values)
    assert set(client.scan_iter(count=10)) == set(client.keys()) == set(values) and client.dbsize() == len(KEYS)
    count = client.register_script("return redis.call('INCR', KEYS[1])")
    for key in ("a", "b", "c", "d"):
        with client.pipeline() as pipe:
            pipe.watch(key)
            assert other.ask("SET", key, 1)
            pipe.multi()
            with pytest.raises(redis.WatchError):
                pipe.incr(key).execute()
            pipe.watch(key)
            pipe.multi()
            assert pipe.incr(key).get(key).execute() == [2, b"2"]
        assert count([key]) == 3
        assert Client(front, "SELECT 2")(f"INCR {key}", f"GETDEL {key}", f"INCR {key}") == ":1|$1 1|:1"
    assert client.function_stats()[b"running_script"] is None


def check_one_winner(front, other):
    clients = [front.plain(), front.plain(), other.one()]
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        for key in KEYS[:10]:
            assert sum(pool.map(lambda client, key=key: client.setnx(f"lock:{key}", 1), clients)) == 1
        popped = pool.submit(clients[0].blpop, "jobs")
        until(lambda: front.info("clients")["blocked_clients"], "a blocked client")
        other.ask("RPUSH", "jobs", "job")
        assert popped.result() == (b"jobs", b"job")


def check_sessions(front, other):
    client = Client(front, "CONSISTENCY R 1 W 1", "SET weak 1", "CONSISTENCY ALL", "SET strong 1")
    assert "there are 3 replicas" in client("CONSISTENCY R 4")
    assert "needs a leader" in client("CONSISTENCY LINEARIZABLE")
    assert other.ask("SESSION", "RESUME", client("SESSION TOKEN").split()[1]) == b"OK"
    token = other.ask("SESSION", "TOKEN").decode()
    assert client(f"SESSION RESUME {token}", "GET strong") == "+OK|$1 1"
    assert client("SESSION RESUME nonsense", "GET strong") == "-ERR invalid session token|$1 1"

    assert client("ACL SETUSER app on >pw ~app:* +@all") == "+OK"
    app = Client(front, "AUTH app pw")
    assert [app(f"SET app:{key} v NX") for key in KEYS[:8]] == ["+OK"] * 8 and app("GET weak").startswith("-NOPERM")
    other.ask("ACL", "DELUSER", "app")
    assert app.socket.recv(1) == b""


def check_tracking(front, other):
    client = Client(front)
    client("HELLO 3", "CLIENT TRACKING ON")

    def is_invalidated_by_name(key):
        """The start of a feed invalidates all keys, so the first attempts may see only that."""
        seen = client(f"GET {key}")
        while seen.startswith(">"):
            seen = client.reply().decode()
        other.ask("APPEND", key, "x")
        return client.reply().endswith(b"\r\n%s\r\n" % key.encode())

    for key in KEYS[:8]:
        until(lambda key=key: is_invalidated_by_name(key), "an invalidation")


def check_messages(subscriber, publishers):
    """A repeated message would arrive in the place of a later one."""
    for text in (b"first", b"second"):
        for one in publishers:
            one.ask("PUBLISH", "news", text + b"%d" % one.port)
            assert next_message(subscriber) == ("message", b"news", text + b"%d" % one.port)


def test_an_application_sees_one_server(members, proxy):
    front = proxy(members[:1])
    await_links(front, len(members))
    other = next(one for one in members if one is not chosen(front, members))
    for check in (check_commands, check_one_winner, check_sessions, check_tracking):
        check(front, other)

    second, subscriber, on_node = proxy(members), front.plain().pubsub(), other.one().pubsub()
    for one in (subscriber, on_node):
        one.subscribe("news")
        assert next_message(one)[0] == "subscribe"
    check_messages(subscriber, [front, second, *members])
    assert [next_message(on_node)[2] for _ in range(2 * len(members) + 4)].count(b"first%d" % front.port) == 1
    assert [one.ask("PUBSUB", "NUMSUB", "news")[1] for one in (front, second, *members)] == [2] * (2 + len(members))
    assert "does not work in a leaderless cluster" in refusal(cluster=addresses(members), read_from="replica")


def test_connections_outlive_a_node_that_dies_or_hangs(members, proxy):
    front = proxy(members[:1], http=f"127.0.0.1:{free_port()}", forward_timeout=120_000)
    await_links(front, len(members))
    client, subscriber = Client(front, "SET k v"), front.plain().pubsub()
    subscriber.subscribe("news")
    next_message(subscriber)

    def check_service(gone):
        until(lambda: chosen(front, members) is not gone, "another node")
        # The others' links to the node, and the primaries of its shards, take a moment too.
        until(lambda: all(client(f"GETSET {key} v")[0] == "$" for key in KEYS), "all shards")
        check_messages(subscriber, [front, *(one for one in members if one is not gone)])
        until(lambda: chosen(front, members).ask("PUBSUB", "NUMSUB", "news")[1] == 1, "a counted subscriber")
        wait_ready(front)

    victim, watcher = chosen(front, members), Client(front, "WATCH k", "MULTI")
    consumer = Client(front)
    consumer.socket.sendall(b"BLPOP jobs 0\r\n")
    until(lambda: sum(one.info("clients")["total_blocking_keys"] for one in members), "a blocked client")
    # This reply follows the primary's idle mark for the blocked pop.
    assert client("LPOP jobs") == "$-1"
    victim.kill()
    check_service(victim)
    assert client("RPUSH jobs job") == ":1" and consumer.reply().endswith(b"\r\njob\r\n")
    assert watcher("SET k stale", "EXEC") == "+QUEUED|*-1"
    assert f'trefoil_proxy_link_up{{address="{victim.options["peer"]}"}} 0' in http_get(front, "/metrics")[1]
    victim.restart()
    wait_linked(members)
    await_links(front, len(members))

    # Both streams are open, so the commands reach the node's socket.
    reader = Client(front, "SET k v")
    assert client("SET n 0") == "+OK"
    victim = chosen(front, members)
    with victim.frozen():
        reader.socket.sendall(b"GET k\r\n")
        reply = client("INCR n")
        assert reply.startswith("-UNKNOWN") or reply == ":1"
        assert reader.reply() == b"$1\r\nv\r\n"
        check_service(victim)
    wait_linked(members)
    assert client("GET n") in ("$1 0", "$1 1")


def test_it_prefers_its_zone_and_follows_the_member_table(fleet, proxy):
    first, *_ = nodes = fleet.bootstrap(["east/a", "east/b", "east/c"], mode="leaderless", n="all")
    front = proxy([first], zone="west")
    client = Client(front, "SET k v")
    near = fleet.start(first, mode="leaderless", region="d", zone="west")
    settle([*nodes, near])
    until(lambda: chosen(front, [near]), "the node in the proxy's zone")
    assert client("GET k") == "$1 v"

    with concurrent.futures.ThreadPoolExecutor() as pool:
        removal = pool.submit(trefoil, "cluster", "drain", "west/d", "--remove", "--port", first.port)
        number = 0
        while not removal.done():
            number += 1
            assert client("INCR n") == f":{number}"
        removal.result()
    await_links(front, 3)
    assert chosen(front, nodes) and client("GET k") == "$1 v"


def test_it_leaves_a_node_without_a_quorum(fleet, proxy):
    with contextlib.ExitStack() as stack:
        nodes, links = start_members(fleet, stack, 3, r="quorum", w="quorum")
        front = proxy(nodes, http=f"127.0.0.1:{free_port()}")
        client = Client(front, "SET k v")
        for link in links.values():
            link.sever()
        until(lambda: "the proxy cannot reach a node that is ready" in http_get(front)[1], "an unready proxy")
        assert client("SET k w").startswith("-NOQUORUM")
        assert Client(front, "CONSISTENCY R 1 W 1", "SET weak 1")("GET weak") == "$1 1"
        alone = until(lambda: chosen(front, nodes), "a node at its own address")
        for pair, link in links.items():
            if nodes.index(alone) not in pair:
                link.mend()
        until(lambda: client("GET k") == "$1 v", "a node with a quorum")
        wait_ready(front)


def test_an_idle_pop_outlives_a_node_that_only_relays_it(fleet, proxy):
    nodes = fleet.bootstrap(["a/n0", "b/n1", "c/n2"], mode="leaderless", n="all")
    until(lambda: Client(nodes[0])("LPOP jobs") == "$-1", "a primary")
    primary, *relays = sorted(nodes, key=lambda one: -one.info().get("primary_shards", 0))
    for relay, has_died in zip(relays, (False, True), strict=True):
        front = proxy(nodes, zone=relay.options["region"][0])
        until(lambda front=front, relay=relay: chosen(front, [relay]), "the relay")
        consumer, client = Client(front), Client(front)
        consumer.socket.sendall(b"BLPOP jobs 0\r\n")
        until(lambda: primary.info("clients")["total_blocking_keys"], "a blocked client")
        assert client("LPOP jobs") == "$-1"
        with contextlib.nullcontext(relay.kill()) if has_died else relay.frozen():
            until(lambda front=front: front.info("stats")["pops_resumed"], "a pop that was sent again")
            until(lambda: primary.info("commandstats").get("cmdstat_blpop"), "the end of the first attempt")
            assert primary.ask("RPUSH", "jobs", "job") == 1 and consumer.reply().endswith(b"\r\njob\r\n")
        assert primary.ask("CONFIG", "RESETSTAT")
        wait_linked([] if has_died else nodes)
