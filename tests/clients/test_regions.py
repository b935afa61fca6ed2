"""Several regions that write the same keys: whatever is cut, killed and healed, they end with the same.

Each region is a node, or a cluster, of its own. Cables between them can be severed.
"""

import contextlib
import itertools
import os
import random
import re
import threading
import time

import pytest
import redis
from clusters import caught_up, node, until  # noqa: F401
from conftest import free_port
from redis.backoff import NoBackoff
from redis.retry import Retry
from harness.clusters.regions import NAMES, regions, state
from harness.manual.tables import rows

pytestmark = pytest.mark.trefoil


def test_what_is_written_at_once_during_a_cut_is_merged(regions):
    world = regions(local=True)
    us, eu, ap = [node.one(decode_responses=True) for node in world.nodes]
    us.set("n", 10)
    us.sadd("cart", "tea", "milk")
    us.set("gone", "x")
    until(lambda: ap.get("gone") and eu.get("gone"), "what was written before")
    world.sever(1)
    us.incrby("n", 5)
    eu.incrby("n", 7)
    ap.decrby("n", 1)
    us.srem("cart", "tea")
    eu.sadd("cart", "bread")
    eu.delete("gone")
    us.hset("user", "name", "ada")
    eu.hset("user", "city", "paris")
    us.zincrby("board", 2.5, "ada")
    eu.zincrby("board", 1.5, "ada")
    for region, by in ((us, "1e-05"), (eu, "0.000250000000000000001")):
        region.execute_command("INCRBYFLOAT", "cost", by)
        region.execute_command("HINCRBYFLOAT", "costs", "ada", by)
    cycles = eu.pipeline(transaction=False)
    for _ in range(1_000):
        cycles.incrby("reused", 1_800_000_000_000_000_000).delete("reused")
    cycles.incr("reused").incr("reused").execute()
    assert eu.get("n") == "17" and us.get("gone") == "x"
    world.mend()
    world.agree()
    for region in (us, eu, ap):
        assert region.get("n") == "21"
        assert region.smembers("cart") == {"milk", "bread"}
        assert region.get("gone") is None
        assert region.hgetall("user") == {"name": "ada", "city": "paris"}
        assert region.zscore("board", "ada") == 4.0
        assert region.get("cost") == region.hget("costs", "ada") == "0.00026"
        assert region.get("reused") == "2"
    world.sever(1)
    assert [region.execute_command("INCREX", "n", "UBOUND", 10, "SATURATE") for region in (us, eu)] == [[10, -11]] * 2
    world.mend()
    assert world.agree()[b"n"][0] == b"10"


def said(reply):
    """A reply as the table has it."""
    if isinstance(reply, dict):
        reply = itertools.chain(*reply.items())
    elif not isinstance(reply, (list, set, tuple)):
        return str(int(reply) if isinstance(reply, float) else reply)
    return " ".join(map(said, reply))


def test_writing_at_the_same_time_means_what_the_documentation_says(regions):
    world = regions(local=True)
    clients = [node.one(decode_responses=True) for node in world.nodes]
    wrong = []
    for (before, first, second, question, answer), swapped in itertools.product(rows(), (False, True)):
        clients[2].flushdb()
        world.agree()
        clients[2].execute_command(*before.split())
        world.agree()
        world.sever(0)
        one, other = (1, 0) if swapped else (0, 1)
        clients[one].execute_command(*first.split())
        time.sleep(0.005)
        clients[other].execute_command(*second.split())
        world.mend()
        # Equal states can hide a losing write that is still in flight. Each marker arrives after it.
        for at in (one, other):
            clients[at].set(f"marker{at}", 1)
        world.agree()
        replies = {said(client.execute_command(*question.split())) for client in clients}
        if replies != {answer}:
            wrong.append((before, first, second, question, answer, replies))
    assert not wrong


def test_nothing_is_remembered_of_what_all_know(regions):
    world = regions(local=True)
    for at, region in enumerate(world.nodes):
        region.one().mset({f"k{at}:{i}": i for i in range(500)})
        region.one().incr("n")
    world.agree()
    world.settle()
    world.nodes[2].one().incr("n")
    world.agree()

    def told():
        return {row["region"]: row["state"] for row in world.nodes[0].lag() if row["lag-records"] == 0}

    until(lambda: told() == {"eu": "streaming", "ap": "streaming"}, "that all are told of all")
    assert world.nodes[0].one().get("n") == b"4"


