"""Scripts that build key names run beside other commands, and are rolled back when they have to start again."""

import concurrent.futures
import random
import threading

import pytest
from clusters import cluster, node, until
from harness.clients.raw_client import ask
from harness.clusters.leaderless import Replicas
from harness.clusters.regions import state
from harness.features.scripts import forced_exclusive_runs
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil
__all__ = ["cluster", "node"]

ACCOUNTS = [f"account:{number}" for number in range(12)]
MOVERS, BATCHES, MOVES = 4, 25, 10

# The loop keeps the first account locked for a while. Each move also edits a collection that outgrows its entry.
MOVE = """
redis.call('decrby', 'account:' .. ARGV[1], ARGV[3])
redis.call('rpush', 'moves:' .. ARGV[1], ARGV[2] .. ' ' .. ARGV[3] .. (' '):rep(50))
for i = 1, ARGV[4] do end
redis.call('incrby', 'account:' .. ARGV[2], ARGV[3])
return 0
"""
TOTAL = "local sum = 0 for i = 11, 0, -1 do sum = sum + redis.call('get', 'account:' .. i) end return sum"


def move(server, seed):
    client, rng = server.one(socket_timeout=120), random.Random(seed)
    for batch in range(BATCHES):
        pipe = client.pipeline(transaction=batch == seed)
        for _ in range(MOVES):
            pipe.eval(MOVE, 0, *rng.sample(range(len(ACCOUNTS)), 2), rng.randrange(100), rng.randrange(20_000))
        assert pipe.execute() == [0] * MOVES


def audit(server, done):
    client = server.one(socket_timeout=120)
    while not done.is_set():
        pipe = client.pipeline(transaction=True)
        for account in ACCOUNTS:
            pipe.incrby(account, 0)
        assert sum(pipe.execute()) == 0
        assert sum(map(int, client.mget(ACCOUNTS))) == 0
        assert (client.eval(TOTAL, 0), client.eval_ro(TOTAL, 0)) == (0, 0)


def check_ledger(client):
    """The balances follow from the recorded moves, and each move was recorded once."""
    balances, count = [0] * len(ACCOUNTS), 0
    for source in range(len(ACCOUNTS)):
        for entry in client.lrange(f"moves:{source}", 0, -1):
            target, amount = map(int, entry.split())
            balances[source] -= amount
            balances[target] += amount
            count += 1
    assert [int(balance) for balance in client.mget(ACCOUNTS)] == balances
    return count


def stress(server, auditors):
    """Moves amounts until scripts have met each other's locks. Returns the number of moves."""
    server.one().mset(dict.fromkeys(ACCOUNTS, 0))
    rounds, done = 0, threading.Event()
    with concurrent.futures.ThreadPoolExecutor(MOVERS + len(auditors)) as pool:
        audits = [pool.submit(audit, auditor, done) for auditor in auditors]
        try:
            while server.info("stats")["script_lock_conflicts"] < 20:
                assert rounds < 50, "the scripts do not run concurrently"
                movers = [pool.submit(move, server, seed) for seed in range(MOVERS)]
                server.one().execute_command("BGSAVE", "SCHEDULE")
                for mover in movers:
                    mover.result()
                rounds += 1
        finally:
            done.set()
        for finished in audits:
            finished.result()
    moves = rounds * MOVERS * BATCHES * MOVES
    assert server.info("stats")["exclusive_script_runs"] < moves / 2
    return moves


def test_transfers_are_atomic_on_a_leader_and_its_follower(cluster):
    leader, follower = cluster(2, threads=4)
    leader.one().mset(dict.fromkeys(ACCOUNTS, 0))
    until(lambda: state(follower) == state(leader))
    moves = stress(leader, [leader, follower])
    assert check_ledger(leader.one()) == moves
    until(lambda: state(follower) == state(leader))


def test_transfers_are_atomic_after_a_crash(node):
    server = node(threads=4, fsync="always")
    moves = stress(server, [server, server])
    server.kill()
    server.start()
    assert check_ledger(server.one()) == moves


