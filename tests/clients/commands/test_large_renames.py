"""RENAME, COPY and MOVE of collections that are large enough to run on detached keys."""

import pytest
from clusters import until
from deployments import deploy
from harness.workloads.every_value import connect

pytestmark = pytest.mark.trefoil

NAMES = [f"element:{at:020}" for at in range(1_200)]
PAIRS = [word for pair in enumerate(NAMES) for word in pair]
# The command that creates each value, its arguments, and the command that counts its elements.
VALUES = [("HSET", PAIRS, "HLEN"), ("ZADD", PAIRS, "ZCARD"), ("RPUSH", NAMES, "LLEN"), ("SADD", range(9_000), "SCARD")]


@pytest.mark.parametrize("mode", ["follower", "region-follower", "leaderless"])
def test_every_node_gets_the_value_and_its_deadline(mode, tmp_path):
    with deploy(mode, tmp_path) as deployment:
        client, readers = connect(deployment.origin), [each.local() for each in deployment.nodes]
        expected = {}
        for create, words, count in VALUES:
            client(create, "old", *words)
            client("EXPIRE", "old", 9_000)
            expected[count] = [client(count, "old"), client("PEXPIRETIME", "old")]
            client("SET", "new", "replaced")
            client("RENAME", "old", "new")
            assert [client("MOVE", "new", 1), client("EXISTS", "old", "new")] == [1, 0]
            client("SELECT", 1)
            assert [client("COPY", "new", count, "DB", 0), client("DEL", "new")] == [1, 1]
            client("SELECT", 0)

        def contents(reader):
            keys = [key.decode() for key in reader.keys()]
            return {
                key: key in expected and [reader.execute_command(key, key), reader.pexpiretime(key)] for key in keys
            }

        until(lambda: all(contents(reader) == expected for reader in readers), "replication")
