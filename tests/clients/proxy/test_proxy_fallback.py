"""A proxy that lists a second region."""

import functools
import itertools
import types

import pytest
import redis
from clusters import node, until  # noqa: F401
from harness.clusters.home_rules import PATIENT, regions
from harness.clusters.live_members import trefoil
from harness.clusters.local import local_cluster
from harness.clusters.proxies import addresses, proxy, refusal  # noqa: F401
from harness.workloads.travellers import Travellers
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil


def await_region(entry, *, is_fallback):
    until(lambda: entry.info("proxy")["proxy_on_fallback"] == is_fallback and entry.ask("DBSIZE") >= 0, "the move")


def test_clients_notice_neither_an_evacuation_nor_the_return(tmp_path, proxy):  # noqa: F811
    """The regions are far apart, so a move that did not wait for replication would show stale values."""
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    us, eu = (types.SimpleNamespace(port=port + at) for at in range(2))
    with local_cluster(tmp_path, port, "--regions", "us,eu", "--round-trip", "600"):
        entry, plain = (proxy([us], fallback=addresses([eu])) for _ in range(2))
        client, subscriber = entry.plain(), entry.plain().pubsub()
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=30)["type"] == "subscribe"
        numbers = itertools.count()

        def has_moved(token, is_fallback):
            """Tokens stay valid and messages arrive once, also in the middle of a move."""
            number = next(numbers)
            client.publish("news", number)
            assert subscriber.get_message(timeout=30)["data"] == b"%d" % number
            has_arrived = entry.info("proxy")["proxy_on_fallback"] == is_fallback
            try:
                client.execute_command("SESSION", "RESUME", token)
            except redis.RedisError as error:
                pytest.fail(f"the token is refused: {error}")
            return has_arrived

        with Travellers([entry], [plain]) as clients:
            for words, is_fallback in [(["evacuate", "us", "--grace", 0], True), (["resume", "us"], False)]:
                token = client.execute_command("SESSION", "TOKEN")
                trefoil("region", *words, "-p", us.port)
                until(functools.partial(has_moved, token, is_fallback), "the move")
                await_region(plain, is_fallback=is_fallback)
                clients.go_on()
                assert has_moved(token, is_fallback)


def test_a_lost_region_is_left_and_a_failover_is_not(node, proxy):  # noqa: F811
    with regions(node.new_folder(), 3, 3, **PATIENT) as (_, (eu, us)):
        # Each list lacks the leader, which the proxy has to find.
        entry = proxy(us[1:], fallback=addresses(eu[1:2]))
        client = entry.plain()
        with Travellers([entry]) as clients:
            trefoil("failover", "-p", us[0].port)
            clients.go_on()
            assert not entry.says("the proxy moves")
            trefoil("region", "evacuate", "n1", "--grace", 0, "-p", eu[0].port)
            await_region(entry, is_fallback=True)
            clients.go_on()
            trefoil("region", "resume", "n1", "-p", eu[0].port)
            await_region(entry, is_fallback=False)

        for one in us:
            one.kill()
        assert client.set("written", "away") and client.incr("id") == 1
        late = proxy(us, fallback=addresses(eu))
        assert late.ask("INCR", "id") == 2
        assert [it.info("proxy")["proxy_on_fallback"] for it in (entry, late)] == [1, 1]

        for one in us:
            one.start()
        for one in (entry, late):
            await_region(one, is_fallback=False)
            assert one.ask("GET", "written") == b"away"


def test_a_proxy_that_has_started_on_a_wrong_fallback_leaves_it(node, proxy):  # noqa: F811
    with regions(node.new_folder(), 1, 1) as (_, (own, _)), regions(node.new_folder(), 1, 1) as (_, (wrong, _)):
        own[0].ask("SET", "cluster", "right")
        own[0].kill()
        entry = proxy(own, fallback=addresses(wrong))
        own[0].start()
        await_region(entry, is_fallback=False)
        assert entry.ask("GET", "cluster") == b"right"
        until(lambda: entry.says("cannot be a fallback: it is in another cluster"), "the warning")


def test_a_wrong_fallback_is_refused(node):  # noqa: F811
    lone = node()
    with regions(node.new_folder(), 2, 1) as (_, (us, eu)):
        for own, other, error in [
            (us, us[:1], "must list another region"),
            (us[:1], us[1:], "another region of the same cluster"),
            (eu, [lone], "another region of the same cluster"),
            ([lone], eu, "needs a multi-leader cluster"),
        ]:
            assert error in refusal(cluster=addresses(own), fallback=addresses(other))
        assert "--fallback eu: expected HOST:PORT" in refusal(cluster=addresses(us), fallback="eu")
