"""A cluster that is founded with an older member stays at that member's level, and proxies of both releases work."""

import pytest
from clusters import until
from conftest import free_port
from harness.clients.raw_client import Client
from harness.clusters.founding import live_flags, start_together, static_flags
from harness.clusters.levels import NEW, OLD, level, reach_new_level
from harness.clusters.proxies import Proxy, addresses
from releases import new, old, start  # noqa: F401

FOUNDINGS = {
    "single-leader": lambda peers: [{"join": " ".join(peers)}] * 3,
    "regions": lambda peers: live_flags("abc", peers, {}),
    "static-regions": lambda peers: static_flags("abc", peers, {}),
}


@pytest.mark.parametrize("founding", FOUNDINGS)
def test_the_level_waits_for_an_older_founding_member(start, old, new, founding):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    members = zip([new, new, old], peers, FOUNDINGS[founding](peers), strict=True)
    each = [{"executable": it, "peer": peer, **own} for it, peer, own in members]
    # A static list does not wait for its members, so the older one has to be running.
    early = [start(**each.pop())] if founding == "static-regions" else []
    *others, last = nodes = start_together(start, each) + early
    until(lambda: all(one.ask("SET", "k", 1) for one in nodes), "a write through each node")
    until(lambda: all(level(one) == OLD for one in others), "the older level")
    proxies = [start(it, Proxy, cluster=addresses([last]), leader_wait=30_000) for it in (old, new)]
    assert all(proxy.ask("JSON.SET", "j", "$", 1) for proxy in proxies)
    assert [one.info("server")["feature_level_required"] for one in others] == [OLD] * 2

    assert last.terminate() == 0
    last.binary = new
    last.restart()
    reach_new_level(nodes)
    until(lambda: all(proxy.ask("JSON.SET", "j", "$", 2) for proxy in proxies), "a write through each proxy")
    until(lambda: len({one.info("cluster")["cluster_data_origin"] for one in nodes}) == 1, "one origin")
    subscribers = [Client(one) for one in (last, *proxies)]
    assert all("subscribe" in subscriber("SUBSCRIBE news") for subscriber in subscribers)
    for one in (last, *proxies):
        one.ask("PUBLISH", "news", one.port)
        assert [int(subscriber.reply().split()[-1]) for subscriber in subscribers] == [one.port] * len(subscribers)


def test_a_member_that_takes_its_cluster_for_a_new_one_cuts_off_no_older_member(start, old, new):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    each = [{"peer": peer, **own} for peer, own in zip(peers, static_flags("abc", peers, {}), strict=True)]
    older, upgraded = start(old, **each[0]), start(new, **each[1])
    assert upgraded.terminate() == older.terminate() == 0
    late = start(new, **each[2])
    assert level(late) == NEW and late.ask("SET", "late", 1) and late.terminate() == 0
    older.restart()
    upgraded.restart()
    until(lambda: "runs release" in str(upgraded.ask("REPLICATION", "STATUS")), "the older member's report")
    late.restart()
    until(lambda: "Upgrade or start that node" in upgraded.log.read_text(), "the refusal")
    assert older.ask("SET", "older", 1)
    until(lambda: upgraded.ask("GET", "older"), "the older member's write")
    assert level(upgraded) == OLD

    assert older.terminate() == 0
    older.binary = new
    older.restart()
    until(lambda: all(one.ask("EXISTS", "late", "older") == 2 for one in (older, upgraded, late)), "both writes")
