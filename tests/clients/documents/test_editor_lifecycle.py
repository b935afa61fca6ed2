"""Real providers through offline edits, failed tokens, reverts, deletions and rebuilds, in every mode."""

import json
import subprocess

import pytest
import redis
import tools
from clusters import caught_up, node, pairs, until  # noqa: F401
from deployments import MODES, deploy, http_get
from harness.clients.raw_websocket import SECRET, Socket, claims_of, editor, jwt, port_of
from harness.clusters.home_rules import regions
from harness.clusters.sharded import sharded  # noqa: F401
from tools import APPS

pytestmark = [pytest.mark.trefoil, pytest.mark.needs("node")]

ON = {"websocket": "127.0.0.1:0", "websocket_secret": SECRET, "threads": 1}
SCRIPT = APPS / "yjs_lifecycle.js"
EVERYWHERE = ["readOnly", "sharedSocket", "tiptap", "deleted", "imported", "whiteboard"]


def run(scenarios, near, far, tag=""):
    """Runs scenarios of the script. Its commands go to `near`."""
    urls = {"near": f"ws://127.0.0.1:{port_of(near)}", "far": f"ws://127.0.0.1:{port_of(far)}"}
    words = ["node", SCRIPT, json.dumps({"scenarios": scenarios, "port": near.port, "tag": tag, **urls})]
    ran = subprocess.run(words, env=tools.node_environment(), capture_output=True, text=True, timeout=400)
    assert ran.returncode == 0, ran.stderr


def test_a_leader_binds_a_token_and_a_follower_mints_one_without_it(node):  # noqa: F811
    leader = node(**ON)
    until(lambda: leader.ask("DOC.SET", "notes", ""), "documents")
    with leader.client().pipeline() as transaction:
        transaction.execute_command("DOC.REBUILD", "notes").execute_command("DOC.TOKEN", "notes", "READ")
        generation = claims_of(transaction.execute()[1])["generation"]
    assert generation == pairs(leader.ask("DOC.INFO", "notes"))["generation"]
    follower = node(join=f"127.0.0.1:{leader.peer_port}", **ON)
    caught_up(leader, follower)
    leader.kill()
    assert "generation" not in claims_of(follower.ask("DOC.TOKEN", "notes", "READ"))
    assert claims_of(follower.ask("DOC.TOKEN", "notes", "READ", "GENERATION", generation))["generation"] == generation
    with pytest.raises(redis.ResponseError, match="generation"):
        follower.ask("DOC.TOKEN", "notes", "READ", "GENERATION", "latest")


@pytest.mark.parametrize("mode", MODES)
def test_editors_in_every_mode(mode, tmp_path):
    with deploy(mode, tmp_path, **ON) as deployment:
        far = deployment.nodes[1] if mode == "region-follower" else deployment.origin
        run(EVERYWHERE, deployment.entry, far, deployment.remote(""))


def test_a_region_that_lacks_a_new_document_does_not_call_it_deleted(tmp_path):
    with regions(tmp_path, 1, 2, **ON) as (_, [[near], far]):
        until(lambda: near.ask("DOC.SET", "other", ""), "documents")
        for one in far:
            one.kill()
        near.ask("DOC.SET", "notes", "written in a partition")
        token = near.ask("DOC.TOKEN", "notes", "WRITE").decode()
        assert near.terminate() == 0
        for one in far:
            one.start()
        until(lambda: all(one.ask("SET", "k", 1) for one in far), "a working region")
        until(lambda: all("down" in str(one.ask("MEMBER", "LIST")) for one in far), "the gossip")
        assert [it.end() for it in [Socket(one, "notes", token) for one in far]] == [1013, 1013]

        near.start()
        until(lambda: far[0].ask("EXISTS", "notes"), "the document")
        assert b"written in a partition" in editor(far[0], "notes", token=token).state
        until(lambda: Socket(far[0], "notes", jwt(key="notes", generation="1")).end() == 4410, "a final refusal")


def test_editors_on_another_shard(sharded):  # noqa: F811
    cluster = sharded(2, 1, **ON)
    run(EVERYWHERE, cluster.leader(0), cluster.leader(1), f"{{{cluster.key_in(0)}}}")


def test_any_content_is_read_and_reverted_as_yjs_sees_it(node):  # noqa: F811
    server = node(**ON)
    run(["randomReverts"], server, server)


def test_a_nearly_full_document_syncs_with_default_settings_and_is_reported(tmp_path):
    with deploy("alone", tmp_path, **ON) as deployment:
        server = deployment.entry
        run(["large"], server, server)
        assert server.info("stats")["large_documents"] == 2
        assert "trefoil_large_documents 2" in http_get(server, "/metrics")[1]
        until(lambda: '"large:hocuspocus" has passed half' in server.log.read_text(), "the warning")
        server.ask("DOC.SET", "large:hocuspocus", "")
        server.ask("DOC.REBUILD", "large:hocuspocus")
        assert server.info("stats")["large_documents"] == 1
