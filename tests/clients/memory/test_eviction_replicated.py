"""Eviction in a cluster counts the reads on all nodes, and reaches keys with another home."""

import contextlib
import time

import pytest
from clusters import until
from deployments import Deployment, deploy, wait_ready
from harness.clients.raw_client import Client
from harness.clusters.home_rules import PATIENT, regions, rules, set_home
from harness.clusters.status_api import alert_for

pytestmark = pytest.mark.trefoil
SESSIONS = 300
VALUE = "v" * 1_000
# The batch job's keys that fit into the cache, and how long each stays. LRU counts whole seconds.
CAPACITY = 1_500
TURNOVER_SECONDS = 3
ROUND = 50


@contextlib.contextmanager
def cache(topology, folder, policy):
    """Yields all nodes, the one that takes the batch job, and those that serve reads."""
    options = {"threads": 2, "maxmemory": "1gb", "maxmemory_policy": policy, **PATIENT}
    if topology == "regions":
        with regions(folder, 2, 1, **options) as (deployment, (near, (far,))):
            yield deployment.nodes, far, near
    elif topology == "followers":
        deployment = Deployment(folder, options)
        try:
            leader = deployment.add()
            deployment.add_followers(leader, 1)
            deployment.add(join=f"127.0.0.1:{leader.peer_port}", member_kind="read-replica")
            wait_ready(*deployment.nodes)
            yield deployment.nodes, leader, deployment.nodes[1:]
        finally:
            for node in deployment.nodes:
                node.kill()
    else:
        with deploy(topology, folder, **options) as deployment:
            yield deployment.nodes, deployment.origin, [deployment.entry]


def sessions(group):
    return [f"session:{group}:{at}" for at in range(SESSIONS)]


def store(client, keys, value=VALUE):
    """Returns the errors."""
    replies = client.ask([[b"SET", key.encode(), value.encode(), b"EX", b"3600"] for key in keys])
    return [reply for reply in replies if reply != b"+OK\r\n"]


def data_bytes(node):
    memory = node.info("memory")
    return memory["used_memory"] - memory.get("used_memory_crdt_metadata", 0)


def sent_bytes(nodes):
    return [node.info("stats").get("total_net_eviction_output_bytes", 0) for node in nodes]


@pytest.mark.parametrize(
    ("topology", "policy"),
    [
        ("followers", "allkeys-lru"),
        ("followers", "volatile-lfu"),
        ("regions", "volatile-lru"),
        ("regions", "allkeys-lfu"),
        ("leaderless", "allkeys-lfu"),
        ("sharded", "allkeys-lru"),
    ],
)
def test_keys_that_are_read_on_another_node_stay(tmp_path, topology, policy):
    with cache(topology, tmp_path, policy) as (nodes, writer, readers), contextlib.ExitStack() as stack:
        batch, *clients = (stack.enter_context(Client(node)) for node in (writer, *readers))
        for group in range(len(clients)):
            assert store(batch, sessions(group), "user") == []
        assert store(batch, [f"first:{at}" for at in range(CAPACITY)]) == []
        for node in nodes:
            until(lambda node=node: node.ask("EXISTS", f"first:{CAPACITY - 1}"), "replication")
            assert node.ask("CONFIG", "SET", "maxmemory", data_bytes(node) + 10_000)
        assert not any(sent_bytes(nodes))

        def read():
            for group, client in enumerate(clients):
                client.ask([[b"GET", key.encode()] for key in sessions(group)])

        # Until the next second, LRU cannot tell the sessions from the keys that were written with them.
        for _ in range(12):
            read()
            time.sleep(0.1)
        for start in range(0, 2 * CAPACITY, ROUND):
            read()
            assert store(batch, [f"batch:{at}" for at in range(start, start + ROUND)]) == []
            time.sleep(TURNOVER_SECONDS * ROUND / CAPACITY)

        kept = [writer.ask("EXISTS", *sessions(group)) for group in range(len(clients))]
        print(topology, policy, "kept", kept, "sent", sent_bytes(nodes))
        assert sum(node.info("stats")["evicted_keys"] for node in nodes) > CAPACITY
        assert min(kept) >= 0.9 * SESSIONS


@pytest.mark.parametrize("options", [{"maxmemory_policy": "allkeys-lru"}, {"maxmemory": "1gb"}])
def test_reads_are_not_reported_without_a_policy_and_a_limit(tmp_path, options):
    with deploy("regions", tmp_path, **options) as deployment:
        reader, other = deployment.nodes
        assert reader.ask("SET", "k", "v")
        until(lambda: reader.ask("GET", "k") and other.ask("EXISTS", "k") and idle_seconds(other) > 1, "an idle copy")
        assert sent_bytes(deployment.nodes) == [0, 0]


