"""`trefoil scrub`, and the state of the scrub in the status, INFO and the metrics."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import fill, node, pairs, until
from conftest import binary
from deployments import deploy, http_get
from harness.clusters.sharded import sharded
from harness.clusters.status_api import healthy, row
from harness.clusters.topologies import cli

__all__ = ["node", "sharded"]
pytestmark = pytest.mark.trefoil


def scrub(one, *flags, code):
    words = [binary(), "scrub", "--port", str(one.port), *flags]
    done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=240)
    assert done.returncode == code, done.stdout
    return done.stdout


def states(status, one):
    return {it["check"]: it["state"] for it in row(status, one)["scrub"]}


def test_a_pass_over_regions_shows_everywhere(tmp_path):
    with deploy("region-follower", tmp_path, scrub_interval=0, threads=1) as world:
        leader, other, follower = world.nodes
        fill(leader, 100)
        healthy(leader, 3)
        assert leader.info("persistence")["scrub_files"]["verified_age_ms"] == -1

        assert "3 verified, 0 faulty, 0 unverified" in scrub(follower, code=0)
        status = json.loads(cli(other, "status", "--json"))
        assert states(status, leader) == dict.fromkeys(["files", "followers", "members"], "verified")
        assert states(status, other) == dict.fromkeys(["files", "members"], "verified")
        assert states(status, follower) == {"files": "verified"}
        assert cli(other, "status").partition("\nSCRUB\n")[2].count(" verified ") == 6
        assert leader.info("persistence")["scrub_members"]["state"] == "verified"
        assert 'trefoil_scrub_verified_age_seconds{check="followers"}' in http_get(leader, "/metrics")[1]

        other.kill()
        assert "1 verified, 0 faulty, 2 unverified" in scrub(leader, code=3)
        leader.kill()
        assert "data: not compared with a leader" in scrub(follower, code=3)


def test_every_shard_and_a_witness_are_checked(sharded):
    group = sharded(2, 2)
    witness = group.join(member_kind="witness")
    assert cli(witness, "status", "--wait", "--nodes", "5").startswith("HEALTHY")
    output = scrub(witness, code=0)
    assert [output.count(text) for text in ("files: ok", "followers: ok", "members:")] == [5, 2, 0], output


def test_a_repair_is_counted_and_an_interrupted_pass_is_unverified(node):
    one = node(scrub_interval=0)
    fill(one, 20_000)
    one.ask("SAVE")
    max(one.data.glob("snap-*.trefoil")).write_bytes(b"damaged")
    assert "files: 1 repaired" in scrub(one, code=0)

    one.ask("CONFIG", "SET", "scrub-bandwidth", 1)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(scrub, one, code=3)
        until(lambda: pairs(one.ask("REPLICATION", "SCRUB", "STATUS"))["requested"] == 2, "the request")
        assert "no progress for 1 s" in scrub(one, "--wait", "1", code=3)
        one.kill()
        one.start()
        assert "lost during the pass" in running.result()


def test_nodes_under_test_scrub_without_a_request(server):
    until(lambda: server.client().info("persistence").get("scrub_files", {}).get("state") == "verified", "a pass")


def test_refusals_are_not_a_verification(server, start_server):
    assert "persistence no" in scrub(start_server(persistence="no"), code=3)
    client = server.client()
    client.execute_command("ACL", "SETUSER", "app", "on", ">secret", "+@all", "-@admin")
    assert "NOPERM" in scrub(server, "--user", "app", "--password", "secret", code=3)
    assert "is not HOST:PORT" in scrub(server, "--member", "nowhere", code=3)
    for words in (["NOW"], ["STATUS", "files"]):
        with pytest.raises(redis.ResponseError, match="syntax"):
            client.execute_command("REPLICATION", "SCRUB", *words)
