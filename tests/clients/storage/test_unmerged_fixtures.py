"""Nodes of earlier releases that were killed in a network partition merge.

See write_unmerged.py and write_homes.py in tests/release.
"""

import pytest
from clusters import pairs, until
from conftest import free_port
from harness.clusters.founding import static_flags, wait_linked
from harness.clusters.home_rules import rules
from harness.clusters.leaderless import are_same
from harness.clusters.live_members import fleet  # noqa: F401
from harness.clusters.topologies import unpack_release
from harness.features.backups import backup, restored
from harness.workloads import ordered_samples
from harness.workloads.release_samples import retry
from harness.workloads.unmerged_samples import level_of, local_client, merged_cases, plain_client, read_cases

pytestmark = pytest.mark.trefoil


def assert_reads(node, level, tag, wanted):
    def check():
        assert read_cases(node, level, tag) == wanted

    retry(check)


def assert_doubt_ends(nodes, level, in_doubt):
    """Every node agrees on the script's fate. If it was sent with ONCE, a repeat leaves it executed exactly once."""

    def check(node, wanted):
        with local_client(node) as client:
            assert client.execute_command("MGET", in_doubt["lock"], in_doubt["balance"]) == wanted

    # An older record cannot be voided, so only the lock loses to the successor's.
    balance = None if level >= 5 else "10"
    for node in nodes:
        retry(lambda node=node: check(node, ["successor", balance]))
    if "ONCE" in in_doubt["command"]:
        assert [until(lambda node=node: node.ask(*in_doubt["command"]), "a repeat") for node in nodes] == [10] * 3
        for node in nodes:
            retry(lambda node=node: check(node, ["successor", "10"]))


def assert_repeats_are_recognized(node, repeats):
    with plain_client(node) as client:
        for words, reply in repeats:
            assert retry(lambda words=words: client.execute_command(*words)) == reply


@pytest.mark.parametrize("kind", ["regions", "leaderless", "hints"])
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_the_unmerged_records_of_an_earlier_release_merge(fleet, release, kind):
    expected, level = unpack_release(release, f"unmerged-{kind}", fleet.folder), level_of(release)
    tag, roles = expected["tag"], expected["roles"]
    merged = merged_cases(level, tag, kind)
    peers = [f"127.0.0.1:{free_port()}" for _ in expected["names"]]
    flags = static_flags(expected["names"], peers, expected["options"])

    def start(at):
        return fleet.start(folder=fleet.folder / f"node-{at}", peer=peers[at], **flags[at])

    isolated = start(roles["isolated"])
    assert_reads(isolated, level, tag, expected["sides"]["isolated"])
    for third in set(range(len(peers))) - set(roles.values()):
        start(third)
    if kind == "hints":
        # The other replica is still down, so its writes can only come from the stand-in.
        assert_reads(isolated, level, tag, merged)
    start(roles["connected"])
    nodes = fleet.nodes
    wait_linked(nodes)
    for node in nodes:
        assert_reads(node, level, tag, merged)
    if kind == "leaderless" and release != "0.1.0":
        assert_doubt_ends(nodes, level, expected["in_doubt"])
    for node in nodes:
        assert_repeats_are_recognized(node, expected["repeats"])
        assert read_cases(node, level, tag) == merged
    until(lambda: not any(node.ask("HINTS") for node in nodes), "the end of the handoff")
    until(lambda: are_same(nodes), "equal replicas")
    for key, value in expected.get("spanning", {}).items():
        assert isolated.ask("GET", key) == value.encode()

    if kind == "regions" and release != "0.1.0":
        backup("verify", "--from", fleet.folder / "backups")
        with restored(fleet.folder, fleet.folder / "backups") as copy:
            assert_reads(copy, level, tag, expected["sides"]["isolated"])


def assert_ordered_reads(node, kind, wanted):
    def check():
        assert ordered_samples.read_cases(node, kind) == wanted

    retry(check)


def homes_of(node):
    """The state and the region of each rule, and the region that a majority has elected. "" is the default home."""
    rows = {"": pairs(node.ask("HOME", "DEFAULT"))} | {prefix: row for (_, prefix), row in rules(node).items()}
    return {prefix: (row["state"], row["region"], row.get("elected")) for prefix, row in rows.items()}


# The forced moves stand, and a majority returns the keys to the region that it prefers.
HOMES = {
    "fixed-home": {"": ("active", "eu", None), "moved:": ("active", "eu", None), "local:": ("active", "", None)},
    "majority-home": {"": ("active", "us", "us"), "local:": ("active", "", None)},
}


@pytest.mark.parametrize("kind", HOMES)
@pytest.mark.parametrize("release", ["0.6.0"])
def test_the_unmerged_ordered_writes_of_an_earlier_release_merge(fleet, release, kind):
    expected = unpack_release(release, f"unmerged-{kind}", fleet.folder)
    names, merged = expected["names"], ordered_samples.merged_cases(kind)
    peers = [f"127.0.0.1:{free_port()}" for _ in names]
    for at, flags in enumerate(static_flags(names, peers, {})):
        node = fleet.start(folder=fleet.folder / f"node-{at}", peer=peers[at], **flags)
        if at == 0:
            assert_ordered_reads(node, kind, expected["sides"]["isolated"])
    nodes = fleet.nodes
    wait_linked(nodes)
    for node in nodes:
        assert_ordered_reads(node, kind, merged)
        until(lambda node=node: homes_of(node) == HOMES[kind], "the rules in force")

    home = nodes[names.index(HOMES[kind][""][1])]
    other = next(node for node in nodes if node is not home)
    assert_repeats_are_recognized(other, expected["repeats"])
    locks = [key for key in merged if key.rpartition(":")[2] in ordered_samples.LOCKS]
    ordered_samples.assert_locks_are_held(home, other, locks, "log:session")
    until(lambda: are_same(nodes), "equal regions")
    assert [ordered_samples.read_cases(node, kind) for node in nodes] == [merged] * len(nodes)
    for part in ordered_samples.PARTS:
        assert [node.ask("INCR", f"{part}:counter") for node in nodes] == list(range(17, 17 + len(nodes)))


@pytest.mark.parametrize("kind", HOMES)
@pytest.mark.parametrize("release", ["0.6.0"])
def test_the_unmerged_ordered_writes_of_an_earlier_release_are_restored(tmp_path, release, kind):
    """Every region archived its log, and one side has a base backup from the middle of the partition."""
    expected = unpack_release(release, f"unmerged-{kind}", tmp_path)
    archive, base = tmp_path / "backups", tmp_path / "backups-base"
    for location in (archive, base):
        backup("verify", "--from", location)
    with restored(tmp_path, base) as copy:
        assert_ordered_reads(copy, kind, expected["base"])
    for region in expected["names"]:
        with restored(tmp_path, archive, "--source", region) as copy:
            assert_ordered_reads(copy, kind, expected["archives"][region])
