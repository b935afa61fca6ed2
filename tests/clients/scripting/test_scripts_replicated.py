"""Scripts, functions and conflict handlers through followers, across failover and in all modes."""

import pytest
import redis
from clusters import node, until
from harness.clients.raw_client import ask, send
from harness.clusters.failover import leader_of, nodes
from harness.clusters.leaderless import Replicas
from harness.clusters.regions import regions, state
from harness.features.scripts import LIBRARY
from harness.reference.valkey import valkey
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil
__all__ = ["node", "nodes", "regions", "valkey"]

COUNT = "redis.call('rpush', KEYS[1] .. ':log', math.random(1e9)) return redis.call('incr', KEYS[1])"
READ = "return redis.call('get', KEYS[1])"


def test_scripts_and_functions_work_through_a_follower_and_across_failover(nodes):
    leader, *followers = nodes
    clients = [follower.one() for follower in followers]
    client = clients[0]
    (sha,) = {each.script_load(COUNT) for each in clients}
    assert client.evalsha(sha, 1, "n") == 1
    assert client.eval_ro(READ, 1, "n") == b"1"
    leader.one().script_flush()
    assert client.pipeline().evalsha(sha, 1, "n").eval(READ, 1, "n").execute() == [2, b"2"]
    assert client.function_load(LIBRARY) == b"lib"
    assert len(client.function_list()) == 1
    assert (client.fcall("add", 1, "n", 8), client.fcall_ro("peek", 1, "n")) == (10, b"10")
    until(lambda: all(state(follower) == state(leader) for follower in followers))
    leader.kill()
    leader_of(nodes)
    assert [each.evalsha(sha, 1, "n") for each in clients] == [11, 12]
    assert [each.fcall("add", 1, "n", 1) for each in clients] == [13, 14]


def test_a_scripts_own_error_does_not_disturb_forwarding(nodes):
    script = "redis.call('incr', KEYS[1]) return redis.error_reply(ARGV[1])"
    long_error = "INVALID " + "x" * 200_000
    with RawConnection(nodes[1].port) as connection:
        reply = ask(connection, "EVAL", script, 1, "n", "NOTDONE job is pending")
        assert nodes[0].one().get("n") == b"1"
        assert reply == b"-ERR NOTDONE job is pending\r\n"
        assert ask(connection, "EVAL", script, 1, "n", long_error) == f"-{long_error}\r\n".encode()
        assert ask(connection, "INCR", "n") == b":3\r\n"


def test_flush_kill_and_publish_through_a_follower(nodes):
    leader, follower, _ = nodes
    client = follower.one()
    sha = client.script_load("return redis.call('publish', 'c', 'hello')")
    with RawConnection(follower.port) as subscriber:
        ask(subscriber, "SUBSCRIBE", "c")
        client.evalsha(sha, 0)
        assert b"hello" in subscriber.reply()
    client.script_flush()
    with pytest.raises(redis.exceptions.NoScriptError):
        client.evalsha(sha, 0)
    leader.one().config_set("busy-reply-threshold", 10)
    with (
        RawConnection(follower.port) as runner,
        RawConnection(follower.port) as killer,
        RawConnection(leader.port) as direct,
    ):
        send(runner, "EVAL", "while true do end", 0)
        until(lambda: ask(direct, "PING").startswith(b"-BUSY"))
        assert ask(killer, "SCRIPT", "KILL") == b"+OK\r\n"
        assert b"killed" in runner.reply()
    follower.one().config_set("follower-writes", "readonly")
    assert client.eval(READ, 1, "n") is None
    with pytest.raises(redis.ReadOnlyError):
        client.eval(COUNT, 1, "n")


def test_a_forwarded_script_runs_with_the_permissions_of_its_client(nodes):
    follower = nodes[1]
    follower.ask("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+evalsha", "+incr")
    sha = follower.one().script_load("return {redis.acl_check_cmd('incr', 'x'), redis.call(ARGV[1], ARGV[2])}")
    client = follower.one(username="app", password="secret")
    assert client.evalsha(sha, 0, "incr", "app:n") == [None, 1]
    for denied in (("incr", "other"), ("del", "app:n")):
        with pytest.raises(redis.ResponseError, match="ACL failure in script"):
            client.evalsha(sha, 0, *denied)


def test_a_leader_with_an_unkillable_script_can_be_shut_down(nodes):
    leader = nodes[0]
    leader.one().config_set("busy-reply-threshold", 10)
    with RawConnection(leader.port) as runner, RawConnection(leader.port) as other:
        ask(runner, "SET", "k", "before")
        assert ask(runner, "WAIT", 2, 0) == b":2\r\n"
        send(runner, "EVAL", "redis.call('set', 'k', 'during') while true do end", 0)
        until(lambda: ask(other, "PING").startswith(b"-BUSY"))
        send(other, "SHUTDOWN", "NOSAVE")
        assert leader.process.wait(timeout=60) == 0
    assert leader_of(nodes).one().get("k") == b"before"


