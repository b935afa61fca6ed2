"""`on-corruption rejoin`: a member with damaged files replaces itself, unless it may have the only copy of a write."""

# ruff: noqa: F811
import re

import pytest
from clusters import caught_up, fill, until
from deployments import http_get
from harness.clusters.levels import set_manifest_head
from harness.clusters.live_members import settle, trefoil
from harness.clusters.status_api import healthy
from harness.clusters.topologies import fingerprint
from harness.processes.starting import StartingNode, new_node  # noqa: F401

pytestmark = pytest.mark.trefoil
KEYS = 200


def damage(node: StartingNode, files: str = "wal-*") -> None:
    """Kills the node and overwrites the start of its files."""
    node.kill()
    for path in node.data.glob(files):
        with path.open("r+b") as file:
            file.write(b"damaged!" * 64)


def own_files(node: StartingNode) -> dict:
    return {path: it for path, it in fingerprint(node.data).items() if path.name.startswith(("wal-", "node.id"))}


def assert_waits(node: StartingNode, reason: str) -> str:
    """Starts and stops a damaged node, and returns the first command that it advises."""
    before = own_files(node)
    node.start().assert_alive_and_unready(reason)
    advice = re.search("`trefoil (.*?)`", http_get(node)[1])[1]
    node.stop()
    assert node.says(reason) and own_files(node) == before
    return advice


def assert_replaced(node: StartingNode, former: str, members: int) -> None:
    until(lambda: node.says(f"has replaced node {former}"), "the replacement", 60)
    healthy(node.listening(), members)
    assert node.info()["trefoil_node"] != former and node.files(f"damaged-{former[:8]}-wal-")
    assert node.local().dbsize() == KEYS


def form(nodes: list[StartingNode]) -> list[str]:
    """Starts and fills a cluster, and returns the ids of its nodes."""
    for node in nodes:
        node.start()
    for node in nodes:
        node.listening()
    healthy(nodes[0], len(nodes))
    until(lambda: all(http_get(it)[0] == 200 for it in nodes), "readiness")
    fill(nodes[0], KEYS)
    return [node.info()["trefoil_node"] for node in nodes]


def three_nodes(new_node, **options: object) -> list[StartingNode]:
    first = new_node(threads=1, **options)
    return [first, *(new_node(threads=1, join=first.options["peer"]) for _ in range(2))]


def test_a_follower_and_the_founder_rejoin_once_a_day(new_node):
    founder, follower, _ = nodes = three_nodes(new_node)
    ids = form(nodes)
    caught_up(*nodes)
    damage(follower)
    words = follower.words(follower.options | {"on_corruption": "exit"})
    assert "trefoil log repair" in trefoil(*words[1:], code=1)
    assert_replaced(follower.start(), ids[1], 3)

    # The founder has no --join, and crashes between setting its files aside and its admission.
    damage(founder, "control.log*")
    founder.start()
    until(lambda: founder.files("damaged-"), "the decision")
    founder.kill()
    assert_replaced(founder.start(), ids[0], 3)

    damage(follower)
    assert_waits(follower, "already rejoined in the last 24 hours")


def test_an_asynchronous_leader_waits_and_its_advice_works(new_node):
    leader, *_ = nodes = three_nodes(new_node, acks="async")
    ids = form(nodes)
    caught_up(*nodes)
    damage(leader)
    trefoil(*assert_waits(leader, "the leader may lack acknowledged writes").split())
    healthy(leader.start().listening(), 3)
    assert (leader.info()["trefoil_node"], leader.local().dbsize()) == (ids[0], KEYS)


def test_a_leaderless_node_rejoins_only_if_all_others_have_its_writes(new_node):
    nodes = [new_node(threads=1, mode="leaderless") for _ in range(3)]
    for node in nodes:
        node.options["join"] = " ".join(it.options["peer"] for it in nodes)
    ids = form(nodes)
    first, second, third = settle(nodes)

    def write_alone(client) -> None:
        client.execute_command("CONSISTENCY", "W", 1)
        client.set(client.randomkey(), "alone")

    with first.one() as client:
        write_alone(client)
        assert not first.files("node.replicated")
    until((first.data / "node.replicated").exists, "the record that the peers have the write")

    del first.options["mode"], first.options["join"]
    damage(first)
    words = first.words(first.options | {"on_corruption": "exit"})
    assert "must be replaced instead" in trefoil(*words[1:], code=1)
    third.kill()
    first.start()
    until(lambda: first.says("is waiting for member") or first.says("the other nodes have no majority"), "a refusal")
    assert not first.files("node.rejoin")
    third.start()
    assert_replaced(first, ids[0], 3)

    with second.one() as client:
        write_alone(client)
        damage(second)
    assert assert_waits(second, "acknowledged with w 1").startswith("cluster replace node-")


@pytest.mark.parametrize("loses_hints", [False, True], ids=["delivered", "lost"])
def test_a_node_with_sloppy_quorums_rejoins_only_once_its_hints_are_delivered(new_node, loses_hints):
    nodes = [new_node(threads=1, mode="leaderless", n=3, sloppy="yes", scrub_interval=0) for _ in range(4)]
    for node in nodes:
        node.options["join"] = " ".join(it.options["peer"] for it in nodes)
    ids = form(nodes)
    writer, stand_in, *absent = settle(nodes)
    for node in absent:
        node.stop()
    keys = [f"hinted:{at}" for at in range(40)]
    for key in keys:
        until(lambda key=key: writer.ask("SET", key, "hinted-value"), "a sloppy quorum")
    damage(writer)
    if loses_hints:
        max(stand_in.data.glob("wal-*")).unlink()
        stand_in.ask("REPLICATION", "SCRUB")
        until(lambda: stand_in.says("repaired the damage"), "the repair")
    for node in absent:
        node.start()
    if loses_hints:
        assert_waits(writer, "a stand-in has not delivered")
        return
    writer.start()
    until(lambda: writer.says(f"has replaced node {ids[0]}"), "the replacement")
    healthy(writer.listening(), 4)
    assert [writer.ask("GET", key) for key in keys] == [b"hinted-value"] * len(keys)


def manual_group(new_node) -> tuple[list[StartingNode], list[str]]:
    leader = new_node(threads=1, acks="sync")
    nodes = [leader, *(new_node(threads=1, replicaof=f"127.0.0.1 {leader.port}") for _ in range(2))]
    ids = form(nodes)
    caught_up(*nodes)
    until(lambda: all(it.files("node.peers") for it in nodes[1:]), "the followers' records of their leader")
    return nodes, ids


@pytest.mark.parametrize("is_forced", [False, True], ids=["recovered", "forced"])
def test_a_replicaof_follower_rejoins_only_a_leader_that_has_recovered(new_node, is_forced):
    (leader, follower, other), ids = manual_group(new_node)
    leader.kill()
    damage(follower)
    if is_forced:
        other.kill()
        leader.start().listening().lead()
        assert_waits(follower, "the leader may lack acknowledged writes")
    else:
        leader.start()
        assert_replaced(follower.start(), ids[1], 3)


def test_a_replicaof_leader_keeps_the_damaged_log_of_an_old_directory(new_node):
    nodes, _ = manual_group(new_node)
    leader = nodes[0]
    damage(leader)
    set_manifest_head(leader, "trefoil-manifest 1")
    before = own_files(leader)
    assert "trefoil log repair" in trefoil(*leader.words(leader.options)[1:], code=1)
    assert own_files(leader) == before
