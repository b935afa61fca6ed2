"""Document tokens die with their user, or by ACL REVOKE-TOKENS, and stay dead."""

import struct
import time

import pytest
import redis
from clusters import node, until  # noqa: F401
from deployments import deploy
from harness.clients.raw_websocket import CLOSE, SECRET, STEP2, Socket, claims_of, editor, jwt, opens
from harness.clusters.sharded import sharded  # noqa: F401
from harness.features.backups import archived, archiving, backup
from harness.features.tokens import CREATE, DELETE, REVOKE, TOKENS, await_everywhere, mint, signed

pytestmark = pytest.mark.trefoil


def delete_and_revoke(nodes):
    """Returns a valid token and the dead ones."""
    entry = nodes[-1]
    until(lambda: entry.ask(*CREATE), "a user")
    token, dead = mint(entry), [signed(), signed(iat=int(time.time()) - 5)]
    await_everywhere(nodes, token, [])
    assert all(opens(entry, it) for it in dead)
    for commands in ([DELETE, CREATE], [REVOKE]):
        editors = [editor(one, "notes", token=token) for one in nodes]
        assert all(entry.ask(*command) in (1, b"OK") for command in commands)
        assert {it.end() for it in editors} <= {4401, 4403}
        dead.append(token)
        token = mint(entry)
        await_everywhere(nodes, token, dead)
    assert entry.ask("ACL", "USERS") == [b"app", b"default"]
    return token, dead


@pytest.mark.parametrize("mode", ["region-follower", "sharded"])
def test_revocations_reach_all_regions_and_leaderless_nodes(mode, tmp_path):
    with deploy(mode, tmp_path, **TOKENS) as deployment:
        delete_and_revoke(deployment.nodes)


def test_revocations_reach_all_shards(sharded):  # noqa: F811
    cluster = sharded(2, 1, websocket="127.0.0.1:0", websocket_secret=SECRET)
    delete_and_revoke([cluster.leader(0), cluster.leader(1)])


def test_revocations_survive_a_failover_and_minting_needs_no_leader(tmp_path):
    with deploy("follower", tmp_path, **TOKENS) as deployment:
        (token, dead), (first, *others) = delete_and_revoke(deployment.nodes), deployment.nodes
        first.kill()
        leader = until(lambda: next((it for it in others if it.info()["role"] == "master"), None), "a leader")
        await_everywhere(others, token, dead)
        leader.kill()
        others.remove(leader)
        await_everywhere(others, mint(others[0]), dead)


def test_a_concurrent_edit_of_the_user_revives_no_token(tmp_path):
    with deploy("regions", tmp_path, **TOKENS) as deployment:
        one, other = deployment.nodes
        one.ask(*CREATE)
        token = mint(other)
        assert other.terminate() == 0 and one.ask(*DELETE) == 1 and one.terminate() == 0
        other.restart()
        until(lambda: other.ask(*CREATE), "an edit")
        one.restart()
        until(lambda: other.ask("ACL", "USERS") == [b"default"], "the deletion")
        until(lambda: other.ask(*CREATE), "a new user")
        await_everywhere(deployment.nodes, mint(one), [token])


def test_revocations_survive_a_restart_and_a_restore(node, tmp_path):  # noqa: F811
    server, folder = node(**archiving(tmp_path / "archive"), **TOKENS), node.new_folder()
    token, dead = delete_and_revoke([server])
    archived(server)
    server.kill()
    # The stored form, from docs/formats/record.md.
    entry = b"\x0brevoked app\x08" + struct.pack("<Q", claims_of(token.encode())["trefoil_revocation"])
    assert any(entry in it.read_bytes() for it in (server.folder / "data").rglob("*") if it.is_file())
    server.restart()
    backup("restore", "--from", tmp_path / "archive", "--data-dir", folder / "data")
    await_everywhere([server, node(folder=folder, **TOKENS)], token, dead)


def test_users_of_a_file_and_tokens_that_applications_sign(node, tmp_path):  # noqa: F811
    users, line = tmp_path / "users.acl", "user app on >pw +@all ~*\n"
    users.write_text(line)
    server = node(aclfile=users, **TOKENS)
    undated = [signed(), signed(iat="today"), signed(iat=time.time() * 1000)]
    assert all(opens(server, it) for it in undated)
    client = editor(server, "", name="notes", token=mint(server))
    server.ask(*REVOKE)
    client.expect(CLOSE, b"revoked")
    client.offer(mint(server))
    client.expect(STEP2)
    assert [Socket(server, "notes", it).end() for it in undated] == [4401] * 3
    until(lambda: opens(server, signed(iat=int(time.time()))), "a token from a later second")

    token = mint(server)
    for text, is_valid in [(line, True), ("", False), (line, False)]:
        users.write_text(text)
        server.ask("ACL", "LOAD")
        assert opens(server, token) == is_valid

    # All of a transaction happens at one time.
    batch = server.one().pipeline()
    for _ in range(2):
        batch.execute_command("ACL", "REVOKE-TOKENS", "default").execute_command("DOC.TOKEN", "notes", "READ")
    assert opens(server, jwt(key="notes"))
    _, earlier, _, later = batch.execute()
    await_everywhere([server], later.decode(), [earlier.decode(), jwt(key="notes")])
    with pytest.raises(redis.ResponseError, match="'nobody' not found"):
        server.ask("ACL", "REVOKE-TOKENS", "nobody")