def test_transfers_are_atomic_in_leaderless_mode(node):
    nodes = Replicas(node, 3, {"r": 2, "w": 2, "threads": 4}).nodes
    # Scripts without declared keys all run on one primary.
    nodes[0].one().eval("return redis.call('set', 'probe', 1)", 0)
    (primary,) = [each for each in nodes if "cmdstat_set" in each.info("commandstats")]
    moves = stress(primary, [primary])
    until(lambda: state(nodes[0]) == state(nodes[1]) == state(nodes[2]))
    assert [check_ledger(each.one()) for each in nodes] == [moves] * 3


# The server checks the time between instructions. A busy machine can skip from before 50 ms to the first loop's end.
SLOW = "while os.clock() < 0.06 do end for _ = 1, 1e6 do end"
RESTARTS = {"whole keyspace": "redis.call('dbsize')", "slow": SLOW}


@pytest.mark.parametrize("cause", RESTARTS.values(), ids=RESTARTS)
def test_a_script_that_is_restarted_after_writing_has_its_effects_once(start_server, cause):
    server = start_server(notify_keyspace_events="K$")
    client = server.client()
    client.rpush("large", *range(1_000))
    client.set("gone", "here")
    script = f"""
        local found = redis.call('getdel', 'gone')
        redis.call('incr', 'n') redis.call('lpop', 'large') redis.call('xadd', 'stream', '*', 'f', 'v')
        redis.call('select', 1) redis.call('sadd', 'set', redis.call('incr', 'm')) redis.call('publish', 'c', 'script')
        {cause} return found
    """
    with RawConnection(server.port) as subscriber:
        ask(subscriber, "SUBSCRIBE", "c")
        ask(subscriber, "SUBSCRIBE", "__keyspace@0__:n")
        assert client.eval(script, 0) == b"here"
        client.publish("c", "end")
        assert [subscriber.reply().split()[-1] for _ in range(3)] == [b"incrby", b"script", b"end"]
    assert (client.get("n"), client.llen("large"), client.xlen("stream")) == (b"1", 999, 1)
    assert server.client(db=1).smembers("set") == {b"1"}
    assert client.info("stats")["exclusive_script_runs"] == 1


def test_writes_that_are_rolled_back_do_not_break_a_watch(start_server):
    server = start_server()
    client = server.client()
    client.set("kept", 1)
    # The two runs take different branches, because the time is the only state that they can share.
    script = """
        local now = redis.call('time')
        if now[1] * 1e6 + now[2] < tonumber(ARGV[1]) then
            redis.call('del', 'kept') redis.call('set', 'missing', 1)
            redis.call('del', 'missing') redis.call('set', 'missing', 1)
            while true do end
        end
    """
    with RawConnection(server.port) as watcher:
        ask(watcher, "WATCH", "kept", "missing")
        for _ in range(100):
            seconds, micros = client.time()
            client.eval(script, 0, seconds * 10**6 + micros + 40_000)
            if client.info("stats")["slow_script_restarts"]:
                break
        assert client.info("stats")["slow_script_restarts"] == 1
        assert (
            watcher.ask([[b"MULTI"], [b"MGET", b"kept", b"missing"], [b"EXEC"]])[2] == b"*1\r\n*2\r\n$1\r\n1\r\n$-1\r\n"
        )


def test_once_stores_the_reply_of_the_last_run(client):
    for script in ("return redis.call('incr', 'n')", "redis.call('incr', 'n') return redis.call('dbsize') * 0 + 2"):
        replies = [client.execute_command("ONCE", script, "EVAL", script, 1, "key") for _ in range(2)]
        assert replies == [int(client.get("n"))] * 2


def test_a_large_string_is_not_copied_for_a_rollback(start_server):
    client = start_server().client()
    client.setbit("bits", 8 << 20, 1)
    client.eval("return redis.call('getbit', 'bits', 1) + redis.call('incr', 'n')", 0)
    client.eval("return redis.call('setbit', KEYS[1], 1, 1)", 1, "bits")
    assert forced_exclusive_runs(client) == 0
    client.eval("return redis.call('setbit', 'bits', 2, 1)", 0)
    assert (client.info("stats")["exclusive_script_runs"] > 0, client.bitcount("bits")) == (True, 3)
