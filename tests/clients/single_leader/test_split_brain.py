"""The first node of a cluster has no --join. Restarted with an empty disk, it must not stay a second leader."""

import shutil
import time

import pytest
import redis
from clusters import node, until  # noqa: F401
from harness.clusters.topologies import PresetCluster, cli

pytestmark = pytest.mark.trefoil

SECRET = {"peer_secret": "shared"}


@pytest.fixture
def deployment(tmp_path):
    made = PresetCluster(tmp_path / "cluster", "cluster")
    yield made
    made.kill()


def wipe(one):
    one.kill()
    shutil.rmtree(one.data)
    one.start()


def test_a_wiped_first_node_rejoins(deployment):
    first, second, _ = deployment.start(**SECRET)
    deployment.fill()
    wipe(first)
    until(lambda: first.ask("GET", "log:counter") == b"7", "a rejoined node")
    deployment.assert_whole()
    assert first.ask("SET", "after", 1)
    assert second.ask("GET", "after") == b"1"
    assert first.diverged() == []


@pytest.mark.parametrize("restarted", [False, True])
def test_writes_taken_during_the_split_are_archived(deployment, restarted):
    first, second, third = deployment.start(**SECRET)
    first.ask("SET", "both", "cluster")
    with second.frozen(), third.frozen():
        wipe(first)
        first.ask("MSET", "split", "kept", "both", "alone")
        if restarted:
            first.ask("SAVE")
            first.terminate()
            first.start()
    until(lambda: first.ask("GET", "both") == b"cluster", "a rejoined node")
    assert first.ask("GET", "split") is None
    (archive,) = until(first.diverged, "an archive")
    cli(second, "diverged", "apply", archive["id"])
    assert third.ask("MGET", "split", "both") == [b"kept", b"cluster"]


def test_it_stops_serving_even_if_the_cluster_has_no_majority(deployment):
    first, _, third = deployment.start(leader_wait=100, **SECRET)
    third.kill()
    wipe(first)
    until(lambda: first.says("stops serving and rejoins"), "a fenced node")
    with pytest.raises(redis.ResponseError):
        first.ask("SET", "k", "v")
    third.start()
    until(lambda: first.ask("GET", "ready") == b"1", "a rejoined node")


@pytest.mark.parametrize("why", ["older directory", "other secret"])
def test_an_unrelated_node_on_a_members_address_keeps_its_data(deployment, node, why):
    older = node(**SECRET)
    older.terminate()
    deployment.start(**SECRET)[0].kill()
    if why == "older directory":
        unrelated = older
        unrelated.options["peer"] = deployment.peers[0]
        unrelated.start()
    else:
        unrelated = node(peer=deployment.peers[0], peer_secret="another")
    unrelated.ask("SET", "mine", 1)
    until(lambda: deployment.nodes[1].ask("SET", "k", "v"), "a failover")
    # The members send to this address many times a second.
    time.sleep(1)
    assert unrelated.ask("MGET", "mine", "k") == [b"1", None]


def test_a_wiped_region_refuses_writes_that_could_never_replicate(tmp_path, request):
    regions = PresetCluster(tmp_path, "regions", static=True)
    request.addfinalizer(regions.kill)
    us, eu = regions.start()
    us.ask("DEL", "ready")
    us.ask("SET", "k", "v")
    until(lambda: eu.ask("GET", "k") and eu.ask("DEL", "ready") == 0, "replication")
    until(lambda: eu.info()["region_unsettled_keys"] == 0, "causally stable writes")
    wipe(us)
    until(lambda: "has lost data" in str(us.lag()), "a rejected region")
    with pytest.raises(redis.ResponseError, match="lost data"):
        us.ask("SET", "k", "stranded")
    assert eu.ask("GET", "k") == b"v"
