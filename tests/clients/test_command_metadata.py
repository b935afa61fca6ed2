"""COMMAND INFO of every command that we have says what Valkey's says, field by field.

Routers, proxies and client libraries decide by these fields where a command goes and what may be
sent when. What differs on purpose is in `DIFFERENT`, with its reason.
"""

import clusters
import pytest
import redis
import redis_servers
from deployments import http_get
from ports import free_port
from harness.reference.valkey import valkey  # noqa: F401 (a fixture)
from harness.reference.command_info import FIELDS, HOTKEYS, REDIS_8, UNORDERED, described, differences, text

pytestmark = pytest.mark.trefoil
node, start_redis = clusters.node, redis_servers.start_redis

SUBCOMMANDS = len(FIELDS)

# Commands that Valkey has not: families of our own; its DEBUG declares no subcommands, and SENTINEL is
# there only in its Sentinel mode.
OURS = (
    "acl|revoke-tokens",
    "changes",
    "hints",
    "home",
    "conflict",
    "inspect",
    "consistency",
    "doc.",
    "keyspace",
    "mc.",
    "member",
    "migration",
    "once",
    "replication",
    "session",
    "debug|",
    "sentinel",
    "cluster|add-shard",
    "cluster|demote-voter",
    "cluster|members",
    "cluster|promote-voter",
    "cluster|rebalance",
    "cluster|remove-shard",
    "cluster|replace-shard",
    "cluster|view",
    "cluster|voters",
)

# (command, field): words only Valkey has, words only we have, as in Redis 7.2.
DIFFERENT = {
    ("exec", "flags"): (["skip_commandlog"], ["skip_slowlog"]),
    ("publish", "flags"): ([], ["may_replicate"]),
    ("spublish", "flags"): ([], ["may_replicate"]),
}

# The options of Redis or Valkey that are refused. COMPATIBILITY.md gives the reasons.
REFUSED_OPTIONS = {
    "bgsave": {"CANCEL"},
    "cluster|replicate": {"NO", "ONE"},
    "cluster|setslot": {"IMPORTING", "MIGRATING", "NODE", "STABLE", "TIMEOUT"},
    "script|debug": {"YES", "SYNC"},
    "shutdown": {"SAFE", "FAILOVER"},
}
# The options that neither of them documents.
OWN_OPTIONS = {"client|list": {"PRIMARY", "SLAVE"}, "failover": {"NODE", "NOW", "PLAN"}}
# No application expects these of a version: they test Redis, load code into it, or move its slots.
INTERNAL = {"pfdebug", "pfselftest", "module|load", "module|loadex", "module|unload", "restore-asking"}


def names(connection):
    connection.send_command("COMMAND", "LIST")
    return text(connection.read_response())


@pytest.fixture
def connections(server, valkey):
    pair = [redis.Connection(port=port, protocol=2) for port in (server.port, valkey)]
    yield pair
    for connection in pair:
        connection.disconnect()


def test_every_command_is_described_as_in_valkey(connections):
    ours, theirs = connections
    apart, unknown = {}, set()
    for name in names(ours):
        known = described(theirs, name)
        if known is None:
            unknown.add(name)
            continue
        for field, mine, other in differences(described(ours, name), known):
            if field in UNORDERED:
                other, mine = sorted(set(other) - set(mine)), sorted(set(mine) - set(other))
            apart[name, field] = (other, mine)
    assert apart == DIFFERENT
    assert {name for name in unknown if not name.startswith((*OURS, "json."))} == REDIS_8 | HOTKEYS


def documentation(port):
    """COMMAND DOCS, with the subcommands beside the commands."""
    connection = redis.Connection(port=port, protocol=3, decode_responses=True)
    connection.send_command("COMMAND", "DOCS")
    commands = connection.read_response()
    connection.disconnect()
    return commands | {name: sub for it in commands.values() for name, sub in it.get("subcommands", {}).items()}


def tokens(documented):
    return {documented.get("token", "").upper()}.union(*map(tokens, documented.get("arguments", []))) - {""}


def release(version):
    return tuple(map(int, version.split(".")[:2]))


def test_options_and_the_reported_version_agree_with_the_real_servers(server, valkey, start_redis):
    ours, of_valkey, of_redis = map(documentation, (server.port, valkey, start_redis("redis8").port))
    shared = ours.keys() & (of_redis.keys() | of_valkey.keys())
    known = {name: tokens(of_redis.get(name, {})) | tokens(of_valkey.get(name, {})) for name in shared}
    assert {name: rest for name in shared if (rest := known[name] - tokens(ours[name]))} == REFUSED_OPTIONS
    assert {name: rest for name in shared if (rest := tokens(ours[name]) - known[name])} == OWN_OPTIONS
    for name in ours.keys() & of_redis.keys():
        assert name.endswith("|help") or ours[name]["since"] == of_redis[name]["since"], name

    releases = {release(it["since"]) for it in of_redis.values()}
    releases |= {release(version) for it in of_redis.values() for version, _ in it.get("history", [])}
    first_gap = min(release(of_redis[name]["since"]) for name in of_redis.keys() - ours.keys() - INTERNAL)
    client = server.client()
    assert release(client.info()["redis_version"]) == max(it for it in releases if it < first_gap)
    assert "watch" in client.client_info() and "expired_subkeys" in client.info()


def test_an_operator_can_report_another_version(node):
    one = node(reported_redis_version="8.2.1", http=f"127.0.0.1:{free_port()}")
    assert 'redis_version="8.2.1"' in http_get(one, "/metrics")[1]
    assert all("8.2.1" in str(one.ask(*line.split())) for line in ("INFO server", "HELLO", "LOLWUT VERSION 5"))
    assert one.ask("EVAL", "return redis.REDIS_VERSION == '8.2.1' and redis.REDIS_VERSION_NUM", 0) == 0x080201
    with pytest.raises(redis.ResponseError, match="immutable"):
        one.ask("CONFIG", "SET", "reported-redis-version", "7.2.4")


def test_missing_features_are_refused(client):
    for line, error in {
        "BGSAVE CANCEL": "not supported",
        "CLUSTERSCAN 0": "unknown command",
        "CLIENT IMPORT-SOURCE ON": "unknown subcommand",
        "ACL SETUSER app db=1": "cannot be limited to some databases",
        "CONFIG SET notify-keyspace-events Em": "not supported",
        "CONFIG SET import-mode yes": "import-mode",
        "SELECT 16": "out of range",
        "SHUTDOWN SAFE": "syntax error",
    }.items():
        with pytest.raises(redis.ResponseError, match=error):
            client.execute_command(*line.split())