def test_a_delete_right_after_a_crash_is_heard(regions):
    world = regions()
    us, eu = [node.one() for node in world.nodes[:2]]
    # So that nothing is settled, and it counts who had seen what.
    world.sever(2)
    eu.set("lock", 1)
    eu.sadd("s", "a", "b")
    until(lambda: us.exists("lock", "s") == 2, "what was written before the crash")
    world.nodes[1].kill()
    world.nodes[1].restart()
    eu = world.nodes[1].one()
    eu.delete("lock")
    eu.srem("s", "a")
    until(lambda: not us.exists("lock") and us.smembers("s") == {b"b"}, "that it is gone elsewhere")
    world.mend()
    world.agree()


def test_a_table_is_emptied_elsewhere_while_clients_write(regions):
    world = regions()
    us, eu = [node.one() for node in world.nodes[:2]]
    us.mset({f"k{at}": at for at in range(10_000)})
    until(lambda: eu.dbsize() >= 10_000, "what is to go")
    with writing(world.nodes[1:2] * 4, 0):
        us.flushdb()
        until(lambda: eu.dbsize() < 100, "that they go")
    world.agree()


def test_a_value_that_gives_way_is_shown_with_the_one_that_stays(regions):
    world = regions(local=True)
    us, eu = [node.one(decode_responses=True, protocol=3) for node in world.nodes[:2]]
    us.set("k", "a")
    us.hset("h", "f", "a")
    world.agree()
    world.sever(0)
    us.set("k", "b")
    us.hset("h", "f", "b")
    us.incr("n")
    time.sleep(0.005)
    eu.set("k", "c")
    eu.hset("h", "f", "c")
    eu.incr("n")
    world.mend()
    world.agree()
    for client in (us, eu):
        # It is noted right after the value is shown.
        until(lambda: len(client.execute_command("CONFLICT", "LOG")) >= 2, "the conflicts")
        log = client.execute_command("CONFLICT", "LOG")
        found = {(one["key"], one["name"]): one for one in log}
        assert found.keys() == {("k", ""), ("h", "f")}
        for one in found.values():
            assert [one[name] for name in ("kept", "kept-region", "lost", "lost-region")] == ["c", "eu", "b", "us"]
        assert client.execute_command("CONFLICT", "RESET") == "OK"
        assert client.execute_command("CONFLICT", "LOG", -1) == []


def test_a_handler_decides_between_values_in_all_regions(regions):
    world = regions()
    clients = [node.one(decode_responses=True, protocol=3) for node in world.nodes]
    us, eu, ap = clients
    conflict = lambda client, *words: client.execute_command("CONFLICT", *words)

    def clash(key, *values):
        world.sever(0)
        world.sever(1)
        for client, value in zip(clients, values):
            client.set(key, value)
            client.hset("h", key, value)
            # Equal states can hide a losing write that is still in flight. The marker arrives after it.
            client.set(f"marker:{key}:{value}", 1)
            time.sleep(0.005)
        world.mend()
        return world.agree()

    clash("k", 7, 3, 5)
    for client in clients:
        siblings = lambda: sorted((one["value"], one["region"]) for one in conflict(client, "SIBLINGS", "k"))
        until(lambda: siblings() == [("3", "eu"), ("5", "ap"), ("7", "us")], "all three values")
        assert client.get("k") == "5"
        assert sorted(conflict(client, "LIST")) == [[0, "h"], [0, "k"]]
    largest = """local most = 0
        for _, one in ipairs(siblings) do most = math.max(most, tonumber(one.value)) end
        return most"""
    assert conflict(eu, "HANDLER", "SET", "default", "largest", largest) == "OK"
    # What was written before is decided anew, and all say the same.
    until(lambda: all(client.get("k") == "7" for client in clients), "that the largest one is shown")
    assert all(client.hget("h", "k") == "7" for client in clients)
    clash("l", 1, 9, 2)
    until(lambda: all(client.get("l") == "9" for client in clients), "that the largest one is shown")
    assert conflict(ap, "HANDLER", "GET", "default")["name"] == "largest"
    for node in world.nodes:
        node.one().bgsave()
    world.nodes[2].kill()
    world.nodes[2].restart()
    ap = clients[2] = world.nodes[2].one(decode_responses=True, protocol=3)
    assert ap.get("l") == "9" and conflict(ap, "HANDLER", "GET", "default")["region"] == "eu"
    assert {one["key"] for one in conflict(ap, "LOG", -1)} == {"k", "l", "h"}, "they survive"
    assert conflict(us, "RESOLVE", "l", 4) == conflict(us, "RESOLVE", "h", "k", 1) == "OK"
    until(lambda: ap.get("l") == "4" and ap.hget("h", "k") == "1", "that it is resolved")
    until(lambda: not conflict(ap, "SIBLINGS", "l"), "that nothing competes for it")
    # Who fails decides nothing.
    assert conflict(us, "HANDLER", "SET", "default", "none", "error('no')") == "OK"
    until(lambda: ap.get("k") == "5", "that the latest one is shown")
    with pytest.raises(redis.ResponseError, match="handler:1"):
        conflict(us, "HANDLER", "SET", "default", "wrong", "return return")
    assert conflict(us, "HANDLER", "DEL", "default") == "OK"
    until(lambda: conflict(ap, "HANDLER", "GET", "default") is None, "that there is no handler")


