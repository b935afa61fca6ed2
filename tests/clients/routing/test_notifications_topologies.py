"""A subscriber that sets itself up as on Redis gets each keyspace event once, with its true name, on any node."""

import collections
import concurrent.futures
import contextlib
import itertools
import re
import threading
import time

import pytest
import redis
from clusters import caught_up, fill, node, until  # noqa: F401
from deployments import deploy
from harness.clusters.founding import wait_linked
from harness.clusters.live_members import fleet, settle  # noqa: F401
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.regions import regions  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.features.change_feeds import Feed, await_feed
from harness.matrix.network import REPLICATION, Network, short_id
from harness.reference.valkey import valkey  # noqa: F401
from harness.workloads.notifying_commands import COMMANDS
from ports import free_port
from raw_resp import Closed, RawConnection

pytestmark = pytest.mark.trefoil

FLAGS = "notify-keyspace-events"
MORE_COMMANDS = """
XADD x 1-1 f v; XADD x MAXLEN 1 2-1 f v; XADD x 3-1 f v; XTRIM x MAXLEN 1; XDEL x 3-1; XSETID x 9-9
XGROUP CREATE x g 0 MKSTREAM; XGROUP CREATECONSUMER x g c; XADD x 1-1 f v; XREADGROUP GROUP g d STREAMS x >;
  XACK x g 1-1; XGROUP SETID x g 0; XGROUP DELCONSUMER x g c; XGROUP DESTROY x g
MULTI; SADD s a; DEL s; SADD s b; INCR n; SET k v; APPEND k w; HSET h f v; HDEL h f; EXEC
EVAL redis.call('INCR',KEYS[1])redis.call('RPUSH',KEYS[2],1,2)redis.call('RPOP',KEYS[2]) 2 n l
"""
# Valkey has no JSON. Each of these raises the event of its name.
JSON_COMMANDS = ["JSON.SET {json}j $ [1,true,[]]", "JSON.ARRAPPEND {json}j $ 2", "JSON.TOGGLE {json}j $[1]"]
JSON_COMMANDS += ["JSON.NUMINCRBY {json}j $[0] 1", "JSON.ARRPOP {json}j", "JSON.CLEAR {json}j", "JSON.DEL {json}j $"]
JSON_EVENTS = [(line.split()[0].lower(), "{json}j") for line in JSON_COMMANDS] + [("del", "{json}j")]
EXPIRING = [f"expiring{at}" for at in range(24)]


def words(line):
    return line.encode().split()


class Subscriber:
    """Collects the events on one address as (name, key)."""

    def __init__(self, port):
        self.port, self.events = port, []
        self.connect()

    def connect(self):
        self.connection = RawConnection(self.port)
        assert b"psubscribe" in self.connection.ask([words("PSUBSCRIBE __keyevent@*__:*")])[0]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.socket.close()

    def await_events(self, expected):
        missing = set(expected) - set(self.events)
        while missing:
            try:
                channel, key = self.connection.reply().decode().split("\r\n")[6::2]
            except TimeoutError:
                pytest.fail(f"{len(missing)} events are missing: {sorted(missing)[:10]}")
            self.events.append((channel.partition(":")[2], key))
            missing.discard(self.events[-1])

    def await_or_reconnect(self, expected):
        """Awaits events, unless the server closes the connection instead."""
        try:
            self.await_events(expected)
        except (Closed, ConnectionResetError):
            self.connection.socket.close()
            self.connect()

    def by_tag(self):
        """The events of each hash tag. Those of different tags have no common order."""
        found = collections.defaultdict(list)
        for name, key in self.events:
            if "}end" not in key:
                found[key[1:].partition("}")[0]].append((name, key))
        return dict(found)


def set_flags(port, flags):
    """Follows Spring Session, which reads the flags first."""
    with RawConnection(port) as client:
        assert client.ask([words(f"CONFIG GET {FLAGS}")])[0].startswith(b"*2\r\n")
        assert client.ask([[*words(f"CONFIG SET {FLAGS}"), flags.encode()]]) == [b"+OK\r\n"]
        # Valkey does not show `n` beside `A`.
        assert set(flags) - {"n"} <= set(client.ask([words(f"CONFIG GET {FLAGS}")])[0].split()[-1].decode())


def run(port, commands):
    with RawConnection(port) as client:
        replies = client.ask(commands)
    assert [pair for pair in zip(commands, replies, strict=True) if pair[1].startswith(b"-")] == []