def test_the_effects_of_concurrent_scripts_merge_across_regions(regions):
    world = regions(local=True)
    clients = [region.one() for region in world.nodes]
    clients[0].function_load(LIBRARY)
    until(lambda: all(client.function_list() for client in clients))
    world.sever(1)
    for number, client in enumerate(clients[:2]):
        assert (client.eval(COUNT, 1, "n"), client.fcall("add", 1, "n", 10)) == (1, 11)
        client.function_load(f"#!lua name=l{number}\nredis.register_function('same', function() return {number} end)")
    world.mend()
    # Each library was loaded after its region's writes, so it arrives after them.
    until(lambda: all(len(client.function_list()) == 3 for client in clients))
    merged = world.agree()
    assert merged[b"n"][0] == b"22" and len(merged[b"n:log"][0]) == 2
    assert [client.fcall("same", 0) for client in clients] == [0, 0, 0]


@pytest.mark.parametrize("count, options", [(3, {}), (3, {"n": 3}), (5, {"n": 3})], ids=["full", "n-is-all", "sharded"])
def test_any_leaderless_node_runs_scripts_on_any_key(node, count, options):
    clients = Replicas(node, count, {"r": 2, "w": 2, **options}).clients()
    clients[0].function_load(LIBRARY)
    assert [clients[0].fcall("add", 1, f"f{at}", 1) for at in range(20)] == [1] * 20
    keys = [f"{{k{at}}}" if count == 5 else f"k{at}" for at in range(20)]
    for turn, client in enumerate(clients, start=1):
        sha = client.script_load(f"{COUNT} -- {turn}")
        assert [client.evalsha(sha, 1, key) for key in keys] == [turn] * 20
        assert [clients[0].eval_ro(READ, 1, key) for key in keys] == [str(turn)] * 20
        assert [clients[-1].llen(f"{key}:log") for key in keys] == [turn] * 20
    if count == 5:
        with pytest.raises(redis.ResponseError, match="non local key"):
            clients[0].eval("for i = 1, 99 do redis.call('get', i) end", 1, "k")


def test_conflict_handlers_take_large_values_and_report_failures(regions):
    world = regions()
    us, eu, _ = clients = [region.one() for region in world.nodes]
    us.execute_command("CONFLICT", "HANDLER", "SET", "default", "join", "return siblings[1].value .. siblings[2].value")
    until(lambda: eu.execute_command("CONFLICT", "HANDLER", "GET", "default"))
    world.sever(1)
    us.set("k", "u" * 600_000)
    eu.set("k", "e" * 600_000)
    world.mend()
    until(lambda: all(client.strlen("k") == 1_200_000 for client in clients))
    assert [region.info()["region_conflict_handler_failures"] for region in world.nodes] == [0, 0, 0]
    sorts = "local t = {} for i = 1, 500 do t[i] = -i end for i = 1, 1e9 do table.sort(t) end"
    us.execute_command("CONFLICT", "HANDLER", "SET", "default", "slow", sorts)
    until(lambda: all(client.strlen("k") == 600_000 for client in clients))
    for region in world.nodes:
        assert region.info()["region_conflict_handler_failures"] > 0
        until(lambda region=region: region.says("conflict handler failed") and region.says("library functions"))


def test_a_script_waits_for_followers_only_if_it_writes(nodes):
    leader = nodes[0]
    client = leader.one()
    client.set("k", 1)
    client.config_set("leader-wait", 600_000)
    client.config_set("min-replicas-to-write", 3)
    until(lambda: leader.info()["acks_blocked"] == 1)
    assert [it.one().eval(READ, 1, "k") for it in nodes] == [b"1"] * 3

    script = "redis.call('publish', 'c', redis.call('get', 'k')) return redis.pcall('incr', 'k')"
    with RawConnection(leader.port) as writer, RawConnection(leader.port) as subscriber:
        ask(subscriber, "SUBSCRIBE", "c")
        client.config_set("slowlog-log-slower-than", 0)
        send(writer, "EVAL", script, 0)
        until(lambda: any(it["command"].startswith(b"publish") for it in client.slowlog_get(-1)), "a first run")
        assert client.get("k") == b"1"
        client.config_set("min-replicas-to-write", 0)
        assert writer.reply() == b":2\r\n"
        client.publish("c", "end")
        assert [subscriber.reply().split()[-1] for _ in range(2)] == [b"1", b"end"]


@pytest.mark.parametrize("cause", ["follower", "redis"])
def test_scripts_that_only_read_run_on_a_read_only_node(node, valkey, cause):
    if cause == "follower":
        leader = node()
        source, server = leader.one(), node(replicaof=f"127.0.0.1 {leader.port}", follower_writes="readonly")
    else:
        source, server = redis.Redis(port=valkey), node(replicaof=f"127.0.0.1 {valkey}")
    source.set("k", 1)
    client = server.one()
    until(lambda: client.get("k"), "replication")
    assert client.eval(READ, 1, "k") == b"1"
    read, write = client.pipeline().eval(READ, 1, "k").eval(COUNT, 1, "k").execute(raise_on_error=False)
    assert read == b"1" and isinstance(write, redis.ReadOnlyError)
    for script in (COUNT, "#!lua\n" + READ):
        with pytest.raises(redis.ReadOnlyError):
            client.eval(script, 1, "k")