def test_regions_are_compared_while_all_write(regions):
    world = regions()
    world.nodes[0].one().mset({f"k{at}": at for at in range(1_000)})
    world.agree()
    verify = lambda: world.nodes[1].one(protocol=3, socket_timeout=60).execute_command("REPLICATION", "VERIFY")
    with writing(world.nodes, 1):
        rows = {row[b"region"]: row for row in verify()}
        assert rows.keys() == {b"us", b"ap"}
        for row in rows.values():
            assert row[b"state"] in (b"same", b"busy") and row[b"busy-stripes"] < 50 < row[b"same-stripes"], row
    world.agree()
    states = until(lambda: b"busy" not in (found := {row[b"state"] for row in verify()}) and found, "idle stripes")
    assert states == {b"same"}


def test_changes_and_conflicts_are_told_where_they_arrive(regions):
    world = regions(notify_keyspace_events="KEA", region_bandwidth="100kb")
    us, eu = [node.one(decode_responses=True) for node in world.nodes[:2]]
    listener = eu.pubsub()
    listener.psubscribe("__keyevent@0__:*", "__trefoil__:conflicts")
    told = lambda: (listener.get_message(timeout=5) or {}).get("data")
    assert (told(), told()) == (1, 2)
    us.set("k", "a")
    assert told() == "k"
    world.agree()
    world.sever(0)
    us.set("k", "b")
    time.sleep(0.005)
    eu.set("k", "c")
    world.mend()
    until(lambda: told() == "kept=eu lost=us db=0 field= key=k", "the conflict")
    compared = lambda: all(row["clock-ahead-ms"] is not None for row in world.nodes[0].lag())
    until(compared, "that clocks are compared")
    assert all(row["clock-ahead-ms"] < 100 for row in world.nodes[0].lag())


def test_nothing_waits_for_a_region_that_is_gone(regions):
    world = regions(static=True)
    us, eu, ap = world.nodes
    ap.one().set("k", "old")
    world.agree()
    world.sever(1)
    ap.one().set("late", "only us has heard of it")
    until(lambda: us.one().get("late"), "that us hears of it")
    us.one().delete("k")
    ap.kill()
    assert int(us.info()["region_unsettled_keys"]) > 0
    for left in (us, eu):
        left.kill()
        left.options["regions"] = re.sub("ap=[^,]*", "ap=", left.options["regions"])
        left.restart()
    world.nodes.pop()
    world.mend()
    world.settle()
    assert world.agree().keys() == {b"late"}


def test_a_user_who_moves_finds_what_he_wrote(regions, node):  # noqa: F811
    world = regions(static=True, region_wait=30_000)
    port = free_port()
    options = {**world.options(1), "peer": f"127.0.0.1:{port}", "region_wait": 30_000}
    follower = node(replicaof=f"127.0.0.1 {world.nodes[1].port}", **options)
    caught_up(world.nodes[1], follower)
    us, eu, near = [one.one() for one in (*world.nodes[:2], follower)]
    for at in range(200):
        us.set("k", at)
        token = us.execute_command("SESSION", "TOKEN")
        for there in (eu, near):
            assert there.execute_command("SESSION", "RESUME", token) == b"OK"
            assert int(there.get("k")) == at
        # What is written through a follower is there before it says what it has seen.
        near.set("back", at)
        assert us.execute_command("SESSION", "RESUME", near.execute_command("SESSION", "TOKEN")) == b"OK"
        assert int(us.get("back")) == at
    world.sever(0)
    eu.config_set("region-wait", 2_000)
    us.set("k", "late")
    token = us.execute_command("SESSION", "TOKEN")
    with pytest.raises(redis.exceptions.TryAgainError):
        eu.execute_command("SESSION", "RESUME", token)
    world.mend()
    until(lambda: resumed(eu, token), "what was written meanwhile")
    assert eu.get("k") == b"late"


def resumed(client, token):
    try:
        return client.execute_command("SESSION", "RESUME", token)
    except redis.ResponseError:
        return None