def catch_up(subscribers, writers, tags):
    """Waits until the subscribers have all events that the writers' nodes have raised for these tags."""
    for port in writers:
        keys = [f"{{{tag}}}end{time.monotonic_ns()}" for tag in tags]
        run(port, [words(f"SET {key} 1") for key in keys])
        for subscriber in subscribers:
            subscriber.await_events(("set", key) for key in keys)


@pytest.fixture(scope="module")
def script(valkey):  # noqa: F811
    """The commands, in which the keys of each line have their own hash tag, and the events of each tag on Valkey."""
    # Only the keys of EXPIRING may expire, however slow the machine is.
    lines = re.sub(r" 100(00)?\b", " 10000000", COMMANDS + MORE_COMMANDS).replace("\n  ", "").split("\n")
    commands, tags = [], []
    with redis.Redis(port=valkey) as client:
        for tag, line in enumerate(line for line in lines if line and "gone" not in line):
            tags.append(str(tag))
            for command in map(words, line.split(";")):
                keys = client.command_getkeys(*command) if len(command) > 1 else []
                commands.append([b"{%d}%s" % (tag, word) if word.decode() in keys else word for word in command])
    for tag in EXPIRING:
        commands += [words(f"SET {{{tag}}}k v PX 1"), words(f"HSETEX {{{tag}-field}}h PX 200 FIELDS 1 f v")]
        tags += [tag, f"{tag}-field"]
    set_flags(valkey, "EAn")
    with Subscriber(valkey) as subscriber:
        play(commands, tags, [subscriber], [valkey])
    events = subscriber.by_tag() | {"json": [("new", "{json}j"), *JSON_EVENTS]}
    return commands + [words(line) for line in JSON_COMMANDS], [*tags, "json"], events


def play(commands, tags, subscribers, writers):
    run(writers[0], [words("FLUSHALL"), *commands])
    for subscriber in subscribers:
        subscriber.await_events(("expired", f"{{{tag}}}k") for tag in EXPIRING)
        subscriber.await_events(("del", f"{{{tag}-field}}h") for tag in EXPIRING)
    catch_up(subscribers, writers[:1], tags)
    # Each replica may have expired the keys by itself.
    catch_up(subscribers, writers[1:], [tag for tag in tags if tag.startswith("expiring")])


def single_leader(folder, stack, _):
    cluster = stack.enter_context(deploy("follower", folder, threads=2))
    leader, follower, _ = cluster.nodes
    read_replica = cluster.add(join=f"127.0.0.1:{leader.peer_port}", member_kind="read-replica")
    caught_up(leader, read_replica)
    return cluster.nodes, [leader], {"leader": leader, "follower": follower, "read replica": read_replica}


def forwarding_shards(_, __, start_shards):
    cluster = start_shards(2, 2, shard_routing="forward")
    return cluster.nodes, [cluster.leader(0)], {"leader": cluster.leader(1), "follower": cluster.follower(0)}


def two_regions(folder, stack, _):
    cluster = stack.enter_context(deploy("region-follower", folder, threads=2))
    leader, other, follower = cluster.nodes
    return [leader, follower], [other, leader], {"writer": other, "leader": leader, "follower": follower}


def full_copies(folder, stack, _):
    nodes = stack.enter_context(deploy("leaderless", folder, threads=1)).nodes
    return nodes, nodes, {"writer": nodes[0], "replica": nodes[1]}


def partial_copies(folder, stack, _):
    nodes = stack.enter_context(deploy("sharded", folder, threads=2)).nodes
    return nodes, nodes, {"writer": nodes[0], "other": nodes[3]}


