"""The data directory is the authority: omitted flags mean "as stored", and contradictions are refused."""

import contextlib
import stat
import subprocess

import pytest
import redis
from clusters import node, pairs, until  # noqa: F401
from conftest import binary, free_port
from harness.clusters.live_members import refusal
from harness.clusters.topologies import SIZES, PresetCluster, fingerprint, flags_of, unpack
from ports import CLUSTER_PORT_OFFSETS, free_base_port

pytestmark = pytest.mark.trefoil

MODES = {"regions": "multi-leader", "leaderless": "leaderless", "partitioned": "leaderless"}


@pytest.fixture
def cleanup():
    with contextlib.ExitStack() as stack:
        yield stack.callback


def spelled_out(topology, peers):
    """The first node's flags with nothing omitted."""
    return {"regions": "", "n": "all", **flags_of(topology, 0, peers)}


def assert_opens_without_flags(deployment):
    for one in deployment.start(lambda at: {}):
        assert pairs(one.ask("KEYSPACE", "INFO"))["mode"] == MODES.get(deployment.topology, "single-leader")
    deployment.assert_whole()


@pytest.mark.parametrize("stored", SIZES)
def test_every_other_topology_is_refused_and_omitted_flags_mean_as_stored(tmp_path, cleanup, stored):
    deployment = PresetCluster(tmp_path, stored, static=True)
    cleanup(deployment.kill)
    deployment.start()
    deployment.fill()
    deployment.stop()
    own = spelled_out(stored, deployment.peers)
    # A lone node and a cluster's first node have the same flags.
    for flags in (flags for other in SIZES if (flags := spelled_out(other, deployment.peers)) != own):
        error = deployment.refusal(0, flags)
        name = "n" if "--n is" in error else "regions"
        assert f'--{name} is "{flags[name]}"' in error and str(own[name]) in error and "empty --data-dir" in error
    if stored in MODES:
        reordered = ",".join(reversed(own["regions"].split(",")))
        for name, value in {"n": 2, "region": deployment.flags(1)["region"], "regions": reordered, "w": "all"}.items():
            assert f'--{name} is "{value}"' in deployment.refusal(0, own | {name: value})
    assert_opens_without_flags(deployment)


@pytest.mark.parametrize("stored", SIZES)
def test_directories_of_release_0_1_0_refuse_wrong_flags_and_open_whole(tmp_path, cleanup, stored):
    deployment = unpack(tmp_path, stored)
    cleanup(deployment.kill)
    own = spelled_out(stored, deployment.peers)
    for flags in (flags for other in SIZES if (flags := spelled_out(other, deployment.peers)) != own):
        assert "but the data directory has" in deployment.refusal(0, flags)
    for at in range(SIZES[stored]) if stored in MODES else []:
        assert "--regions is" in deployment.refusal(at, {})
        assert '--n is "2"' in deployment.refusal(at, deployment.flags(at) | {"n": 2})
        assert "--region is" in deployment.refusal(at, deployment.flags(at - 1))
    # The replication factor is inferred from the shards that each node holds.
    nodes = deployment.start(lambda at: {name: value for name, value in deployment.flags(at).items() if name != "n"})
    deployment.assert_whole()
    policy = pairs(nodes[0].ask("KEYSPACE", "INFO"))
    assert policy["ack-level"] == ("received" if stored in MODES else "flushed")
    assert policy["acks"] == ("semi-sync:1" if stored == "cluster" else "async")
    assert all(node.says("upgraded control.log to format 2") for node in nodes)
    deployment.kill()
    assert_opens_without_flags(deployment)


def test_a_damaged_manifest_without_a_copy_is_refused_and_can_be_rebuilt(tmp_path, cleanup):
    deployment = PresetCluster(tmp_path, "regions", static=True)
    cleanup(deployment.kill)
    first = deployment.start()[0]
    manifest = first.data / "manifest"
    deployment.fill()
    deployment.stop()
    first.remove_copy("manifest")
    manifest.write_text(manifest.read_text().replace("region us", "region eu"))
    assert "`manifest` is damaged" in deployment.refusal(0, {"on_corruption": "exit"})
    manifest.unlink()
    deployment.start()
    deployment.assert_whole()


