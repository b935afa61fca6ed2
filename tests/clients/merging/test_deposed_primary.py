"""A script that a deposed primary leaves in doubt takes effect whole, in its place in the order, or not at all."""

import pytest
import redis
from clusters import node, until
from harness.clusters.leaderless import await_ordering, linked_nodes, primary_of

__all__ = ["node"]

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


def test_money_is_spent_once_and_a_lock_has_one_owner(node, request):
    nodes, links = linked_nodes(node, request, quorum=2)
    assert "in doubt takes effect whole" in str(nodes[0].ask("REPLICATION", "PROMISE"))
    found = {}
    for policy in ["conditional", "all"]:
        nodes[0].alter(ordered_writes=policy)
        await_ordering(nodes, policy)
        found[policy] = depose_during_script(nodes, links, policy)
    expected = [(["0", "0", "100"], {"new": "1"})] * len(nodes)
    assert found == {"conditional": expected, "all": expected}
