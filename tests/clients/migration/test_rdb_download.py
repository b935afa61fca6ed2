"""`redis-cli --rdb` on every kind of node: one consistent point that Redis loads, or a helpful error."""

import itertools
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import (
    caught_up,
    cluster,  # noqa: F401
    fill,
    node,  # noqa: F401
    until,
)
from conftest import free_port
from harness.clients.acl_client import Client
from harness.clusters.failover import Witness
from harness.clusters.founding import static_flags, wait_linked
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.clusters.topologies import YEAR_2100_MS
from harness.reference.redis_replication import download, saved
from redis.crc import key_slot
from redis_servers import (
    assert_same_data,
    data_of,
    deployed,
    populate,
    start_redis,  # noqa: F401
    trefoil,
    writing,
)

pytestmark = [pytest.mark.trefoil, pytest.mark.needs("redis-cli")]

KEYS = [b"key:%d" % at for at in range(40)]


def appending(_):
    """Transactions that keep the strings, the list and the counter at one length."""
    others = [line.split() for line in (b"LPUSH queue old", b"RPUSH queue x", b"LPOP queue", b"HINCRBY counts n 1")]
    return [[b"MULTI"], *([b"APPEND", key, b"x"] for key in KEYS), *others, [b"EXEC"]] * 10


def assert_one_point_during_writes(start_redis, writer, sources):
    fill(writer, 200)
    with writing(writer, appending) as wait:
        wait()
        for source in sources:
            until(lambda source=source: source.local().exists(KEYS[0]), "the first transaction")
            copy = start_redis("redis8", rdb=saved(source))
            assert copy.ask("DBSIZE") == writer.ask("DBSIZE")
            [text] = set(copy.ask("MGET", *KEYS))
            assert (b"".join(copy.ask("LRANGE", "queue", 0, -1)), int(copy.ask("HGET", "counts", "n"))) == (
                text,
                len(text),
            )
    for source in sources:
        until(lambda source=source: source.local().get(KEYS[0]) == writer.ask("GET", KEYS[0]), "the last transaction")
        assert data_of(start_redis("redis8", rdb=saved(source))) == data_of(writer)
        functions = start_redis(rdb=saved(source, "--functions-rdb"))
        assert (functions.ask("FCALL", "answer", 0), functions.info("keyspace")) == (
            writer.ask("FCALL", "answer", 0),
            {},
        )


def test_a_follower_and_a_read_replica_send_the_data_and_the_others_say_where_to_go(sharded, proxy, node, start_redis):
    group = sharded(1, 2)
    leader, follower, replica = group.leader(0), group.follower(0), group.join(member_kind="read-replica")
    populate(leader)
    assert_one_point_during_writes(start_redis, leader, [follower, replica])
    assert Client(follower.port)("PSYNC ? -1").startswith("-NOMASTERLINK only the leader")
    # redis-cli before 6.2 does not ask for the file alone.
    whole = Client(follower.port).everything_after(b"SYNC\r\n").lstrip(b"\n")
    length, _, file = whole.partition(b"\r\n")
    assert length == b"$%d" % len(file)

    witness = Witness(node.new_folder(), {"join": f"127.0.0.1:{leader.peer_port}"})
    try:
        front = proxy([leader])
        for option in ("--rdb", "--functions-rdb"):
            assert "connect to a data node" in download(witness, option)
            assert "send it to a node of the cluster" in download(front, option)
    finally:
        witness.kill()


def test_field_deadlines_reach_redis_and_valkey(node, start_redis):
    """Valkey and earlier releases store deadlines that Redis refuses. Exports for Redis lower them."""
    late, latest_in_redis = 1 << 50, (1 << 46) - 1
    valkey, plain, for_valkey = start_redis(), node(dbfilename="dump.rdb"), node(save_rdb="valkey")
    valkey.ask("HSETEX", "h", "PXAT", YEAR_2100_MS, "FIELDS", 2, "near", 1, "far", 2)
    valkey.ask("HPEXPIREAT", "h", late, "FIELDS", 1, "far")
    for server in (plain, for_valkey):
        server.ask("RESTORE", "h", 0, valkey.ask("DUMP", "h"))

    def deadlines(server):
        return server.ask("HPEXPIRETIME", "h", "FIELDS", 2, "near", "far")

    assert deadlines(start_redis(rdb=saved(for_valkey))) == [YEAR_2100_MS, late]
    # The first save must not change the server that downloads are for.
    assert plain.ask("SAVE")
    redis8 = start_redis("redis8", rdb=saved(plain))
    assert deadlines(redis8) == [YEAR_2100_MS, latest_in_redis]
    for server, far in [(redis8, latest_in_redis), (valkey, late)]:
        server.ask("DEL", "h")
        plain.ask("MIGRATE", "127.0.0.1", server.port, "h", 0, 20_000, "COPY")
        assert deadlines(server) == [YEAR_2100_MS, far]
    redis8.ask("REPLICAOF", "127.0.0.1", plain.port)
    until(lambda: redis8.info()["master_link_status"] == "up", "a replica")
    plain.ask("HINCRBY", "h", "far", 1)
    until(lambda: redis8.ask("HGET", "h", "far") == b"3" and deadlines(redis8)[1] == latest_in_redis, "the edit")


