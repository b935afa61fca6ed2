"""A proxy works with nodes of the other release."""

import contextlib

import pytest
from clusters import node, until  # noqa: F401
from harness.clients.raw_client import Client
from harness.clusters.home_rules import set_home
from harness.clusters.levels import reach_new_level
from harness.clusters.proxies import Proxy, addresses
from harness.clusters.regions import NAMES, Regions
from harness.clusters.sharded import start_sharded
from harness.features.migrations import Side, block
from harness.features.tokens import CREATE, REVOKE, TOKENS
from releases import new, old, start  # noqa: F401


def test_an_earlier_proxy_passes_on_the_address_of_a_migration_target_that_stays_closed(start, old, new):
    source, target = Side([start(new)]), Side([start(new)])
    front = start(old, Proxy, cluster=addresses(source.nodes))
    client, worker = Client(front, "SET k 1"), Client(front)
    block(worker, source)
    source.fence(target)
    for reply in [worker.reply().decode(), *client("INCR k", "GET k").split("|")]:
        assert reply.startswith(f"-MIGRATED {addresses(target.nodes)} ")


def test_an_earlier_proxy_reaches_keys_with_a_home_in_another_region(node, start, old):
    with contextlib.closing(Regions(node, {}, static=True)) as world:
        first = world.nodes[0]
        set_home(world.nodes, "far:", NAMES[-1])
        set_home(world.nodes, "near:", NAMES[0])
        with Client(start(old, Proxy, cluster=addresses([first]))) as client:
            assert client("SET plain 1", "SET near:n 1", "INCR far:n") == "+OK|+OK|:1"
            assert client("INCR plain") == ":2", "its own region is the default home"
        with Client(start(old, Proxy, cluster=addresses(world.nodes[-1:]))) as client:
            assert client("INCR plain") == ":3", "another region is the default home"
        assert world.nodes[-1].ask("GET", "far:n") == b"1"


def test_an_earlier_proxy_lists_no_revocation_as_a_user(start, old, new):
    server = start(new, **TOKENS)
    server.ask(*CREATE)
    proxy = start(old, Proxy, cluster=addresses([server]))
    until(lambda: proxy.ask(*REVOKE), "a revocation")
    assert proxy.ask("ACL", "USERS") == [b"app", b"default"]


@pytest.mark.parametrize("shards", [1, 2])
def test_session_tokens_pass_between_new_nodes_and_proxies_of_both_releases(start, old, new, shards):
    nodes = start_sharded(lambda **options: start(new, **options), shards, 2).nodes
    reach_new_level(nodes)
    options = {"cluster": addresses(nodes), "read_from": "replica" if shards == 1 else "leader"}
    proxies = [start(it, Proxy, **options) for it in (old, new)]
    for value, issuer in enumerate(nodes + proxies):
        with Client(issuer, *["SESSION ROUTING FORWARD"] * (issuer in nodes), f"SET k {value}") as writer:
            token = writer("SESSION TOKEN").split()[1]
        for proxy in proxies:
            with Client(proxy, f"SESSION RESUME {token}") as reader:
                assert reader("GET k") == reader("GET k") == f"$1 {value}"


def test_events_and_info_pass_between_a_proxy_and_a_node_of_different_releases(start, old, new):
    for of_node, of_proxy in [(old, new), (new, old)]:
        server = start(of_node, notify_keyspace_events="KA")
        proxy = start(of_proxy, Proxy, cluster=addresses([server]), leader_wait=30_000)
        with proxy.one().pubsub() as listener:
            listener.subscribe("__keyspace@0__:k")
            assert listener.get_message(timeout=30)["type"] == "subscribe"
            for words in (["INCR", "k"], ["DEL", "k"]):
                assert proxy.ask(*words) == 1
            assert [listener.get_message(timeout=30)["data"] for _ in range(2)] == [b"incrby", b"del"]
        assert proxy.info("everything")["role"] == "master"
