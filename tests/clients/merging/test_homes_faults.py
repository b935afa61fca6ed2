"""Homed keys through failovers, partitions and forced moves."""

import concurrent.futures
import functools
import threading
import types

import pytest
from clusters import pairs, until
from deployments import Deployment, send, wait_ready
from harness.clients.raw_client import Client
from harness.clusters.home_rules import PATIENT, regions, rules, set_home
from harness.clusters.local import client as connect
from harness.clusters.local import fault, local_cluster
from harness.clusters.proxies import Proxy, addresses
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil


@pytest.mark.parametrize("failure", ["kill", "freeze", "restart"])
def test_commands_run_exactly_once_when_the_homes_leader_fails(tmp_path, failure):
    size, options = (1, {"fsync": "always"}) if failure == "restart" else (3, {})
    with regions(tmp_path, size, 1, **PATIENT, **options) as (deployment, (home, (away,))):
        set_home([away, *home], "q:", "n0")
        (tmp_path / "proxy").mkdir()
        proxy = Proxy(tmp_path / "proxy", {"cluster": addresses([away]), **PATIENT})
        deployment.nodes.append(proxy)
        stop, counts = threading.Event(), []

        def count(node):
            with Client(node) as client:
                while not stop.is_set():
                    counts.extend([int(reply[1:]) for reply in client(*["INCR q:n"] * 10).split("|")])

        with Client(proxy) as consumer, concurrent.futures.ThreadPoolExecutor() as pool:
            send(consumer, "BLPOP q:jobs 0")
            counters = [pool.submit(count, node) for node in (away, proxy)]
            try:
                until(lambda: len(counts) > 200, "load")
                leader = until(lambda: [node for node in home if node.info()["role"] == "master"])[0]
                leader.freeze() if failure == "freeze" else leader.kill()
                if failure == "restart":
                    leader.start()
                goal = len(counts) + 200
                until(lambda: len(counts) > goal or any(it.done() for it in counters), "progress", 60)
            finally:
                stop.set()
            assert [counter.result() for counter in counters] == [None, None]
            assert away.ask("RPUSH", "q:jobs", "job") == 1
            assert consumer.reply().endswith(b"job\r\n")
        assert sorted(counts) == list(range(1, int(away.ask("GET", "q:n")) + 1))


def test_a_partition_stops_only_foreign_keys_until_a_move_is_forced(tmp_path):
    port, run = free_base_port(CLUSTER_PORT_OFFSETS), functools.partial(fault, tmp_path)
    with local_cluster(tmp_path, port, "--regions", "us,eu", "--round-trip", "10"):
        nodes = [types.SimpleNamespace(port=at, ask=connect(at).execute_command) for at in (port, port + 1)]
        set_home(nodes, "us:", "us")
        set_home(nodes, "eu:", "eu")
        with Client(nodes[0]) as us, Client(nodes[1]) as eu, Client(nodes[1]) as consumer:
            assert eu("CONSISTENCY W 2", "INCR us:n", "CONSISTENCY DEFAULT") == "+OK|:1|+OK"
            run("partition", "us")
            until(lambda: rules(nodes[1])[0, "us:"]["state"] == "unreachable", "the partition")
            send(consumer, "BLPOP us:jobs 0")
            for reply in eu(*["INCR us:n", "GET us:n"] * 50).split("|"):
                assert reply.startswith('-MASTERDOWN the key\'s home is region "us", which is unreachable')
            assert eu("INCR eu:n", "RPUSH plain x") == ":1|:1"
            assert us("INCR us:n", "RPUSH plain x") == ":2|:1"
            assert eu("CONSISTENCY EVENTUAL", "GET us:n", "CONSISTENCY DEFAULT") == "+OK|$1 1|+OK"

            assert "WITHOUT us forces it" in eu("HOME SET us: eu")
            set_home(nodes[1:], "us:", "eu", "WITHOUT", "us")
            assert eu("INCR us:n", "RPUSH us:jobs job") == ":2|:1"
            assert consumer.reply().endswith(b"job\r\n")

            def overlap():
                return pairs(rules(nodes[1])[0, "us:"]["overlaps"][0])

            assert overlap() == {"region": "us", "until-ms": None}
            run("heal")
            until(lambda: overlap()["until-ms"], "the end of the overlap")
            until(lambda: us("GET us:n", "LLEN plain") == eu("GET us:n", "LLEN plain") == "$1 3|:2", "the merge")


def test_a_change_that_a_lost_region_holds_up_can_be_forced(tmp_path):
    with regions(tmp_path, 1, 1, 1, leader_wait=500) as (_, ((one,), (other,), (lost,))), Client(one) as client:
        set_home([one, other, lost], "q:", "n0")
        assert lost.ask("CLIENT", "PAUSE", 60_000, "WRITE")
        assert client("HOME SET q: n1") == "+OK"
        lost.kill()
        until(lambda: rules(one)[0, "q:"]["waiting-for"] == ["n2"], "the other acceptances")
        assert client("INCR q:n").startswith("-MASTERDOWN the key's home is changing")
        set_home([one, other], "q:", "n1", "WITHOUT", "n2")
        assert client("INCR q:n") == ":1"


def test_the_last_region_of_a_static_list_serves_its_homed_keys(tmp_path):
    deployment = Deployment(tmp_path, {"threads": 2})
    try:
        deployment.add_peers(2, static=True)
        home, other = deployment.nodes
        set_home(deployment.nodes, "own:", "n0")
        assert home.ask("INCR", "own:count") == 1
        until(lambda: other.ask("DBSIZE") == 1, "replication")
        other.kill()
        home.kill()
        home.options["regions"] = f"n0={home.options['peer']},n1="
        home.start()
        wait_ready(home)
        assert home.ask("INCR", "own:count") == 2
    finally:
        for node in deployment.nodes:
            node.kill()


def test_a_change_that_its_own_region_could_not_accept_is_refused(tmp_path):
    with regions(tmp_path, 3, 1) as (_, (home, _)):
        home[0].alter(acks="async")
        leader = until(lambda: [node for node in home if node.info()["role"] == "master"])[0]
        home[home.index(leader) - 1].kill()
        until(lambda: leader.info()["connected_slaves"] == 1, "a missing follower")
        with Client(leader) as client:
            assert "start its missing follower" in client("HOME SET q: n1")
