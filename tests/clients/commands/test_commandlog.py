"""COMMANDLOG and CLIENT CAPA. These tests also pass against Valkey, unless they are marked."""

import pytest
from clusters import cluster, node
from harness.clients.raw_client import Client

__all__ = ["cluster", "node"]


def entries(client, kind):
    """The size and the first two words of each entry, oldest first."""
    return [(row[2], *row[3][:2]) for row in reversed(client.execute_command("COMMANDLOG", "GET", -1, kind))]


def test_large_requests_and_replies_are_logged_with_their_sizes(start_server):
    client = start_server(commandlog_request_larger_than=1_029, commandlog_reply_larger_than=1_009).client()
    script = "local call = redis.call call('del', 'x') return ('x'):rep(2000)"
    for key, size in (("a", 999), ("b", 1_000)):
        client.set(key, "x" * size)
        client.get(key)
    client.eval(script, 0)
    assert entries(client, "large-request") == [(1_029, b"SET", b"b")]
    assert entries(client, "LARGE-REPLY") == [(1_009, b"GET", b"b"), (2_009, b"EVAL", script.encode())]

    client.config_set("commandlog-large-reply-max-len", 1, "commandlog-request-larger-than", -1)
    client.rpush("list", *range(100_000))
    client.lrange("list", 0, -1)
    assert [entry[1] for entry in entries(client, "large-reply")] == [b"LRANGE"]
    client.execute_command("COMMANDLOG", "RESET", "large-reply")
    assert [client.execute_command("COMMANDLOG", "LEN", kind) for kind in ("large-request", "large-reply")] == [1, 0]


def test_the_slow_log_is_one_of_the_command_logs(start_server):
    ask = Client(start_server(commandlog_execution_slower_than=0, commandlog_slow_execution_max_len=2))
    ask("GET a", "GET b", "CONFIG SET slowlog-log-slower-than -1")
    assert ask("COMMANDLOG LEN slow") == ":2"
    assert ask("COMMANDLOG GET 5 slow") == ask("SLOWLOG GET")
    assert ask("COMMANDLOG RESET slow", "SLOWLOG LEN") == "+OK|:0"
    assert ask("COMMANDLOG LEN x").startswith("-ERR type should be one of")
    assert ask("COMMANDLOG GET -2 slow").startswith("-ERR count should be")


def test_capabilities_are_listed(server):
    ask = Client(server, "CLIENT CAPA unknown")
    assert " capa= " in ask("CLIENT INFO")
    assert "id=" not in ask("CLIENT LIST CAPA r")
    assert ask("CLIENT CAPA unknown REDIRECT") == "+OK"
    assert ask("CLIENT LIST CAPA r").count(" capa=r ") == 1


@pytest.mark.trefoil
def test_a_read_only_follower_redirects_clients_that_can_follow(cluster):
    leader, follower = cluster(2)
    ask, redirect = Client(follower, "CLIENT CAPA redirect"), f"-REDIRECT 127.0.0.1:{leader.port}"
    assert ask("SET k 1", "GET k") == "+OK|$1 1"
    follower.ask("CONFIG", "SET", "follower-writes", "readonly")
    assert ask("SET k 2", "GET k", "PING") == f"{redirect}|{redirect}|+PONG"
    assert ask("READONLY", "SET k 2", "GET k") == f"+OK|{redirect}|$1 1"
    assert ask("MULTI", "SET k 2", "EXEC").startswith(f"+OK|{redirect}|-EXECABORT")
    assert Client(follower)("SET k 2").startswith("-READONLY")
