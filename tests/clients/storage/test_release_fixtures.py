"""The data directories and backups of earlier releases open whole. See tests/release/write_fixtures.py."""

import pytest
import redis
from clusters import caught_up, pairs, until
from conftest import free_port
from harness.clients.library_probes import assert_origin
from harness.clients.memcached_client import ANY_PORT
from harness.clusters.failover import Witness
from harness.clusters.live_members import fleet, settle, table, trefoil  # noqa: F401
from harness.clusters.sharded import Sharded
from harness.clusters.topologies import unpack_release
from harness.features.backups import FIXTURE_KEY, backup, refusal
from harness.workloads import level3_samples, level4_samples, level5_samples, level6_samples
from harness.workloads.ordered_samples import assert_locks_are_held
from harness.workloads.release_samples import assert_samples, connect, memcached, retry, write_sample

pytestmark = pytest.mark.trefoil

KINDS = ["sharded", "leaderless", "multi-leader"]
MEMBERS = {"leaderless": ["a", "b", "c", "d"], "multi-leader": ["eu", "us", "us"]}


def start_moved(fleet):
    """Starts every unpacked node on new ports. All other settings come from the data directories."""
    folders = sorted(fleet.folder.glob("node-*"))
    peers = [f"127.0.0.1:{free_port()}" for _ in folders]
    common = {"join": " ".join(peers), "memcache": ANY_PORT}
    each = [{"folder": folder, "peer": peer, **common} for folder, peer in zip(folders, peers, strict=True)]
    return fleet.start_together(*each)


def origin_of(release):
    return "native" if release >= "0.5.0" else "cluster"


def has_own_level(node):
    info = node.info("server")
    return info["feature_level"] == info["feature_level_supported"]


def assert_sessions_resume(node, tokens):
    with connect(node) as client:
        for token in tokens:
            assert client.execute_command("SESSION", "RESUME", token) == "OK"
            assert client.get("log:counter") == "7"


def assert_cluster_client_reads(cluster):
    with cluster.client(decode_responses=True) as client:
        assert [client.get(f"log:key:{at}") for at in range(8)] == [str(at) for at in range(8)]


def listed_ports(node):
    return {int(address.rpartition(":")[2]) for address in node.ask("CLUSTER NODES")}


def assert_topology(kind, nodes):
    if kind == "sharded":
        cluster = Sharded(start=None, size=2, options={})
        cluster.nodes = nodes
        cluster.await_nodes()
        assert [len(cluster.members(shard)) for shard in (0, 1)] == [2, 2]
        assert pairs(nodes[0].ask("KEYSPACE", "INFO"))["acks"] == "semi-sync:1"
        # A node lists a moved peer at its former address until that peer has registered again.
        ports = {node.port for node in nodes}
        until(lambda: all(listed_ports(node) == ports for node in nodes), "the new addresses")
        retry(lambda: assert_cluster_client_reads(cluster))
    else:
        members = table(settle(nodes)[0])
        assert members["mode"] == kind
        assert sorted(row["name"] for row in members["nodes"]) == MEMBERS[kind]


def assert_clients_continue(node, part, cas_values):
    """A consumer group continues where it stopped, and a CAS value that the old release issued matches once."""
    with connect(node) as client:
        client.xreadgroup("workers", "carol", {f"{part}:stream": ">"})
        ((_, entries),) = client.xreadgroup("workers", "carol", {f"{part}:stream": "0"})
        assert [fields["number"] for _, fields in entries] == ["5", "6"]
    with memcached(node) as client:
        for key, cas in cas_values.items():
            client.cas(key, "third", cas)
            assert client.cas(key, "fourth", cas) is False
            assert client.get(key) == ("third", 0)


def assert_level3(nodes, samples):
    level3_samples.assert_samples(nodes, samples)
    for node in nodes:
        for part, issued in samples.items():
            level3_samples.assert_feed(node, part, issued)


def assert_ordered(nodes, expected):
    """The values that a default home or a primary wrote, and those of a write to several partitions."""
    values = expected.get("ordered", {})
    for node in nodes if values else []:
        with connect(node) as client:
            assert {key: client.get(key) for key in values} == values


