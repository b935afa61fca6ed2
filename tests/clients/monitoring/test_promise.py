"""REPLICATION PROMISE lists exactly the guarantees that hold for the node and the connection."""

import pytest
from clusters import pairs, until
from deployments import deploy

pytestmark = pytest.mark.trefoil

ALWAYS = {2, 16, 22}
MERGING = {10, 11, 12, 18, 20, 21}
# The policies to set, the index of the node, the connection's CONSISTENCY, and the guarantees.
CASES = {
    "follower": [
        ({}, 0, "session", {4, 7, 9}),
        ({}, 2, "default", {4, 6, 7, 9, 19}),
        ({}, 2, "session", {4, 7, 9, 19}),
        ({}, 2, "bounded 100", {4, 8, 9, 19}),
        ({"acks": "sync"}, 2, "linearizable", {3, 6, 9, 19}),
        ({"on_lost_acks": "degrade"}, 2, "eventual", {3, 9, 19}),
        ({"acks": "async", "fsync": "always"}, 2, "linearizable", {1, 5, 9}),
    ],
    "leaderless": [
        ({}, 0, "default", MERGING | {14, 17}),
        ({}, 0, "R 1 W 3", MERGING | {14}),
        ({}, 0, "R 1 W 1", MERGING),
    ],
    "region-follower": [
        ({}, 0, "default", MERGING | {4, 6, 7, 9, 24}),
        ({}, 0, "quorum", MERGING | {4, 6, 7, 9, 14, 17}),
        ({}, 2, "quorum", MERGING | {4, 6, 7, 9, 14, 17, 19}),
    ],
}


@pytest.mark.parametrize("mode", CASES)
def test_the_promise_follows_the_policies_and_the_connection(tmp_path, mode):
    with deploy(mode, tmp_path, threads=1) as world:
        for policies, at, consistency, expected in CASES[mode]:
            if policies:
                world.nodes[at].alter(**policies)
                wanted = {(name.replace("_", "-"), value) for name, value in policies.items()}
                until(lambda at=at, wanted=wanted: wanted <= world.nodes[at].promise().items(), "the policies")
            with world.nodes[at].one() as client:
                client.execute_command("CONSISTENCY", *consistency.split())
                promise = pairs(client.execute_command("REPLICATION", "PROMISE"))
            assert promise["guarantees"] == [f"P{it}" for it in sorted(ALWAYS | expected)], (policies, at, consistency)
            sentences = " ".join(promise["acknowledged-writes-survive"])
            assert {it for it in (14, 17) if f"P{it}:" in sentences} == expected & {14, 17}
            assert ("P19:" in sentences) == bool(expected & {3, 4})
