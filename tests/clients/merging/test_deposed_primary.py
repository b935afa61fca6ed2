"""A script that a deposed primary leaves in doubt takes effect whole, in its place in the order, or not at all."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import node, until
from harness.clusters.leaderless import await_ordering, linked_nodes, primary_of, replicas

__all__ = ["node", "replicas"]

pytestmark = pytest.mark.trefoil

TRANSFER = """
local from, to = tonumber(redis.call('GET', KEYS[1])), tonumber(redis.call('GET', KEYS[2]))
if from < 100 then return 0 end
redis.call('MSET', KEYS[1], from - 100, KEYS[2], to + 100)
return 1
"""
# The shape of Redisson's lock.
ACQUIRE = """
if redis.call('EXISTS', KEYS[3]) == 1 and redis.call('HEXISTS', KEYS[3], ARGV[1]) == 0 then return 0 end
redis.call('HINCRBY', KEYS[3], ARGV[1], 1)
return redis.call('PEXPIRE', KEYS[3], 600000)
"""
# It logs only after it has been found slow and started again, so it needs no further admission.
HOLD = """
local function spin(seconds) local at = os.clock() while os.clock() < at + seconds do end end
spin(0.3) redis.log(redis.LOG_WARNING, 'holding ' .. KEYS[3]) spin(2)
"""
BOTH = f"return {{(function() {TRANSFER} end)(), (function() {ACQUIRE} end)()}}"


def depose_during_script(nodes, links, name):
    """Runs both examples on a primary and on its successor. Returns the balances and the owners on each node."""
    first, second, third, lock = keys = [f"{name}:{it}" for it in ("first", "second", "third", "lock")]
    nodes[0].ask("EVAL", "redis.call('MSET', KEYS[1], 100, KEYS[2], 0, KEYS[3], 0)", 4, *keys)
    old = primary_of(nodes)
    new = next(it for it in nodes if it is not old)
    severed = [link for pair, link in links.items() if nodes.index(old) in pair]

    client = old.one()
    connection = client.connection
    connection.send_command("EVAL", HOLD + BOTH, 3, first, second, lock, "old")
    until(lambda: f"holding {lock}" in old.log_tail(), "the script")
    for link in severed:
        link.sever()
    until(lambda: new.ask("EVAL", "return 1", 4, *keys), "a new primary")
    assert new.ask("EVAL", BOTH, 3, first, third, lock, "new") == [1, 1]
    with pytest.raises(redis.ResponseError, match="UNKNOWN"):
        connection.read_response()
    for link in severed:
        link.mend()

    def read(replica):
        client = replica.one(decode_responses=True)
        client.execute_command("CONSISTENCY", "R", len(nodes))
        return client.mget(first, second, third), client.hgetall(lock)

    return [until(lambda it=it: read(it), "all replicas") for it in nodes]


@pytest.mark.parametrize("n", ["all", 3])
def test_money_is_spent_once_and_a_lock_has_one_owner(node, request, n):
    nodes, links = linked_nodes(node, request, quorum=2, n=n)
    assert "in doubt takes effect whole" in str(nodes[0].ask("REPLICATION", "PROMISE"))
    found = {}
    for policy in ["conditional", "all"]:
        nodes[0].alter(ordered_writes=policy)
        await_ordering(nodes, policy)
        found[policy] = depose_during_script(nodes, links, policy)
    expected = [(["0", "0", "100"], {"new": "1"})] * len(nodes)
    assert found == {"conditional": expected, "all": expected}


def without_quorums(replica):
    client = replica.one()
    client.execute_command("CONSISTENCY", "R", 1, "W", 1)
    return client


def test_a_script_that_reaches_the_survivors_in_part_is_whole_and_stops_nothing(node, request):
    nodes, links = linked_nodes(node, request, quorum=2, n=3)
    nodes[0].ask("EVAL", "redis.call('MSET', KEYS[1], 100, KEYS[2], 0)", 2, "a", "b")
    old = primary_of(nodes)
    survivors = [it for it in nodes if it is not old]
    # After a reset, the survivors would ask the primary to relay at once.
    silenced = [link for pair, link in links.items() if nodes.index(old) not in pair]
    for link in silenced:
        link.silence()
    # In the partition of a, the script depends on a write that each survivor lacks. In that of b, on none.
    for at, survivor in enumerate(survivors):
        without_quorums(survivor).set(f"{{a}}{at}", 1)
    script = "redis.call('DECRBY', KEYS[1], 100) redis.call('INCRBY', KEYS[2], 100)"
    client, watcher = old.one(), without_quorums(old)
    until(lambda: watcher.exists("{a}0", "{a}1") == 2, "the survivors' writes")
    client.connection.send_command("EVAL", script, 2, "a", "b")
    until(lambda: watcher.get("a") == b"0", "the script")
    # The record is sent meanwhile. There is no reply before the primary has relayed the missing writes.
    client.connection.can_read(timeout=0.5)
    old.kill()

    def has_dropped_the_rest(survivor):
        return all(row["state"] != "streaming" for row in survivor.lag() if row["region"] == old.options["region"])

    until(lambda: all(map(has_dropped_the_rest, survivors)), "the end of the primary's links")
    for link in silenced:
        link.mend()

    def balances(replica):
        return until(lambda: replica.ask("EVAL", "return redis.call('MGET', 'a', 'b')", 2, "a", "b"), "a primary")

    outcome = balances(survivors[0])
    assert outcome in ([b"100", b"0"], [b"0", b"100"])
    for at, survivor in enumerate(survivors):
        assert balances(survivor) == outcome
        assert survivor.ask("SETNX", f"lock:{at}", 1)
    old.start()
    assert [until(lambda it=it: it.ask("MGET", "a", "b"), "a quorum") for it in nodes] == [outcome] * 3


def test_no_reader_sees_a_part_of_a_write_to_many_partitions(replicas):
    writer, *readers = replicas(n=3).clients()
    keys = [f"key:{at}" for at in range(64)]
    script = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end"

    def transaction(value):
        pipe = writer.pipeline()
        for key in keys:
            pipe.set(key, value)
        pipe.execute()

    def write():
        for value in range(0, 300, 3):
            writer.eval(script, len(keys), *keys, value)
            writer.mset(dict.fromkeys(keys, value + 1))
            transaction(value + 2)

    def read(reader):
        while not writing.done():
            assert len(set(reader.mget(keys))) == 1

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        list(pool.map(read, readers))
        writing.result()