def assert_slot_appends(node, parts):
    """The old release's slot with INTO continues from its position, without a gap or a repeat."""
    keys = [key for part in parts for key in level3_samples.feed_keys(part, "first", "second")]
    with connect(node) as client:
        level3_samples.write_feed_keys(client, "appended", "later")
        keys += level3_samples.feed_keys("appended", "later")
        retry(lambda: level3_samples.assert_each_once([fields for _, fields in client.xrange("changes")], keys))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("release", ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_a_cluster_of_an_earlier_release_opens_whole_and_takes_new_writes(fleet, release, kind):
    expected = unpack_release(release, kind, fleet.folder)
    samples, level3 = expected["samples"], {} if release == "0.2.0" else expected["level3"]
    level4 = expected["level4"] if release >= "0.4.0" else []
    level5 = expected["level5"] if release >= "0.5.0" else []
    assert set(samples) == {"snapshot", "both", "log"}
    nodes = start_moved(fleet)
    assert_topology(kind, nodes)
    if kind == "sharded" and release >= "0.5.0":
        # A node that redirects answers Cluster discovery whatever the origin.
        assert {node.info("cluster")["cluster_data_origin"] for node in nodes} == {"native"}
    else:
        assert_origin(origin_of(release), *nodes)
    assert_samples(nodes, samples)
    assert_level3(nodes, level3)
    level4_samples.assert_samples(nodes, level4)
    level5_samples.assert_samples(nodes, level5)
    if level4 and kind == "multi-leader":
        level4_samples.assert_homes_count_on(nodes)
    assert_ordered(nodes, expected)
    for node in nodes:
        retry(lambda node=node: assert_sessions_resume(node, expected["tokens"]))

    until(lambda: all(map(has_own_level, nodes)), "the feature level of this release")
    samples["new"] = write_sample(nodes[-1], "new")
    assert_samples(nodes, {"new": samples["new"]})
    if level3:
        assert_slot_appends(nodes[0], level3)
    # One node restarts from a snapshot of its own, and the others from the old snapshot and a log of both versions.
    assert nodes[0].ask("SAVE")
    for node in nodes:
        node.process.terminate()
    assert [node.process.wait(timeout=60) for node in nodes] == [0] * len(nodes)
    nodes = start_moved(fleet)
    assert_samples(nodes, samples)
    assert_level3(nodes, level3)
    level4_samples.assert_samples(nodes, level4)
    level5_samples.assert_samples(nodes, level5)
    retry(lambda: assert_clients_continue(nodes[-1], "both", samples["both"]))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_an_encrypted_archive_of_an_earlier_release_is_restored(fleet, release, kind):
    """The last samples are only in the chain of log segments that follows the base backups."""
    expected = unpack_release(release, kind, fleet.folder)
    keys, folder = fleet.folder / "backup.keys", fleet.folder / "restored"
    keys.write_text(FIXTURE_KEY)
    source = ["--from", fleet.folder / "backups"]
    assert "encrypted" in refusal("verify", *source)
    backup("verify", *source, "--backup-key-file", keys)
    backup("restore", *source, "--backup-key-file", keys, "--data-dir", folder / "data")
    node = fleet.start(folder=folder, memcache=ANY_PORT)
    assert_origin(origin_of(release), node)
    assert_samples([node], expected["samples"])
    level3_samples.assert_samples([node], expected["level3"])
    level4_samples.assert_samples([node], expected["level4"] if release >= "0.4.0" else [])
    level5_samples.assert_samples([node], expected["level5"] if release >= "0.5.0" else [])
    assert_ordered([node], expected)
    if release >= "0.4.0" and kind == "multi-leader":
        first = fleet.start(folder=folder / "eu", restore_from=source[1], backup_key_file=keys, mode=kind, region="eu")
        second = fleet.start(first, folder / "us", region="us")
        level4_samples.assert_homes_count_on([first, second])
        if release >= "0.6.0":
            assert_locks_are_held(first, second, ["snapshot:ordered:lock", "log:ordered:lock"], "log:string")


def leader_among(nodes):
    return until(lambda: next((node for node in nodes if node.info()["role"] == "master"), None), "a leader")


@pytest.mark.parametrize("release", ["0.6.0"])
def test_the_homes_and_policies_of_an_earlier_release_stay_in_force(fleet, release):
    parts = unpack_release(release, "homes", fleet.folder)["parts"]
    *_, eu, ap = nodes = settle(start_moved(fleet))
    level6_samples.assert_samples(nodes, parts)
    level6_samples.assert_rules(nodes)
    level6_samples.assert_homes_continue(nodes, parts)
    assert_locks_are_held(eu, ap, [f"{part}:lock" for part in parts], "log:session")

    trefoil("region", "resume", "ap", "-p", eu.port)
    level6_samples.assert_rules(nodes, level6_samples.RULES | {"evacuated:": ("ap", False)})
    # The founding region altered only this policy, and a new region inherits it.
    heir = fleet.start(eu, fleet.folder / "heir", region="sa")
    until(lambda: pairs(heir.ask("KEYSPACE", "INFO"))["ack-level"] == "flushed", "the inherited policy")


@pytest.mark.parametrize("location", ["backups", "backups-base"])
@pytest.mark.parametrize("release", ["0.6.0"])
def test_the_homes_of_an_earlier_release_are_restored(fleet, release, location):
    """The archive has the rules in its log segments, and the other backup in its snapshot."""
    parts, keys = unpack_release(release, "homes", fleet.folder)["parts"], fleet.folder / "backup.keys"
    keys.write_text(FIXTURE_KEY)
    source = {"restore_from": fleet.folder / location, "backup_key_file": keys}
    backup("verify", "--from", source["restore_from"], "--backup-key-file", keys)
    eu = fleet.start(folder=fleet.folder / "eu", mode="multi-leader", region="eu", **source)
    nodes = settle([eu, *(fleet.start(eu, fleet.folder / name, region=name) for name in ("us", "ap"))])
    level6_samples.assert_samples(nodes, parts)
    level6_samples.assert_rules(nodes)
    level6_samples.assert_homes_continue(nodes, parts)
    assert_locks_are_held(eu, nodes[-1], [f"{part}:lock" for part in parts], "log:session")


@pytest.mark.parametrize("release", ["0.6.0"])
def test_a_forced_failover_of_an_earlier_release_stands_when_the_old_leader_returns(fleet, release):
    samples = unpack_release(release, "imposed", fleet.folder)["samples"]
    *peers, third = addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    join = " ".join(addresses)
    fleet.nodes.append(Witness(fleet.folder / "witness", {"peer": third, "join": join, "threads": 1}))
    each = [{"folder": fleet.folder / f"node-{at}", "peer": peer} for at, peer in enumerate(peers)]
    old, forced = nodes = fleet.start_together(*({**own, "join": join, "memcache": ANY_PORT} for own in each))
    assert leader_among(nodes) is forced
    caught_up(forced, old)
    assert_samples(nodes, samples)
    assert old.ask("EXISTS", "only-copy") == 0 and until(old.diverged, "the lost write")
    # Altering `ack-level` left `acks` at its default, which follows the number of nodes.
    policy = pairs(forced.ask("KEYSPACE", "INFO"))
    assert [policy[name] for name in ("acks", "on-lost-acks", "ack-level")] == ["semi-sync:1", "degrade", "flushed"]


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_a_fenced_source_of_an_earlier_release_stays_closed_and_keeps_its_data(fleet, release):
    expected = unpack_release(release, "fenced", fleet.folder)
    node = fleet.start(folder=fleet.folder / "node-0", memcache=ANY_PORT)
    for words in (["GET", "log:counter"], ["SET", "key", "value"]):
        with pytest.raises(redis.ResponseError, match=f"MIGRATED {expected['moved_to']} "):
            node.ask(*words)
    trefoil("migrate", "--from", f"127.0.0.1:{node.port}", "--to", expected["moved_to"], "--abort", "--force")
    assert_samples([node], expected["samples"])
    level4_samples.assert_samples([node], list(expected["samples"]))


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_a_repaired_directory_of_an_earlier_release_opens_whole_and_keeps_what_was_set_aside(fleet, release):
    files = 2 if release == "0.4.0" else 3
    expected, folder = unpack_release(release, "repaired", fleet.folder), fleet.folder / "node-0"
    set_aside = {path: path.read_bytes() for path in [*folder.glob("data/damaged*"), *folder.glob("data/*.cut")]}
    assert len(set_aside) == files and set(expected["samples"]) == {"snapshot", "both", "log"}
    node = fleet.start(folder=folder, memcache=ANY_PORT)
    assert_samples([node], expected["samples"])
    level4_samples.assert_samples([node], list(expected["samples"]))
    assert (node.ask("EXISTS", "repaired"), node.ask("EXISTS", "lost")) == (1, 0)
    trefoil("scrub", "-p", node.port)
    assert {path: path.read_bytes() for path in set_aside} == set_aside