@pytest.mark.parametrize("topology", [single_leader, forwarding_shards, two_regions, full_copies, partial_copies])
def test_every_address_gives_the_events_of_valkey(topology, script, tmp_path, sharded, proxy):  # noqa: F811
    commands, tags, expected = script
    (tmp_path / "cluster").mkdir()
    with contextlib.ExitStack() as stack:
        seeds, writers, entries = topology(tmp_path / "cluster", stack, sharded)
        nodes, front = {*seeds, *writers}, proxy(seeds)
        entries["proxy"] = front

        def check(flagged, listening):
            for one in flagged:
                set_flags(one.port, "EAn")
            with contextlib.ExitStack() as opened:
                subscribers = {name: opened.enter_context(Subscriber(entries[name].port)) for name in listening}
                play(commands, tags, subscribers.values(), [one.port for one in writers])
            for name, subscriber in subscribers.items():
                found = subscriber.by_tag()
                wrong = [(found.get(tag), expected.get(tag)) for tag in tags if found.get(tag) != expected.get(tag)]
                assert not wrong, f"on the {name}, with flags on {len(flagged)} nodes: {wrong}"
            for one in flagged:
                set_flags(one.port, "")

        for name, entry in entries.items():
            check([entry], [name])
        # The proxy has no flags of its own here, so those of the nodes apply.
        check(nodes, entries)

        for one in [*nodes, front]:
            set_flags(one.port, "EA")
        until(lambda: not any(one.info("stats")["keyspace_event_listeners"] for one in nodes), "idle streams")


def test_flags_apply_to_an_existing_subscriber_and_only_on_its_node(sharded, proxy):  # noqa: F811
    cluster = sharded(2, 1, shard_routing="forward")
    (first, second), front = cluster.nodes, proxy(cluster.nodes)
    keys = [cluster.key_in(shard) for shard in range(2)]
    with Subscriber(first.port) as strings, Subscriber(second.port) as generic, Subscriber(front.port) as lists:
        for one, flags in [(first, "E$"), (second, "Eg"), (front, "El")]:
            set_flags(one.port, flags)
        keys += [f"{{{key}}}last" for key in keys]
        run(front.port, [words(line % key) for key in keys for line in ("SET %s 1", "DEL %s", "RPUSH %s 1")])
        for subscriber, name in [(strings, "set"), (generic, "del"), (lists, "rpush")]:
            subscriber.await_events((name, key) for key in keys)
        assert {name for name, _ in strings.events} == {"set"}
        assert {name for name, _ in generic.events} == {"del"}
    with pytest.raises(redis.ResponseError, match="not available through a proxy"):
        front.ask("CONFIG", "SET", FLAGS, "EA", "timeout", 5)


def test_a_redirecting_node_reports_its_own_keys(sharded):  # noqa: F811
    cluster = sharded(2, 1, notify_keyspace_events="E$")
    own, foreign = (cluster.key_in(shard) for shard in range(2))
    with Subscriber(cluster.leader(0).port) as subscriber, cluster.client() as client:
        assert client.set(foreign, 1) and client.set(own, 1)
        subscriber.await_events([("set", own)])
        assert [one.info("stats")["keyspace_event_listeners"] for one in cluster.nodes] == [0, 0]
    assert subscriber.events == [("set", own)]


def write_key(one):
    key = f"key{time.monotonic_ns()}"
    one.ask("SET", key, 1)
    return key


def test_a_refused_stream_is_logged_with_its_remedy(node, tmp_path):  # noqa: F811
    users = tmp_path / "users.acl"
    users.write_text("user default on nopass ~* &__keyevent@*__:* +@all\n")
    leader = node(aclfile=users)
    follower = node(aclfile=users, replicaof=f"127.0.0.1 {leader.port}", notify_keyspace_events="EA")
    caught_up(leader, follower)
    with Subscriber(follower.port):
        until(lambda: leader.says("may not run PSUBSCRIBE *; set peer-secret"), "a warning")
    # The events that the leader's own flags select need no permission.
    set_flags(leader.port, "EA")
    with Subscriber(follower.port) as subscriber:
        until(lambda: subscriber.await_or_reconnect([("set", write_key(leader))]) or subscriber.events, "an event")


def test_a_follower_applies_named_remote_writes_without_stopping_its_workers(tmp_path):
    with deploy("region-follower", tmp_path, threads=2, latency_monitor_threshold=1) as cluster:
        _, other, follower = cluster.nodes
        run(other.port, [words("SET warm 1")])
        until(lambda: follower.local().get("warm"), "a follower that applies")
        follower.ask("LATENCY", "RESET")
        run(other.port, [words(f"RPUSH list{at} " + "element " * 2_000) for at in range(5)])
        until(lambda: follower.local().exists("list4"), "the last write")
        with follower.local() as client:
            assert b"exclusive" not in [row[0] for row in client.execute_command("LATENCY", "LATEST")]


