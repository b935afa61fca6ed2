"""HyperLogLog: the same bytes and estimates as Valkey, small log records, and merging between replicas."""

import random

import pytest
import redis
from clusters import cluster, contents, node, same_contents, until
from harness.clusters.leaderless import replicas
from harness.clusters.regions import regions
from harness.reference.side_by_side import both
from harness.reference.valkey import valkey

pytestmark = pytest.mark.trefoil
__all__ = ["both", "cluster", "node", "regions", "replicas", "valkey"]

SPARSE_HEADER = b"HYLL\x01" + bytes(10) + b"\x80"
DENSE_LENGTH = 12_304


def test_bytes_and_estimates_equal_valkeys_at_every_size(both):
    rng = random.Random(1)
    for count in [0] + [1] * 100 + [10] * 200 + [100] * 20 + [10_000] * 6:
        elements = [rng.randbytes(rng.randrange(20)) for _ in range(count)]
        # With two keys, Valkey does not cache the estimate in the value.
        both.check(["PFADD", "h", *elements], "GET h", "PFCOUNT h missing")
    both.check("OBJECT ENCODING h", "TYPE h", "PFCOUNT h")


@pytest.mark.parametrize("seed", range(3))
def test_random_commands_are_answered_as_valkey_does(both, seed):
    rng = random.Random(seed)
    both.check("SET text hello", "RPUSH list a")
    for _ in range(300):
        key, *others = rng.choices(["a", "b", "c", "d", "text", "list"], [5, 5, 5, 5, 1, 1], k=rng.randint(1, 3))
        elements = rng.sample(range(5_000), rng.choice([0, 1, 1, 3, 40, 700]))
        choices = [
            ["PFADD", key, *elements],
            ["PFMERGE", key, *others],
            ["DEL", rng.choice("abcd")],
            ["EXPIREAT", key, 2**33],
        ]
        both.check(rng.choice(choices), ["PFCOUNT", key, *others], ["STRLEN", key], ["EXPIRETIME", key])


def test_the_sparse_limit_is_configurable(both):
    both.check("CONFIG SET hll-sparse-max-bytes 100")
    try:
        lengths = [both.check(["PFADD", "h", n], "STRLEN h")[1] for n in range(50)]
        assert lengths[-1] == b":%d\r\n" % DENSE_LENGTH
    finally:
        both.check("CONFIG SET hll-sparse-max-bytes 3000")


def test_damaged_sketches_are_refused_and_kept(both):
    for value in [b"", b"HYLL", b"HYLL" + bytes(20), b"HYLL\x02" + bytes(20), SPARSE_HEADER, SPARSE_HEADER + b"\x00"]:
        both.check(["SET", "h", value], "PFADD h a", "PFCOUNT h", "PFCOUNT h h", "PFMERGE new h", "GET h", "EXISTS new")
    both.check(["SET", "h", SPARSE_HEADER + b"\x7f\xff" * 200_000], "PFCOUNT h", "PFMERGE h")


@pytest.mark.parametrize("count", [50, 5_000])
def test_an_imported_cached_estimate_is_invalidated(client, valkey, count):
    with redis.Redis(port=valkey) as source:
        source.delete("h")
        source.pfadd("h", *range(count))
        cached = source.pfcount("h")
        client.restore("h", 0, source.dump("h"))
        assert client.pfcount("h") == cached
        for server in (client, source):
            server.pfadd("h", *range(-20, 0))
        assert client.pfcount("h") == source.pfcount("h") > cached


def test_followers_and_recovery_reproduce_the_bytes(cluster):
    leader, follower = cluster(2, fsync="always")
    follower.ask("CONFIG", "SET", "hll-sparse-max-bytes", 20)
    client = follower.one()
    for step in range(30):
        client.pfadd("sparse", step)
        client.pfadd("dense", *range(100 * step, 100 * step + 100))
        client.pfmerge("union", "sparse", "dense")
        if step == 10:
            leader.ask("SAVE")
    assert same_contents(leader, follower) == 3
    before = contents(leader)
    leader.kill()
    leader.restart()
    assert until(lambda: contents(leader)) == before


@pytest.mark.parametrize("mode", ["single-leader", "leaderless"])
def test_log_records_do_not_contain_the_sketch(node, replicas, mode):
    nodes = [node(fsync="always")] if mode == "single-leader" else replicas(w=3, fsync="always").nodes
    client = nodes[0].one()
    client.pfadd("h", *range(3_000))
    before = nodes[-1].info("persistence")["log_bytes_written"]
    with client.pipeline(transaction=False) as pipe:
        for element in range(-1_000, 0):
            pipe.pfadd("h", element)
        changes = sum(pipe.execute())
    assert 0 < nodes[-1].info("persistence")["log_bytes_written"] - before < changes * 300


def test_concurrent_additions_merge_to_the_union(regions, server):
    world, reference = regions(), server.client()
    clients = [member.one() for member in world.nodes]
    reference.flushall()
    # Each region's share of "promoted" is sparse, but their union is dense.
    sizes = {"sparse": 20, "promoted": 900, "dense": 4_000, "imported": 20}
    for client in (reference, clients[0]):
        client.set("imported", b"HYLL\x01" + bytes(11) + b"\x7f\xff")
    for phase in range(2):
        world.agree()
        world.sever(0)
        world.sever(1)
        for at, client in enumerate(clients):
            for key, size in sizes.items():
                elements = [f"{phase}:{at}:{n}" for n in range(size)]
                client.pfadd(key, elements[0])
                client.pfadd(key, *elements)
                reference.pfadd(key, *elements)
        world.mend()
        world.agree()
        assert clients[0].mget(list(sizes)) == reference.mget(list(sizes))
        assert clients[0].execute_command("CONFLICT", "LIST") == []
        world.settle()


def test_a_quorum_read_counts_additions_from_every_replica(replicas):
    clients = replicas().clients()
    for element in range(30):
        assert clients[element % 3].pfadd("h", element) == 1
        assert clients[(element + 1) % 3].pfcount("h") == element + 1
