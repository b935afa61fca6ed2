"""Homes that a majority of three regions elects. test_lost_regions.py loses each region under applications."""

import json

import pytest
import redis
from clusters import pairs, until
from deployments import send
from harness.clients.raw_client import Client
from harness.clusters.home_rules import PATIENT, calls, regions, rules
from harness.clusters.live_members import trefoil
from harness.clusters.proxies import Proxy, addresses

pytestmark = pytest.mark.trefoil


def await_home(nodes, *candidates):
    """Waits until all nodes route to the same one of these regions, and returns it."""

    def elected():
        homes = {node.ask("HOME", "OF", "q:").decode() for node in nodes}
        homes |= {pairs(node.ask("HOME", "DEFAULT")).get("elected") for node in nodes}
        return homes.pop() if len(homes) == 1 and homes <= set(candidates) else None

    return until(elected, f"the election of one of {candidates}")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A majority prefers n1 for the default home and for `q:`. It has a follower, and n0 a proxy."""
    folder = tmp_path_factory.mktemp("majority")
    with regions(folder, 1, 2, 1, **PATIENT) as (deployment, ((first,), (home, follower), (third,))):
        (folder / "proxy").mkdir()
        proxy = Proxy(folder / "proxy", {"cluster": addresses([first]), **PATIENT})
        deployment.nodes.append(proxy)
        assert "a majority elects another" in trefoil("home", "set", "q:", "n0", "--majority", "-p", third.port)
        assert 'n1 also has prefix "q:"' in trefoil("home", "default", "n1", "--majority", "-p", third.port)
        await_home(deployment.nodes, "n1")
        yield home, follower, first, third, proxy


def test_every_kind_of_command_runs_in_the_elected_home_from_every_entry_point(cluster):
    home = cluster[0]
    for at, entry in enumerate(cluster):
        with Client(entry) as client, Client(entry) as consumer:
            for command, reply in [
                (f"INCR n{at}", ":1"),
                (f"SETNX n{at} 5", ":0"),
                (f"ONCE id{at} INCR n{at}", ":2"),
                (f"ONCE id{at} INCR n{at}", ":2"),
                (f"SET lock{at} me NX EX 100", "+OK"),
                (f"EXPIRE lock{at} 200", ":1"),
                (f"EVAL return(redis.call([[INCR]],[[undeclared{at}]])) 0", ":1"),
                (f"SET q:{at} 1", "+OK"),
                (f"WATCH q:{at}", "+OK"),
            ]:
                assert client(command) == reply, command
            before = calls(home, "get")
            assert (client(f"GET q:{at}"), calls(home, "get")) == ("$1 1", before + 1)
            assert client("MULTI", f"INCR q:{at}", "EXEC").endswith("*1 :2")
            assert client(f"SETNX n{at} 5", f"SET p{at} 1", f"INCR p{at}", f"GET p{at}") == ":0|+OK|:2|$1 2"
            send(consumer, f"BLPOP jobs{at} 0")
            until(lambda: home.info("clients")["blocked_clients"] == 1, "a blocked pop")
            assert cluster[3].ask("RPUSH", f"jobs{at}", "job") == 1
            assert consumer.reply().endswith(b"job\r\n")


def test_mistakes_are_refused(cluster):
    home = cluster[0]
    with pytest.raises(redis.ResponseError, match="needs the name of the preferred region"):
        home.ask("HOME", "DEFAULT", "LOCAL", "MAJORITY")
    trefoil("home", "default", "--majority", "-p", home.port, code=2)
    trefoil("home", "set", "fixed:", "n1", "-p", home.port)
    with Client(home) as client:
        assert "only some have a majority rule" in client("MGET fixed:a q:a")
    trefoil("home", "remove", "fixed:", "-p", home.port)


def test_two_regions_are_no_majority(tmp_path):
    with regions(tmp_path, 1, 1) as (_, ((node,), _)):
        assert "this cluster has 2" in trefoil("home", "default", "n0", "--majority", "-p", node.port, code=1)


def test_the_others_take_over_until_the_preferred_region_returns_or_is_removed(tmp_path):
    with regions(tmp_path, 1, 1, 1, leader_wait=20_000) as (deployment, ((home,), (second,), (third,))):
        for keys in (["default"], ["set", "q:"]):
            trefoil("home", *keys, "n0", "--majority", "-p", third.port)
        assert [third.ask("INCR", key) for key in ("id", "q:id")] == [1, 1]
        with Client(third) as consumer:
            send(consumer, "BLPOP jobs 0")
            until(lambda: home.info("clients")["blocked_clients"] == 1, "a blocked pop")
            home.kill()
            heir = await_home([second, third], "n1", "n2")
            assert [third.ask("INCR", key) for key in ("id", "q:id")] == [2, 2]
            second.ask("RPUSH", "jobs", "job")
            assert consumer.reply().endswith(b"job\r\n")
        status = json.loads(trefoil("status", "--json", "-p", second.port, code=1))
        assert f"A majority has elected {heir}" in status["default-home"]["text"]
        assert not [alert for alert in status["alerts"] if alert["kind"].startswith("home")]
        assert {"region n1", "region n2"} <= {row["failure"] for row in status["tolerance"] if not row["available"]}

        home.restart()
        await_home(deployment.nodes, "n0")
        assert [home.ask("INCR", key) for key in ("id", "q:id")] == [3, 3]
        trefoil("cluster", "remove", "n0", "-p", second.port)
        heir = await_home([second, third], "n1", "n2")
        assert (rules(third)[0, "q:"]["region"], third.ask("INCR", "id")) == (heir, 4)
