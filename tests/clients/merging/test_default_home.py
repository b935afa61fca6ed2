"""Ordered commands in regions with default settings: they run in the default home, with a causal handoff."""

import concurrent.futures
import contextlib
import threading

import pytest
from clusters import until
from deployments import send
from harness.clients.raw_client import Client
from harness.clusters.home_rules import PATIENT, calls, regions, set_default
from harness.clusters.proxies import Proxy, addresses

pytestmark = pytest.mark.trefoil


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The default home n0, and each kind of entry point of another region."""
    folder = tmp_path_factory.mktemp("default-home")
    with regions(folder, 1, 2, **PATIENT) as (deployment, ((home,), (leader, follower))):
        (folder / "proxy").mkdir()
        proxy = Proxy(folder / "proxy", {"cluster": addresses([leader, follower]), **PATIENT})
        deployment.nodes.append(proxy)
        yield home, leader, follower, proxy


def test_ordered_commands_run_in_the_default_home_and_plain_ones_do_not(cluster):
    home, *entries = cluster
    for at, entry in enumerate(entries):
        with Client(entry) as client:
            for command, reply, name, is_ordered in [
                (f"SET n{at} 5", "+OK", "set", False),
                (f"INCR n{at}", ":6", "incr", True),
                (f"GET n{at}", "$1 6", "get", False),
                (f"EXPIRE n{at} 100", ":1", "expire", False),
                (f"RPUSH l{at} a b", ":2", "rpush", False),
                (f"LPOP l{at}", "$1 a", "lpop", True),
                (f"LLEN l{at}", ":1", "llen", False),
                (f"EVAL return(redis.call([[DEL]],KEYS[1])) 1 l{at}", ":1", "eval", True),
                (f"SET lock{at} me NX EX 100", "+OK", "set", True),
                (f"EXPIRE lock{at} 200", ":1", "expire", True),
                (f"DEL lock{at}", ":1", "del", False),
            ]:
                before = calls(home, name)
                assert (client(command), calls(home, name) - before) == (reply, int(is_ordered)), command
            before = calls(home, "expire")
            assert client(f"INCR p{at}", f"EXPIRE p{at} 100", f"INCR p{at}", f"GET p{at}") == ":1|:1|:2|$1 2"
            assert calls(home, "expire") == before + 1, "a plain command follows an ordered one of its pipeline"
            assert client("MULTI", f"SET p{at} 7", f"INCR p{at}", "EXEC").endswith("*2 +OK :8")
            assert client(f"WATCH p{at}") == "+OK"
            assert entry.ask("SET", f"p{at}", 1)
            assert client("MULTI", f"SET p{at} 9", "EXEC").endswith("*-1")


def test_a_locks_holder_sees_its_predecessors_writes_while_the_home_moves(cluster):
    stop = threading.Event()

    def work(at):
        """Takes and releases the lock through one entry point, and updates through another of the region."""
        data, ids = cluster[at and at % 3 + 1], []
        with Client(cluster[at]) as client:
            while not stop.is_set():
                ids.append(client("INCR ids"))
                if client(f"SET mutex {at} NX") == "+OK":
                    data.ask("SET", "guarded", int(data.ask("GET", "guarded") or 0) + 1)
                    client("INCR holders")
                    assert client("DEL mutex" if len(ids) % 2 else "GETDEL mutex")[0] in ":$"
        return ids

    with Client(cluster[3]) as consumer, concurrent.futures.ThreadPoolExecutor() as pool:
        send(consumer, "BLPOP jobs 0")
        workers = [pool.submit(work, at) for at in range(4)]
        try:
            for region in ["n1", "n0", None]:
                goal = int(cluster[0].ask("GET", "holders") or 0) + 30
                until(lambda goal=goal: int(cluster[0].ask("GET", "holders") or 0) > goal, "progress", 60)
                if region:
                    set_default(list(cluster[:3]), region)
        finally:
            stop.set()
        ids = sorted(int(reply[1:]) for worker in workers for reply in worker.result())
        assert cluster[1].ask("RPUSH", "jobs", "job") == 1
        assert consumer.reply().endswith(b"job\r\n")
    assert ids == list(range(1, len(ids) + 1))
    until(lambda: len({it.ask("GET", key) for it in cluster for key in ("guarded", "holders")}) == 1, "every update")


def test_local_keys_merge_beside_ordered_ones(cluster):
    home, leader, follower, proxy = cluster
    set_default([home, leader, follower], "LOCAL", prefix="views:")

    def runs_locally(client):
        before = calls(home, "incr")
        return client("INCR views:a")[0] == ":" and calls(home, "incr") == before

    with contextlib.ExitStack() as stack:
        for client in [stack.enter_context(Client(it)) for it in (leader, follower, proxy)]:
            until(lambda client=client: runs_locally(client), "the rule")
            before = calls(home, "incr")
            assert (client("INCR views:a")[0], calls(home, "incr")) == (":", before)
            assert client("MULTI", "INCR views:b", "INCR mixed", "EXEC").count(":") == 2
            assert calls(home, "incr") == before + 2
            assert "CROSSSLOT" in client("EVAL return(redis.call([[INCR]],[[mixed]])) 1 views:a")
            assert "CROSSSLOT" in client("WATCH views:a", "MULTI", "INCR mixed", "EXEC")
