"""A consumer waits through an outage, and is disconnected if its command is in doubt. It never gets an error."""

import contextlib

import pytest
from clusters import caught_up, node, until
from deployments import call, deploy, send
from harness.clusters.home_rules import regions
from harness.clusters.leaderless import primary_of
from harness.clusters.proxies import Proxy, addresses
from harness.clusters.sharded import start_sharded
from raw_resp import Closed, RawConnection

pytestmark = pytest.mark.trefoil
__all__ = ["node"]

NIL = b"*-1\r\n"
OUTAGE = (b"-MASTERDOWN", b"-NOQUORUM")
# A command that blocks on the key `@`, and a write that ends its wait.
WAITS = [
    ("BLPOP @ 0", "RPUSH @ job"),
    ("BRPOP @:urgent @ 600", "RPUSH @ job"),
    ("BLMOVE @ @:taken LEFT LEFT 0", "RPUSH @ job"),
    ("BLMPOP 600 1 @ LEFT", "RPUSH @ job"),
    ("BZPOPMIN @ 0", "ZADD @ 1 job"),
    ("BZMPOP 0 1 @ MAX", "ZADD @ 1 job"),
    ("XREAD BLOCK 600000 STREAMS @ 0", "XADD @ * job 1"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS @ >", "XADD @ * job 1"),
]


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


def connect(stack, server):
    return stack.enter_context(RawConnection(server.port))


def start_proxy(stack, world, **options):
    (world.folder / "proxy").mkdir()
    proxy = Proxy(world.folder / "proxy", {"threads": 1, "cluster": addresses([world.origin]), **options})
    stack.callback(proxy.kill)
    return proxy


def blocked(server):
    return server.info("clients")["blocked_clients"]


def create_groups(server, names):
    for name in names:
        until(lambda name=name: server.ask("XGROUP", "CREATE", f"{name}:{len(WAITS) - 1}", "g", "$", "MKSTREAM"))


def block_all(stack, server, name):
    """Sends each command of WAITS on a connection of its own."""
    consumers = [(f"{name}:{at}", connect(stack, server), *lines) for at, lines in enumerate(WAITS)]
    for key, connection, wait, _ in consumers:
        send(connection, wait.replace("@", key))
    return consumers


def serve_all(server, consumers):
    for key, connection, wait, write in consumers:
        server.ask(*write.replace("@", key).split())
        assert b"job" in connection.reply(), (key, wait)


def await_marks(stack, server):
    """Lasts as long as a primary may take to report that its blocked pops are idle."""
    assert call(connect(stack, server), "BLPOP nothing 1.2") == NIL


def await_refusal(stack, server):
    """Waits until a connection that is no consumer gets the error of an outage."""
    until(lambda: call(connect(stack, server), "SET plain 1").startswith(OUTAGE), "a refusal")


@pytest.mark.parametrize("mode", ["follower", "region-follower"])
def test_consumers_outlast_the_outage_of_a_leader(tmp_path, stack, mode):
    world = stack.enter_context(deploy(mode, tmp_path, leader_wait=300))
    # With `acks async`, another region could have a pop that this one has lost.
    world.origin.alter(acks="semi-sync:1")
    lost = world.nodes[:2] if mode == "follower" else [world.origin]
    entries = {"node": world.entry, "proxy": start_proxy(stack, world, leader_wait=300)}
    if mode == "follower":
        entries["replica"] = world.add(join=f"127.0.0.1:{world.origin.peer_port}", member_kind="read-replica")
        caught_up(world.origin, entries["replica"])
    create_groups(world.origin, [f"{when}-{name}" for when in ("before", "during") for name in entries])
    consumers = [it for name, server in entries.items() for it in block_all(stack, server, f"before-{name}")]
    until(lambda: blocked(world.origin) == len(consumers), "blocked consumers")

    for server in lost:
        server.kill()
    pollers = [connect(stack, server) for server in entries.values()]
    for (name, server), poller in zip(entries.items(), pollers, strict=True):
        consumers += block_all(stack, server, f"during-{name}")
        await_refusal(stack, server)
        assert [call(poller, "BRPOP polled 0.1") for _ in range(2)] == [NIL, NIL]
        # No node can say what `$` means now, so waiting could skip entries.
        assert call(poller, "XREAD BLOCK 0 STREAMS polled $").startswith(b"-UNBLOCKED")
        send(poller, "MULTI", f"INCR beats-{name}", "EXEC")
        await_refusal(stack, server)

    for server in lost:
        server.start()
    for poller in pollers:
        assert [poller.reply() for _ in range(3)] == [b"+OK\r\n", b"+QUEUED\r\n", b"*1\r\n:1\r\n"]
    until(lambda: world.entry.ask("SET", "plain", 2), "a leader")
    serve_all(world.entry, consumers)


@pytest.mark.parametrize("lost", ["leader", "followers"])
def test_a_linearizable_pop_outlasts_its_timeout_and_gets_its_true_reply(tmp_path, stack, lost):
    """Nil would say that the queue is empty, and a closed connection that the pop may have run."""
    world = stack.enter_context(deploy("follower", tmp_path, leader_wait=300))
    entry, *others = world.nodes[::-1] if lost == "leader" else world.nodes
    world.origin.ask("RPUSH", "full", "job", "job")
    caught_up(*world.nodes)
    replies = {
        "BLPOP full 0.01": b"*2\r\n$4\r\nfull\r\n$3\r\njob\r\n",
        "BLMOVE full taken LEFT LEFT 0.01": b"$3\r\njob\r\n",
        "BLPOP empty 0.01": NIL,
        "XREAD BLOCK 10 STREAMS empty 0": NIL,
    }
    consumers = {line: connect(stack, entry) for line in replies}
    for server in others:
        server.kill()
    until(lambda: call(connect(stack, entry), "SET plain 1").startswith((*OUTAGE, b"-NOREPLICAS")), "a refusal")
    for line, consumer in consumers.items():
        assert call(consumer, "CONSISTENCY LINEARIZABLE") == b"+OK\r\n"
        send(consumer, line)
    # This pop's timeout ends after theirs.
    assert call(connect(stack, entry), "BLPOP full 0.5") == NIL

    for server in others:
        server.start()
    assert {line: consumer.reply() for line, consumer in consumers.items()} == replies
    assert entry.info("stats")["outage_disconnections"] == 0


def test_consumers_outlast_the_outage_of_another_shard_and_a_slot_move(node, stack):
    group = start_sharded(node, 2, 1, shard_routing="forward", leader_wait=300)
    entry, lost = group.leader(0), group.leader(1)
    tag = "{" + group.key_in(1) + "}"
    create_groups(entry, [tag])
    consumers = block_all(stack, entry, tag)
    until(lambda: blocked(lost) == len(consumers), "blocked consumers")
    lost.kill()
    until(lambda: call(connect(stack, entry), f"SET {tag} 1").startswith(OUTAGE), "a refusal")
    assert call(connect(stack, entry), f"BRPOP {tag}:polled 0.1") == NIL
    lost.start()
    until(lambda: blocked(lost) == len(consumers), "blocked consumers")
    until(lambda: group.ask("CLUSTER", "REMOVE-SHARD", 1))
    until(lambda: group.shard_of(tag) == 0, "a slot move")
    serve_all(entry, consumers)


@pytest.mark.parametrize("fault", ["kill", "freeze"])
def test_idle_consumers_outlast_a_leaderless_primary(tmp_path, stack, fault):
    world = stack.enter_context(deploy("leaderless", tmp_path))
    proxy = start_proxy(stack, world)
    until(lambda: world.origin.ask("SETNX", "elect", 1))
    primary = primary_of(world.nodes)
    entry, other = (server for server in world.nodes if server is not primary)
    create_groups(entry, ["node", "proxy"])
    consumers = block_all(stack, entry, "node") + block_all(stack, proxy, "proxy")
    until(lambda: blocked(primary) >= len(consumers) - 2, "blocked consumers")
    await_marks(stack, entry)

    getattr(primary, fault)()
    serve_all(other, consumers)
    assert entry.info("stats")["pops_resumed"] == len(WAITS) - 1


def test_a_pop_that_could_take_another_element_than_on_its_lost_primary_is_closed(tmp_path, stack):
    world = stack.enter_context(deploy("leaderless", tmp_path))
    until(lambda: world.origin.ask("SETNX", "elect", 1))
    primary = primary_of(world.nodes)
    entry, other = (server for server in world.nodes if server is not primary)
    other.ask("RPUSH", "taken", "old", "older")
    in_doubt, mover = connect(stack, entry), connect(stack, entry)
    send(in_doubt, "BLPOP urgent normal 0")
    send(mover, "BLMOVE one taken LEFT LEFT 0")
    until(lambda: blocked(primary) == 2, "blocked consumers")
    await_marks(stack, entry)

    primary.freeze()
    # The pops can reach the next primary only after these writes.
    with entry.frozen():
        producer = connect(stack, other)
        send(producer, "CONSISTENCY R 1 W 1", "RPUSH normal a", "RPUSH urgent b", "RPUSH one job")
        assert [producer.reply() for _ in range(4)] == [b"+OK\r\n"] + [b":1\r\n"] * 3
    assert b"job" in mover.reply()
    with pytest.raises(Closed):
        in_doubt.reply()
    assert other.ask("EXISTS", "urgent", "normal") == 2


def test_consumers_outlast_the_loss_of_a_quorum(tmp_path, stack):
    world = stack.enter_context(deploy("leaderless", tmp_path, ack_timeout=500))
    until(lambda: world.origin.ask("SETNX", "elect", 1))
    entry = primary_of(world.nodes)
    create_groups(entry, ["before", "during"])
    consumers = block_all(stack, entry, "before")
    until(lambda: blocked(entry) == len(consumers), "blocked consumers")

    lost = [server for server in world.nodes if server is not entry]
    for server in lost:
        server.kill()
    await_refusal(stack, entry)
    consumers += block_all(stack, entry, "during")
    assert call(connect(stack, entry), "BRPOP polled 0.1") == NIL
    lost[0].start()
    until(lambda: entry.ask("SET", "plain", 2), "a quorum")
    serve_all(entry, consumers)


@pytest.fixture(scope="module")
def stranded(tmp_path_factory):
    """A leaderless node without a quorum."""
    with deploy("leaderless", tmp_path_factory.mktemp("stranded")) as world:
        for server in world.nodes[:2]:
            server.kill()
        with contextlib.ExitStack() as stack:
            await_refusal(stack, world.entry)
        yield world.entry


@pytest.mark.parametrize(
    ("setting", "line", "waits"),
    [("auto", "SET k v", False), ("auto", "BLPOP q 0", True), ("no", "SET k v", True), ("yes", "BLPOP q 0", False)],
)
def test_outage_errors_decides_who_waits(stranded, setting, line, waits):
    stranded.ask("CONFIG", "SET", "outage-errors", setting)
    try:
        with RawConnection(stranded.port) as client:
            send(client, line)
            if waits:
                until(lambda: blocked(stranded) == 1, "a waiting command")
            else:
                assert client.reply().startswith(b"-NOQUORUM")
        until(lambda: blocked(stranded) == 0, "the end of an abandoned command")
    finally:
        stranded.ask("CONFIG", "SET", "outage-errors", "auto")


@pytest.mark.parametrize(("reason", "reply"), [("TIMEOUT", NIL), ("ERROR", b"-UNBLOCKED")])
def test_client_unblock_ends_the_wait_for_an_outage(stranded, reason, reply):
    with RawConnection(stranded.port) as client:
        client_id = int(call(client, "CLIENT ID")[1:])
        send(client, "BLPOP q 0", "PING")
        until(lambda: stranded.ask("CLIENT", "UNBLOCK", client_id, reason), "a waiting command")
        assert client.reply().startswith(reply) and client.reply() == b"+PONG\r\n"


@pytest.mark.parametrize("place", ["primary", "other"])
def test_a_consumer_whose_write_is_in_doubt_is_closed_after_its_earlier_replies(tmp_path, stack, place):
    world = stack.enter_context(deploy("leaderless", tmp_path, ack_timeout=500, forward_timeout=500))
    until(lambda: world.origin.ask("SETNX", "elect", 1))
    primary = primary_of(world.nodes)
    other, third = (server for server in world.nodes if server is not primary)
    entry = primary if place == "primary" else other
    consumer, plain = connect(stack, entry), connect(stack, entry)
    assert call(consumer, "BLPOP q 0.01") == NIL
    for connection in (consumer, plain):
        assert call(connection, "CONSISTENCY W ALL" if place == "other" else "CONSISTENCY R 1 W 3") == b"+OK\r\n"
        assert call(connection, "SETNX elect 2") == b":0\r\n"

    with (third if place == "primary" else primary).frozen():
        send(consumer, "PING", "SETNX a 1", "SETNX b 1")
        send(plain, "PING", "SETNX c 1")
        assert (plain.reply(), plain.reply()[:8]) == (b"+PONG\r\n", b"-UNKNOWN")
        assert consumer.reply() == b"+PONG\r\n"
        with pytest.raises(Closed):
            consumer.reply()
    assert entry.info("stats")["outage_disconnections"] == 1
    assert entry.says("instead of replying with an error")


def test_a_celery_worker_that_reconnects_during_an_outage_waits(node, stack):
    with regions(node.new_folder(), 1, 1, leader_wait=100) as (_, ((home,), (other,))):
        until(lambda: other.ask("HOME", "DEFAULT", "n0") and other.ask("INCR", "ready"))
        worker, plain = connect(stack, other), connect(stack, other)
        home.kill()
        until(lambda: call(plain, "SET lock 1 NX").startswith(b"-MASTERDOWN"), "the outage")
        send(worker, "SET {jobs}unacked_mutex token NX PX 300000")
        assert call(plain, "SET lock 1 NX").startswith(b"-MASTERDOWN")
        home.start()
        assert worker.reply() == b"+OK\r\n"


def test_the_connections_of_a_celery_worker_fail_together(tmp_path, stack):
    world = stack.enter_context(deploy("leaderless", tmp_path, ack_timeout=500))
    control, other, acks = (connect(stack, world.entry) for _ in range(3))
    call(control, "PSUBSCRIBE /0.celery.pidbox")
    call(other, "PSUBSCRIBE news.*")
    assert call(acks, "CONSISTENCY R 1 W 3") == b"+OK\r\n"
    with world.origin.frozen():
        send(acks, "MULTI", "ZADD {jobs}unacked_index 1 tag", "EXEC")
        assert [acks.reply(), acks.reply()] == [b"+OK\r\n", b"+QUEUED\r\n"]
        for connection in (acks, control):
            with pytest.raises(Closed):
                connection.reply()
    assert b"pong" in call(other, "PING")


def test_a_consumer_gets_the_errors_that_are_no_outage(node, stack, tmp_path):
    (tmp_path / "users").write_text("user default on nopass ~* &* +@all\nuser local on >word ~* +@all\n")
    options = {"peer_secret": "the secret of this test cluster", "leader_wait": 300}
    leader = node(**options)
    follower = node(join=f"127.0.0.1:{leader.peer_port}", aclfile=tmp_path / "users", **options)
    caught_up(leader, follower)
    consumer = connect(stack, follower)
    assert call(consumer, "BLPOP q 0.01") == NIL
    for error in (b"TRYAGAIN no free slot", b"UNKNOWN order shipped in part", b"LOADING this new model"):
        script = [b"EVAL", b"return redis.error_reply(ARGV[1])", b"0", error]
        assert consumer.ask([script])[0].startswith(b"-" + error)
    assert call(consumer, "AUTH local word") == b"+OK\r\n"
    assert b"the client's user" in call(consumer, "BLPOP q 0")


def test_a_pop_that_is_sent_again_gets_the_rest_of_its_timeout(tmp_path, stack):
    world = stack.enter_context(deploy("follower", tmp_path, leader_wait=60_000))
    consumer, monitor = connect(stack, world.entry), connect(stack, world.nodes[1])
    send(consumer, "BLPOP q 600")
    until(lambda: blocked(world.origin), "a blocked consumer")
    await_marks(stack, world.entry)
    assert call(monitor, "MONITOR") == b"+OK\r\n"
    world.origin.ask("FAILOVER", "TO", "127.0.0.1", world.nodes[1].port)
    line = until(lambda: (it := monitor.reply()) and b'"BLPOP"' in it and it, "the repeated pop")
    assert 0 < float(line.split(b'"')[-2]) < 599