def test_what_regions_cannot_merge_is_refused(regions):
    world = regions()
    with pytest.raises(redis.ResponseError, match="cannot be swapped in multi-leader"):
        world.nodes[0].one().swapdb(0, 1)
    assert world.nodes[0].promise()["mode"] == "multi-leader"


COMMANDS = "set del sadd srem hset hdel zadd push pop insert trim expire".split()


def write(node, seed, counted, stop):
    """Random commands on a few keys; what was counted for certain goes to `counted`."""
    dice, client = random.Random(seed), None
    while not stop.is_set():
        try:
            # A retry by itself would count twice what was done before the answer was lost.
            client = client or node.one(retry=Retry(NoBackoff(), 0))
            name, field = f"k{dice.randrange(6)}", f"f{dice.randrange(4)}"
            command = dice.choice(["count"] * 4 + COMMANDS)
            match command:
                case "count":
                    counted["unknown"] += 1
                    client.incr("counter")
                    counted["unknown"] -= 1
                    counted["known"] += 1
                case "set":
                    client.set(f"s:{name}", dice.random())
                case "del":
                    client.delete(f"{dice.choice('szhl')}:{name}", f"m:{name}")
                case "sadd":
                    client.sadd(f"m:{name}", field)
                case "srem":
                    client.srem(f"m:{name}", field)
                case "hset":
                    client.hset(f"h:{name}", field, dice.random())
                case "hdel":
                    client.hdel(f"h:{name}", field)
                case "zadd":
                    client.zadd(f"z:{name}", {field: dice.random()})
                case "push":
                    dice.choice([client.lpush, client.rpush])(f"l:{name}", dice.random(), field)
                case "pop":
                    dice.choice([client.lpop, client.rpop])(f"l:{name}")
                case "insert":
                    client.linsert(f"l:{name}", "before", field, dice.random())
                case "trim":
                    client.ltrim(f"l:{name}", 0, 5)
                case "expire":
                    client.pexpire(f"{dice.choice('szhl')}:{name}", 1_500)
        except (redis.RedisError, OSError):
            client = None
            stop.wait(0.05)


@contextlib.contextmanager
def writing(nodes, seed):
    """Random writes to each of these nodes meanwhile. What is counted at each, for certain and perhaps."""
    stop, counts = threading.Event(), [{"known": 0, "unknown": 0} for _ in nodes]
    writers = [
        threading.Thread(target=write, args=(node, seed * 100 + at, counts[at], stop), daemon=True)
        for at, node in enumerate(nodes)
    ]
    for writer in writers:
        writer.start()
    try:
        yield counts
    finally:
        stop.set()
        for writer in writers:
            writer.join()


@pytest.mark.parametrize("seed", range(1, 1 + int(os.environ.get("SEEDS", 2))))
def test_regions_that_are_cut_and_killed_end_with_the_same(regions, seed):
    world, dice = regions(fsync="always", local=True), random.Random(seed)
    with writing(world.nodes, seed) as counts:
        for _ in range(8):
            at = dice.randrange(len(NAMES))
            match dice.choice(["sever", "mend", "kill", "save"]):
                case "sever":
                    world.sever(at)
                case "mend":
                    world.mend()
                case "kill":
                    world.nodes[at].kill()
                    world.nodes[at].restart()
                case "save":
                    world.nodes[at].one().bgsave()
            time.sleep(0.4)
        until(lambda: sum(count["known"] for count in counts) > 100, "enough increments")
    world.mend()
    world.agree()
    # What was to expire has, everywhere.
    time.sleep(2)
    world.agree()
    known, unknown = (sum(count[what] for count in counts) for what in ("known", "unknown"))
    assert known > 100
    assert known <= int(world.nodes[0].one().get("counter")) <= known + unknown


def outgrow(node, segment, value=bytes(100_000)):  # noqa: F811
    """Writes until `segment` is further back than the 1 MB retained for an absent region, and has it deleted."""
    client = node.one()
    while node.files("wal-")[-1] == segment:
        client.set("padding", value)
    for at in range(30):
        client.set("padding", value)
    client.delete("padding")
    until(lambda: client.save() and segment not in node.files("wal-"), "a trimmed log")


