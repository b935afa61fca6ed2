"""Document tokens stay dead across an upgrade, and older releases see no revocation as a user."""

import pytest
import redis
from clusters import caught_up, until
from harness.clients.raw_websocket import opens
from harness.clusters.levels import level
from harness.clusters.proxies import Proxy, addresses
from harness.features.tokens import CREATE, DELETE, REVOKE, TOKENS, await_everywhere, mint, signed
from releases import (  # noqa: F401
    new,
    old,
    old_level,
    start,  # noqa: F401
)

USERS = [b"app", b"default"]


def test_deletions_revoke_tokens_while_releases_are_mixed(start, old, new):  # noqa: F811
    older = start(old)
    newer = start(new, join=f"127.0.0.1:{older.peer_port}", **TOKENS)
    older.ask(*CREATE)
    dead = [mint(newer), signed()]
    assert all(opens(newer, it) for it in dead)
    older.ask(*DELETE)
    caught_up(older, newer)
    until(lambda: older.ask("FAILOVER"), "a switchover")
    until(lambda: newer.info()["role"] == "master" and newer.ask(*CREATE), "the new leader")
    token = mint(newer)
    await_everywhere([newer], token, dead)
    assert newer.ask(*DELETE) == 1 and newer.ask(*CREATE)
    await_everywhere([newer], mint(newer), [token, *dead])
    caught_up(newer, older)
    assert (level(newer), older.ask("ACL", "USERS")) == (old_level(), USERS)
    # The older node would disable a user whose rules name a command that it lacks.
    for name in set(newer.ask("COMMAND LIST")) - set(older.ask("COMMAND LIST")):
        with pytest.raises(redis.ResponseError, match="feature level"):
            newer.ask("ACL", "SETUSER", "app", b"-" + name)


def test_proxies_list_only_users(start, old, new):  # noqa: F811
    server = start(new, **TOKENS)
    server.ask(*CREATE)
    token, proxy = mint(server), start(new, Proxy, cluster=addresses([server]))
    assert until(lambda: proxy.ask(*REVOKE), "a revocation") and not opens(server, token)
    # Proxies need level 3.
    for release in [new, old][: old_level() - 1]:
        assert start(release, Proxy, cluster=addresses([server])).ask("ACL", "USERS") == USERS
