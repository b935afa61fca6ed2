"""An answered PUBLISH reaches each subscriber once and in order, or that subscriber's connection is closed."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import caught_up, node, until  # noqa: F401
from deployments import call, deploy
from harness.clusters.proxies import Proxy
from harness.clusters.regions import Regions
from harness.clusters.sharded import sharded  # noqa: F401
from raw_resp import Closed, RawConnection

pytestmark = pytest.mark.trefoil

PATIENT = {"threads": 2, "leader_wait": 30_000}
PUBLISH = "PUBLISH news"
SCRIPT = "EVAL return(redis.call('PUBLISH','news',ARGV[1])) 1 key"


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def start(tmp_path_factory, stack):
    return lambda mode, **options: stack.enter_context(
        deploy(mode, tmp_path_factory.mktemp(mode), **PATIENT, **options)
    )


@pytest.fixture
def proxy(tmp_path_factory, stack):
    def start(nodes):
        seeds = ",".join(f"127.0.0.1:{one.port}" for one in nodes)
        started = Proxy(tmp_path_factory.mktemp("proxy"), {"cluster": seeds, **PATIENT})
        stack.callback(started.kill)
        return started

    return start


@pytest.fixture
def subscribe(stack):
    def subscribe(one, *lines):
        connection = stack.enter_context(RawConnection(one.port))
        assert [call(connection, line) for line in (*lines, "SUBSCRIBE news")][-1].endswith(b":1\r\n")
        return connection

    return subscribe


def next_payload(subscriber):
    return subscriber.reply().split()[-1].decode()


def assert_closed(subscriber):
    with pytest.raises((Closed, ConnectionError)):
        subscriber.reply()


def followers(start, proxy, _):
    world = start("follower")
    caught_up(world.origin, world.add(join=f"127.0.0.1:{world.origin.peer_port}", member_kind="read-replica"))
    proxies = [proxy(world.nodes), proxy(world.nodes)]
    return world.origin, world.nodes[1:] + proxies, proxies


def shards(_, proxy, start_shards):
    cluster = start_shards(2, 3, **PATIENT)
    front = proxy(cluster.nodes)
    front.ask("SET", cluster.key_in(1), 1)
    return cluster.leader(0), [cluster.follower(0), cluster.leader(1), cluster.follower(1), front], [front]


def leaderless(start, proxy, _):
    nodes = start("sharded", n=3).nodes
    return nodes[0], [*nodes[1:], proxy(nodes)], []


def regions(start, _, __):
    world = start("regions")
    world.add_followers(world.origin, 2)
    until(lambda: world.entry.info("cluster")["cluster_voters"] == 3, "three voters")
    return world.origin, world.nodes[1:3], []


@pytest.mark.parametrize("topology", [followers, shards, leaderless, regions])
def test_the_loss_of_a_leader_or_peer_drops_no_answered_message(topology, start, proxy, sharded, subscribe):  # noqa: F811
    victim, survivors, with_scripts = topology(start, proxy, sharded)
    until(lambda: victim.ask("SET", "{b}ready", 1))
    publishers = [(one, PUBLISH) for one in (victim, *survivors)] + [(one, SCRIPT) for one in with_scripts]
    subscribers, answered, stop = [subscribe(one) for one in survivors], [0] * len(publishers), threading.Event()

    def publish(at):
        one, command = publishers[at]
        crashes = (Closed, ConnectionError) if one is victim else ()
        with RawConnection(one.port) as client, contextlib.suppress(*crashes):
            while not stop.wait(0.002):
                assert call(client, f"{command} {at}:{answered[at]}").startswith(b":")
                answered[at] += 1

    if topology is shards:
        # Evicted messages of a shard channel are no loss to another shard.
        with survivors[1].one() as client:
            channel = f"{{{client.randomkey().decode()}}}"
            assert {client.spublish(channel, bytes(1 << 20)) for _ in range(40)} == {0}
    with ThreadPoolExecutor(len(publishers)) as pool:
        running = [pool.submit(publish, at) for at in range(len(publishers))]
        try:
            until(lambda: min(answered) > 20, "messages")
            victim.kill()
            before = list(answered)
            until(lambda: all(answered[at] > before[at] + 50 for at in range(1, len(before))), "more messages")
        finally:
            stop.set()
        assert [one.exception() for one in running] == [None] * len(running)
    for subscriber in subscribers:
        received = [0] * len(publishers)
        while any(have < want for have, want in zip(received, answered, strict=True)):
            at, number = map(int, next_payload(subscriber).split(":"))
            assert number == received[at], publishers[at][1]
            received[at] += 1


def test_a_subscriber_that_falls_too_far_behind_is_closed(node, proxy, subscribe):  # noqa: F811
    leader = node()
    lagging = [node(replicaof=f"127.0.0.1 {leader.port}"), proxy([leader])]
    caught_up(leader, lagging[0])
    leader.ask("PUBLISH", "news", "too-early")
    subscribers = [subscribe(one) for one in lagging]
    burst = "for _ = 1, 40 do redis.call('PUBLISH', 'other', string.rep('x', 2^20)) end"
    leader.ask("EVAL", burst, 0)
    leader.ask("PUBLISH", "news", "late")
    assert [next_payload(subscriber) for subscriber in subscribers] == ["late"] * 2
    with lagging[0].frozen(), lagging[1].frozen():
        # The leader gives a silent stream up after three seconds.
        time.sleep(4)
        leader.ask("PUBLISH", "news", "lost")
        leader.ask("EVAL", burst, 0)
    for subscriber in subscribers:
        assert_closed(subscriber)
    subscribers = [subscribe(one) for one in lagging]
    leader.ask("PUBLISH", "news", "again")
    assert [next_payload(subscriber) for subscriber in subscribers] == ["again"] * 2
    # The evicted messages of another cluster are no loss to either side.
    stranger = node()
    subscribers.append(subscribe(stranger))
    stranger.ask("EVAL", burst, 0)
    stranger.follow(leader)
    caught_up(leader, stranger)
    stranger.ask("PUBLISH", "news", "joined")
    leader_side = [next_payload(subscriber) for subscriber in subscribers[:2]]
    leader.ask("PUBLISH", "news", "welcome")
    assert [*leader_side, next_payload(subscribers[2]), next_payload(subscribers[2])] == ["joined"] * 3 + ["welcome"]


def test_the_restart_of_a_region_of_one_node_closes_the_subscribers_elsewhere(start, subscribe):
    here, there = start("regions").nodes
    subscriber = subscribe(there)
    here.ask("PUBLISH", "news", "first")
    assert next_payload(subscriber) == "first"
    here.kill()
    here.restart()
    assert_closed(subscriber)


def test_a_message_reaches_another_region_after_the_writes_before_it(node, proxy, subscribe, stack):  # noqa: F811
    world = stack.enter_context(contextlib.closing(Regions(node, PATIENT, count=2, static=True)))
    here, there = world.nodes
    follower = node(join=there.options["peer"], region="eu", regions=there.options["regions"])
    caught_up(there, follower)
    readers = [there, follower, proxy([there])]
    subscribers = [subscribe(one) for one in readers]
    front = proxy([here])
    # This cable carries the writes of `here`. Its messages travel on the other one.
    cable = world.cables[1, 0]
    script = "redis.call('SET', KEYS[1], 'script') redis.call('PUBLISH', 'news', 'script')"
    for payload, publish in {
        "leader": lambda: (front.ask("SET", "key", "leader"), here.ask("PUBLISH", "news", "leader")),
        "proxy": lambda: (here.ask("SET", "key", "proxy"), front.ask("PUBLISH", "news", "proxy")),
        "script": lambda: here.ask("EVAL", script, 1, "key"),
    }.items():
        cable.silence()
        publish()
        # More than the receiver holds, so that it stops reading for a while.
        assert [here.ask("PUBLISH", "other", bytes(1 << 20)) for _ in range(6)] == [0] * 6
        here.ask("PUBLISH", "news", "next")
        threading.Timer(0.3, cable.carries.set).start()
        for reader, subscriber in zip(readers, subscribers, strict=True):
            assert (next_payload(subscriber), reader.ask("GET", "key")) == (payload, payload.encode())
            assert next_payload(subscriber) == "next"


def test_a_follower_without_a_login_receives_but_publishes_only_once_it_has_one(node, subscribe):  # noqa: F811
    leader = node()
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    leader.ask("CONFIG", "SET", "requirepass", "secret")
    below, above = subscribe(follower), subscribe(leader, "AUTH secret")
    follower.ask("PUBLISH", "news", "up")
    leader.one(password="secret").publish("news", "down")
    assert [next_payload(it) for it in (below, below, above)] == ["up", "down", "down"]
    until(lambda: follower.says("it refuses this node's login"), "a warning")
    follower.ask("CONFIG", "SET", "masterauth", "secret")
    assert next_payload(above) == "up"