@contextlib.contextmanager
def sessions(port, prefix):
    """Keeps writing keys that expire soon. Yields the list of the acknowledged ones."""
    written, stop = [], threading.Event()

    def write():
        with RawConnection(port) as client:
            for at in itertools.takewhile(lambda _: not stop.wait(0.005), itertools.count()):
                if client.ask([words(f"SET {prefix}{at} 1 PX 100")]) == [b"+OK\r\n"]:
                    written.append(f"{prefix}{at}")

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield written
            count = len(written)
            until(lambda: len(written) > count + 50 or writing.done(), "further writes")
        finally:
            stop.set()
        writing.result()


def assert_once(subscribers, keys, writers):
    """All events of `keys` arrive, and no event at all arrives twice or under another name."""
    for subscriber in subscribers:
        subscriber.await_events(itertools.product(["set", "expire", "expired"], keys))
    catch_up(subscribers, [one.port for one in writers], range(40))
    for subscriber in subscribers:
        assert [event for event, count in collections.Counter(subscriber.events).items() if count > 1] == []
        assert {name for name, key in subscriber.events} == {"set", "expire", "expired"}
        assert [key for _, key in subscriber.events if key.startswith("old")] == []


def assert_none_lost_silently(subscribers, keys, writer):
    """The events of `keys` arrive, or the subscriber is closed and gets all later ones on a new connection."""
    for subscriber in subscribers:
        subscriber.await_or_reconnect(("set", key) for key in keys)
    prefix = f"after{time.monotonic_ns()}-"
    with sessions(writer.port, prefix) as later:
        pass
    assert_once(subscribers, later, [writer])


def subscribe(stack, *nodes):
    for one in nodes:
        set_flags(one.port, "EA")
    return [stack.enter_context(Subscriber(one.port)) for one in nodes]


def test_a_leaderless_node_joins_and_another_fails(fleet, proxy):  # noqa: F811
    # The proxy takes a folder of the same name as the first node's.
    fleet.numbers = itertools.count(1)
    a, b, *_ = nodes = fleet.bootstrap("abcd", mode="leaderless")
    fill(a, 200, prefix="old")
    until(lambda: sum(one.info("keyspace")["db0"]["keys"] for one in nodes) == 600, "three copies")
    with contextlib.ExitStack() as stack:
        subscribers = subscribe(stack, a, b, proxy([a]))
        with sessions(a.port, "moving") as keys:
            nodes = settle([*nodes, fleet.start(via=a)])
        assert_once(subscribers, keys, nodes)
        with sessions(a.port, "failing") as keys:
            nodes.pop(2).kill()
        assert_none_lost_silently(subscribers, keys, a)


class Lagging(Network):
    """A partition holds only the links on which one node receives the writes of the others."""

    receiver = None

    def is_distant(self, link):
        return link.dialer == self.receiver and link.kind == REPLICATION


def test_no_event_is_lost_silently_when_a_lagging_source_is_replaced(fleet):  # noqa: F811
    def listeners(one):
        return one.info("stats")["keyspace_event_listeners"]

    with Lagging() as network, contextlib.ExitStack() as stack:
        ports = {name: free_port() for name in "abcd"}
        announced = {name: f"127.0.0.1:{network.relay(port, name)}" for name, port in ports.items()}
        shared = {"mode": "leaderless", "join": " ".join(announced.values())}
        each = [{"region": it, "peer": f"127.0.0.1:{ports[it]}", "peer_announce": announced[it]} for it in ports]
        a, *others = nodes = settle(fleet.start_together(*({**shared, **own} for own in each)))
        wait_linked(nodes)
        subscribers = subscribe(stack, a)
        writer, _, source = sorted(others, key=listeners)
        network.receiver, keys = short_id(source), [f"lagging{at}" for at in range(400)]
        with network.partitioned(), RawConnection(writer.port) as client:
            replies = client.ask([words(f"SET {key} 1") for key in keys])
            source.ask("REPLICATION", "DRAIN", "MAINTENANCE")
            until(lambda: not listeners(source), "the end of the overlap")
        source.ask("REPLICATION", "DRAIN", "CANCEL")
        written = [key for key, reply in zip(keys, replies, strict=True) if reply == b"+OK\r\n"]
        assert written
        wait_linked(nodes)
        assert_none_lost_silently(subscribers, written, writer)