@pytest.mark.parametrize("seed", range(1, 1 + int(os.environ.get("SEEDS", 1))))
def test_a_region_that_was_away_for_too_long_merges_what_both_wrote(regions, seed):
    world = regions(max_retained_log="1mb", local=True)
    us, eu, ap = world.nodes
    us.one().mset({f"old{at}": at for at in range(2_000)})
    us.one().rpush("l:k0", *range(100))
    us.one().set("gone", 1)
    world.agree()
    world.settle()
    world.sever(1)
    with writing(world.nodes, seed) as counts:
        us.one().delete("gone", "old0")
        eu.one().delete("old1")
        for region, segment in [(region, region.files("wal-")[-1]) for region in world.nodes]:
            outgrow(region, segment)
        world.mend()
        time.sleep(1)
    # What was to expire has, everywhere.
    time.sleep(2)
    state = world.agree()
    assert state[b"counter"][0] == str(sum(count["known"] for count in counts)).encode()
    states = [row["heard-states"] for node in world.nodes for row in node.lag()]
    assert sum(states) > 0, states
    assert not {b"gone", b"old0", b"old1"} & state.keys() and b"old2" in state
    world.settle()


def add(world, node, at, seed):  # noqa: F811
    """A node that follows another region until it has all, and then leads its own."""
    heir = node(replicaof=f"127.0.0.1 {seed.port}", **world.options(at))
    end = seed.end()
    until(lambda: heir.info()["master_link_status"] == "up" and heir.end() >= end, "that it has all")
    heir.lead()
    until(lambda: heir.info()["trefoil_role"] == "leader", "that it leads")
    # It follows no more, and is not waited for.
    until(lambda: seed.ask("REPLICATION", "FORGET", heir.info()["trefoil_node"]), "that it is forgotten")
    return heir


def join(world, node, at, seed):  # noqa: F811
    """A new region that begins with what the others have."""
    world.sever(at)
    joining = node(region_joins="yes", **world.options(at))
    for command in ("GET", "SET"):
        with pytest.raises(redis.exceptions.BusyLoadingError):
            joining.one(retry=Retry(NoBackoff(), 0)).execute_command(command, "k", *"v"[: command == "SET"])
    world.mend()
    until(lambda: joining.one().exists("counter"), "that it has the data of the others")
    return joining


@pytest.mark.parametrize("how", [add, join])
def test_a_region_is_added_while_the_others_write_and_one_comes_back_without_its_disk(regions, node, how):  # noqa: F811
    world = regions(count=2, static=True, local=True)
    us, eu = world.nodes
    us.one().mset({f"old{at}": at for at in range(5_000)})
    us.one().bgsave()
    with writing(world.nodes, 0) as counts:
        world.nodes.append(how(world, node, 2, us))
        world.nodes[2].one().incrby("counter", 1000)
        time.sleep(0.5)
    known = 1000 + sum(count["known"] for count in counts)
    until(lambda: int(eu.one().get("counter")) == known, "that all is counted")
    time.sleep(2)
    assert len(world.agree()) >= 5_000
    world.settle()
    # One has its data from the other, and a log of its own: tokens tell them apart.
    for here, there in itertools.permutations([us, world.nodes[2]]):
        here.one().set("moved", here.port)
        token = here.one().execute_command("SESSION", "TOKEN")
        client = there.one()
        client.config_set("region-wait", 30_000)
        assert client.execute_command("SESSION", "RESUME", token) == b"OK"
        assert int(client.get("moved")) == here.port
    # One loses its disk, and takes another one's data; it does not number its records as before.
    us.kill()
    if how is join:
        # It would take what it wrote before for something that it has seen and deleted.
        anew = node(region_joins="yes", **world.options(0))
        until(lambda: "lost data" in anew.log.read_text(), "that it is refused")
        with pytest.raises(redis.exceptions.BusyLoadingError):
            anew.one(retry=Retry(NoBackoff(), 0)).get("counter")
        anew.kill()
    world.nodes[0] = add(world, node, 0, eu)
    world.nodes[0].one().incr("counter")
    eu.one().incr("counter")
    until(lambda: {int(one.one().get("counter")) for one in world.nodes} == {known + 2}, "that all is counted")
    world.agree()


def test_a_region_changes_its_leader_and_nothing_is_lost_or_counted_twice(regions, node):  # noqa: F811
    world = regions(static=True, local=True)
    us, eu = world.nodes[0], world.nodes[1]
    port = free_port()
    options = {**world.options(0), "peer": f"127.0.0.1:{port}"}
    heir = node(replicaof=f"127.0.0.1 {us.port}", **options)
    for client in (us.one(), eu.one()):
        for _ in range(300):
            client.incr("n")
    until(lambda: state(heir) == state(us) == state(eu), "the follower has all")
    us.kill()
    heir.lead()
    for cable in (world.cables[1, 0], world.cables[2, 0]):
        cable.target = port
    for client, times in ((heir.one(), 100), (eu.one(), 150)):
        for _ in range(times):
            client.incr("n")
    world.nodes[0] = heir
    until(lambda: eu.one().get("n") == b"850", "that all is counted")
    assert world.agree()[b"n"][0] == b"850"