def test_a_follower_of_a_region_has_the_merged_data(node, start_redis):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    flags = static_flags(["us", "eu"], addresses, {})
    us, eu = (node(peer=address, **it) for address, it in zip(addresses, flags, strict=True))
    wait_linked([us, eu])
    follower = node(join=addresses[1], **flags[1])
    populate(us)
    until(lambda: follower.info()["master_link_status"] == "up", "a follower")
    with writing(us) as wait, writing(eu) as wait_too:
        wait(), wait_too()
        # Concurrent writes of all types are being merged meanwhile.
        assert start_redis("redis8", rdb=saved(follower)).ask("DBSIZE") > 0
    assert_same_data(us, eu, follower)
    assert_one_point_during_writes(start_redis, us, [follower, eu])

    # Valkey has neither of these types.
    assert Client(us.port)("""JSON.SET json $ '{"list":[1,2],"n":1}'""") == "+OK"
    until(lambda: eu.ask("EXISTS", "json"), "the document")
    for server, line in itertools.product(
        (us, eu), ("JSON.ARRAPPEND json $.list 3", "JSON.NUMINCRBY json $.n 2", "DOC.APPEND doc text")
    ):
        assert not Client(server.port)(line).startswith("-")

    def documents(server):
        return [Client(server.port)(line) for line in ("JSON.GET json", "DOC.GET doc")]

    until(lambda: documents(us) == documents(follower) and "texttext" in documents(us)[1], "merged documents")
    copy = node()
    assert trefoil("import", saved(follower), "-p", copy.port).returncode == 0
    assert documents(copy) == documents(us)


def test_a_shard_sends_its_own_keys_unless_it_presents_itself_as_the_whole(sharded, start_redis):
    group = sharded(1, 2)
    fill(group.leader(0), 2_000)
    source = group.follower(0)
    group.add_shard()
    group.ask("CLUSTER", "REBALANCE", "START")
    files, target = [], group.follower(1)
    while not files or not group.is_balanced(target):
        path = download(target)
        if isinstance(path, str):
            assert "try again" in path or "NOMASTERLINK" in path
        else:
            files.append(shutil.copy(path, path.with_name(f"{len(files)}.rdb")))
    group.await_balance()
    # A file has all keys of a group of slots, or none.
    groups = {b"k:%d" % at: key_slot(b"k:%d" % at) // 16 for at in range(2_000)}
    for file in {files[0], files[len(files) // 2], files[-1]}:
        keys = set(start_redis(rdb=file).ask("KEYS", "*"))
        present = {groups[key] for key in keys}
        assert keys == {key for key, number in groups.items() if number in present}

    for shard, follower in enumerate((source, target)):
        caught_up(group.leader(shard), follower)
    parts = [start_redis(rdb=saved(it)).ask("KEYS", "*") for it in (source, target)]
    assert all(parts) and sorted(parts[0] + parts[1]) == sorted(groups)
    source.ask("CONFIG", "SET", "shard-routing", "forward")
    assert "only its own shard's keys; use trefoil backup" in download(source)
    assert saved(source, "--functions-rdb")


def test_a_leaderless_node_needs_all_keys_and_its_quorum(tmp_path, node, start_redis):
    with deployed(tmp_path, "leaderless") as (first, second, third):
        populate(first)
        assert_one_point_during_writes(start_redis, first, [second])
        first.kill(), third.kill()
        until(lambda: second.info()["replicas_reachable"] == 1, "lost peers")
        assert "may be outdated" in download(second)

    addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    flags = static_flags(["a", "b", "c"], addresses, {"n": 2})
    nodes = [node(peer=address, **it) for address, it in zip(addresses, flags, strict=True)]
    wait_linked(nodes)
    until(lambda: "stores only some of the keys; use trefoil backup" in str(download(nodes[0])), "a refusal")
    assert saved(nodes[0], "--functions-rdb")


def test_a_follower_that_is_cut_off_refuses(cluster):
    leader, follower = cluster(2)
    assert leader.ask("SET", "key", "value") and saved(follower)
    leader.kill()
    until(lambda: follower.info()["master_link_status"] == "down", "a lost link")
    for option in ("--rdb", "--functions-rdb"):
        assert "NOMASTERLINK this node's data may be outdated" in download(follower, option)


def test_a_file_has_only_committed_writes_and_a_role_change_ends_the_wait(cluster, node):
    leader, follower = cluster(2, acks="sync", ack_timeout=0)
    with follower.frozen(), ThreadPoolExecutor() as pool:
        end, writer = leader.end(), Client(leader.port)
        writer.send("FUNCTION LOAD '#!lua name=a\nredis.register_function(\"f\", function() end)'")
        until(lambda: leader.end() > end, "an uncommitted write")
        for_functions = Client(leader.port)
        for_functions("REPLCONF rdb-filter-only functions")
        for_functions.send("SYNC")
        for_data = pool.submit(download, leader)
        until(lambda: leader.info()["redis_replicas"] == 2, "two downloads that wait")
        leader.follow(node())
        assert "changing its role" in for_data.result()
        assert "changing its role" in for_functions.read()


def test_data_that_is_replaced_meanwhile_gives_an_error_or_one_history(cluster, node, start_redis):
    (first, follower), second = cluster(2), node()
    fill(first, 30_000, prefix="first")
    fill(second, 1_000, prefix="second")
    caught_up(first, follower)
    with ThreadPoolExecutor() as pool:
        result = pool.submit(download, follower)
        until(lambda: result.done() or follower.info()["redis_replicas"], "a download")
        follower.follow(second)
        path = result.result()
    if isinstance(path, str):
        assert "cannot write the RDB" in path
    else:
        assert start_redis(rdb=path).ask("DBSIZE") == 30_000
    caught_up(second, follower)
    assert (
        until(lambda: not isinstance(download(follower), str))
        and start_redis(rdb=saved(follower)).ask("DBSIZE") == 1_000
    )