def test_slots_move_and_a_leader_fails(sharded, proxy):  # noqa: F811
    cluster = sharded(1, 3, shard_routing="forward")
    leader, follower, front = cluster.leader(0), cluster.follower(0), proxy(cluster.nodes)
    fill(leader, 200, prefix="old")
    caught_up(leader, follower)
    with contextlib.ExitStack() as stack:
        subscribers = subscribe(stack, follower, front)
        with sessions(front.port, "moving") as keys:
            cluster.size = 2
            cluster.add_shard()
            cluster.rebalance()
        subscribers += subscribe(stack, cluster.leader(1))
        assert_once(subscribers[:2], keys, [front])
        leader = cluster.leader(0)
        survivors = [it for it, one in zip(subscribers, [follower, front, None], strict=True) if one is not leader]
        with sessions(front.port, "failing") as keys:
            leader.kill()
            cluster.leader(0)
        assert_none_lost_silently(survivors, keys, front)


def test_no_event_is_lost_silently_when_the_leader_changes(sharded, proxy):  # noqa: F811
    cluster = sharded(1, 3, notify_keyspace_events="EA")
    front = proxy(cluster.nodes)

    def hand_over(leader):
        leader.ask("FAILOVER", "NOW")

    def restart(leader):
        leader.kill()
        until(lambda: cluster.leader(0), "a new leader")
        leader.start()

    for at, event in enumerate([hand_over, restart]):
        leader = cluster.leader(0)
        caught_up(leader, *(one for one in cluster.nodes if one is not leader))
        entries = [one for one in [*cluster.nodes, front] if one is not leader or event is hand_over]
        with contextlib.ExitStack() as stack:
            subscribers = [stack.enter_context(Subscriber(one.port)) for one in entries]
            with sessions(front.port, f"during{at}-") as keys:
                event(leader)
            assert_none_lost_silently(subscribers, keys, front)


def test_another_regions_evictions_expiries_and_blocked_pops(regions):  # noqa: F811
    us, eu, _ = regions().nodes
    await_feed(eu)
    us.ask("CONFIG", "SET", "maxmemory-policy", "volatile-ttl")
    eu.ask("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    set_flags(eu.port, "EA")
    feed = Feed(eu)
    with Subscriber(eu.port) as subscriber, RawConnection(us.port) as blocked:
        blocked.socket.sendall(b"BZPOPMIN jobs 0\r\n")
        until(lambda: us.info("clients")["blocked_clients"] == 1, "a blocked client")
        run(us.port, [words("ZADD jobs 1 a 2 b"), words("SET short v PX 1")])
        subscriber.await_events([("expired", "short")])
        run(us.port, [words("SET large " + "x" * (1 << 20) + " EX 1000")])
        us.ask("CONFIG", "SET", "maxmemory", 1)
        subscriber.await_events([("evicted", "large")])
        us.ask("CONFIG", "SET", "maxmemory", 0)
        until(lambda: us.ask("SET", "end", 1), "a region that accepts writes")
        subscriber.await_events([("set", "end")])
    names = " ".join(name for name, _ in subscriber.events)
    assert names == "zadd zpopmin set expire expired set expire evicted set"
    causes = {event["key"]: event["cause"] for event in feed.through(b"end") if event["op"] == b"del"}
    assert causes == {b"short": b"expiry", b"large": b"eviction"}


def test_restores_and_concurrent_expiries_add_no_event(regions):  # noqa: F811
    world = regions(local=True)
    us, eu, ap = world.nodes
    for one in world.nodes:
        one.ask("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    with contextlib.ExitStack() as stack:
        renewing, expiring = subscribe(stack, us, ap)
        run(us.port, [words("SADD renewed a"), words("SET both 1 PX 1")])
        catch_up([expiring], [us.port], [0])
        world.sever(2)
        run(ap.port, [words("PEXPIRE renewed 1")])
        time.sleep(0.01)
        # A write deletes an expired key without waiting for the other regions.
        assert [ap.ask("SREM", "renewed", "a"), ap.ask("INCR", "both"), us.ask("INCR", "both")] == [0, 1, 1]
        run(us.port, [words("EXPIRE renewed 1000")])
        world.mend()
        until(lambda: ap.ask("SMEMBERS", "renewed"), "the restored key")
        catch_up([renewing, expiring], [one.port for one in (ap, eu, us)], [0])
    for subscriber, of_renewed in [(renewing, "sadd expire expire"), (expiring, "sadd expire expired expire")]:
        assert " ".join(name for name, key in subscriber.events if key == "renewed") == of_renewed
        assert " ".join(name for name, key in subscriber.events if key == "both") == "set expire expired incrby incrby"