def test_a_lone_node_restores_its_small_files_and_keeps_its_data_without_a_control_log(node):
    one = node()
    one.ask("SET", "key", "value")
    one.kill()
    identity = (one.data / "node.id").read_text()
    names = ["node.id", "manifest", "node.generation", "log.boot", "replication.role", "control.log"]
    for name in names:
        (one.data / name).unlink()
    one.start()
    assert all(one.says(f"`{name}` was damaged, missing or outdated") for name in names)
    assert (one.data / "node.id").read_text() == identity
    one.kill()

    for name in one.files("control.log"):
        (one.data / name).write_text("damaged")
    command = "rm -f control.log* node.generation*"
    assert command in refusal(one.data)
    subprocess.run(["sh", "-c", command], cwd=one.data, check=True)
    one.start()
    assert one.one().get("key") == b"value"


@pytest.mark.parametrize("promoted", [False, True])
def test_a_single_leader_copy_of_a_region_opens_without_a_manifest(tmp_path, cleanup, node, promoted):
    deployment = PresetCluster(tmp_path / "regions", "regions", static=True)
    cleanup(deployment.kill)
    copy = node()
    copy.follow(deployment.start()[0])
    until(lambda: copy.local().get("ready"), "a copy")
    if promoted:
        copy.lead()
    copy.terminate()
    (copy.data / "manifest").unlink()
    copy.remove_copy("manifest")
    copy.start()
    until(lambda: copy.local().get("ready"), "the copied data")
    assert pairs(copy.ask("KEYSPACE", "INFO"))["mode"] == "single-leader"


def test_a_node_cannot_join_with_another_topology(node):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    us, eu = (flags_of("regions", at, peers) for at in range(2))
    region, _ = node(peer=peers[0], **us), node(peer=peers[2])
    for wrong in (node(join=peers[0]), node(join=peers[0], **eu), node(join=peers[2], **us)):
        until(lambda wrong=wrong: wrong.says("differ from the cluster's"), "a refusal")
    right = node(join=peers[0], **us)
    until(lambda: right.ask("SET", "k", "v"), "a member")
    assert until(lambda: region.info()["connected_slaves"], "a follower") == 1


def test_a_local_cluster_reopens_as_stored_and_refuses_another_mode(tmp_path):
    port, keys = free_base_port(CLUSTER_PORT_OFFSETS), {f"k{at}": b"v" for at in range(100)}
    command = [binary(), "cluster", "--base-port", str(port), "--data-dir", tmp_path]

    @contextlib.contextmanager
    def running(*flags):
        with subprocess.Popen([*command, *flags], stdout=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.terminate()

    with running("--leaderless", "--nodes", "4", "--", "--n", "3", "--r", "2", "--w", "2"):
        # A write quorum does not show that every node has set up its directory.
        until(lambda: all(redis.Redis(port=port + at).ping() for at in range(4)), "four nodes")
        until(lambda: redis.Redis(port=port).mset(keys), "a cluster")
    before = fingerprint(tmp_path)
    for flags in (["--regions", "us,eu"], ["--leaderless", "--nodes", "3"], ["--", "--n", "2"]):
        ran = subprocess.run([*command, *flags], capture_output=True, text=True, timeout=15)
        assert ran.returncode == 1 and "no node was started" in ran.stderr
        assert fingerprint(tmp_path) == before
    for last, flags in ((3, []), (4, ["--nodes", "5"])):
        with running(*flags):
            client = redis.Redis(port=port + last)
            assert until(lambda client=client: client.mget(keys), "a cluster") == list(keys.values())


def test_data_files_are_private(tmp_path, node):
    nested = tmp_path / "new" / "data"
    for server, data in ((node(data_dir=nested), nested), (made := node(), made.data)):
        server.ask("SET", "k", "v")
        server.ask("SAVE")
        assert stat.S_IMODE(data.stat().st_mode) == 0o700
        with server.frozen():
            assert {stat.S_IMODE(path.stat().st_mode) for path in data.iterdir()} == {0o600}