def idle_seconds(node):
    return node.ask("OBJECT", "IDLETIME", "k")


@pytest.fixture
def homed_cache(tmp_path):
    """Two full regions. All keys are idle, and have their home in the first."""
    options = {"maxmemory": "1gb", "maxmemory_policy": "allkeys-lru", **PATIENT}
    with regions(tmp_path, 1, 1, **options) as (_, ((us,), (eu,))):
        set_home([us, eu], "us:", "n0")
        with Client(us) as client:
            assert store(client, [f"us:{at}" for at in range(CAPACITY)]) == []
        until(lambda: eu.ask("DBSIZE") == CAPACITY, "replication")
        filled = time.monotonic()
        until(lambda: time.monotonic() > filled + 2, "idle keys")
        yield us, eu


def limit_to_data(*nodes):
    for node in nodes:
        assert node.ask("CONFIG", "SET", "maxmemory", data_bytes(node))


def test_idle_keys_with_another_home_make_room(homed_cache):
    us, eu = homed_cache
    limit_to_data(us, eu)
    with Client(eu) as client:
        assert store(client, sessions("eu")) == []
    until(lambda: eu.info("memory")["eviction_backlog_bytes"] < 20_000, "the home's deletes")
    kept = eu.ask("EXISTS", *sessions("eu"))
    assert kept >= 0.9 * SESSIONS
    until(lambda: us.ask("DBSIZE") == eu.ask("DBSIZE"), "convergence")
    assert eu.ask("DBSIZE") > 0.9 * CAPACITY
    # Only the home has deleted its keys.
    assert eu.info("stats")["evicted_keys"] <= SESSIONS - kept


def test_a_returning_home_evicts_nothing_in_place_of_its_withheld_keys(homed_cache):
    us, eu = homed_cache
    eu.kill()
    us.kill()
    us.start()
    wait_ready(us)
    assert us.ask("CONFIG", "SET", "maxmemory-policy", "volatile-ttl")
    limit_to_data(us)
    # Their metadata stays while eu is down, and must fit into half of maxmemory.
    keys = sessions("a") + sessions("b")[:200]
    with Client(us) as client:
        assert store(client, keys) == []
    assert us.ask("EXISTS", *keys) >= 0.9 * len(keys)


def test_a_home_without_evictable_keys_is_not_blamed(tmp_path):
    with regions(tmp_path, 1, 1, maxmemory_policy="volatile-lru", **PATIENT) as (_, ((us,), (eu,))):
        set_home([us, eu], "us:", "n0")
        assert eu.ask("MSET", "us:a", VALUE, "us:b", VALUE)
        assert eu.ask("SET", "local", VALUE * 1_000)
        until(lambda: eu.ask("DBSIZE") == 3, "replication")
        assert eu.ask("CONFIG", "SET", "maxmemory", 500_000)
        with Client(eu) as client:
            assert store(client, ["k"]) == [b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"]
        assert eu.promise()["writes"].startswith("refused")
        assert "n0" not in eu.promise()["writes"]


def test_health_names_a_home_that_does_not_evict(homed_cache):
    us, eu = homed_cache
    assert us.ask("CONFIG", "SET", "maxmemory-policy", "noeviction")
    limit_to_data(eu)
    with Client(eu) as client:

        def check_refusal(reason):
            assert reason in until(lambda: store(client, sessions("eu")), "refused writes")[-1].decode()
            assert alert_for(eu, "out-of-memory")["health"] != "healthy"
            assert reason in eu.promise()["writes"]

        check_refusal('region "n0" has not evicted enough')
        # The problem outlasts the eviction of the last local key.
        until(lambda: store(client, sessions("eu")), "refused writes")
        eu.ask("DEL", *sessions("eu"))
        assert eu.promise()["writes"].startswith("refused")
        assert len(us.ask("KEYS", "us:*")) == CAPACITY

        assert us.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        until(lambda: not store(client, sessions("eu")), "room")
        assert eu.promise()["writes"] == "accepted"

        us.kill()
        until(lambda: rules(eu)[0, "us:"]["state"] == "unreachable", "the outage")
        assert eu.ask("CONFIG", "SET", "maxmemory", 500_000)
        check_refusal('region "n0" is unreachable')
