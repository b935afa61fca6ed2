"""What the server tells about itself: SLOWLOG, LATENCY, MONITOR, CLIENT LIST, KILL and UNBLOCK, INFO of commands."""

import socket
import threading
import time

import pytest
import redis

trefoil = pytest.mark.trefoil


def text(value):
    return value.decode() if isinstance(value, bytes) else value


@pytest.fixture
def settings(client):
    """Changes parameters; the end of the test takes it back."""
    before = {}

    def change(**values):
        for name, value in values.items():
            name = name.replace("_", "-")
            before.setdefault(name, client.config_get(name)[name])
            client.config_set(name, value)

    yield change
    for name, value in before.items():
        client.config_set(name, value)


def test_slow_commands_are_kept_with_their_arguments(client, settings):
    settings(slowlog_log_slower_than=0, slowlog_max_len=20)
    client.client_setname("tester")
    client.slowlog_reset()
    client.set("key", "x" * 200)
    client.execute_command("MSET", *range(40))
    with pytest.raises(redis.RedisError):
        client.execute_command("AUTH", "nobody", "secret")
    client.config_set("slowlog-log-slower-than", -1)
    entries = client.execute_command("SLOWLOG", "GET", -1)
    if isinstance(entries[0], dict):
        shown = [text(entry["command"]) for entry in entries]
        assert any(line.startswith("AUTH (redacted) (redacted)") for line in shown)
        assert any(line.startswith("SET key xxx") and line.endswith("x... (72 more bytes)") for line in shown)
        assert any(line.startswith("MSET 0 1 ") and line.endswith(" 29 ... (10 more arguments)") for line in shown)
        assert all(text(entry["client_name"]) == "tester" for entry in entries)
        ids = [entry["id"] for entry in entries]
        assert ids == list(range(ids[0], ids[0] - len(ids), -1))
    assert client.slowlog_len() == len(entries)
    assert client.slowlog_reset() is True
    assert client.slowlog_len() == 0


def test_a_slow_command_is_a_latency_event(client, settings):
    settings(latency_monitor_threshold=20, slowlog_log_slower_than=20_000)
    client.latency_reset()
    client.slowlog_reset()
    client.rpush("list", *range(200_000))
    # Not by DEBUG SLEEP, which Valkey does not allow: a SORT of many elements.
    while not client.latency_history("command"):
        client.sort("list", start=0, num=1)
        settings(latency_monitor_threshold=1, slowlog_log_slower_than=1_000)
    name, when, last, longest = [event for event in client.latency_latest() if text(event[0]) == "command"][0][:4]
    assert abs(when - time.time()) < 60 and 1 <= last <= longest
    assert text(client.execute_command("LATENCY", "GRAPH", "command")).startswith("command - high ")
    assert "command" in text(client.execute_command("LATENCY", "DOCTOR"))
    assert client.slowlog_get(1)[0]["duration"] >= 1_000
    settings(latency_monitor_threshold=0)
    assert client.latency_reset("command") == 1
    assert client.latency_history("command") == []


def test_commands_are_counted_and_timed(client):
    client.config_resetstat()
    for _ in range(10):
        client.get("key")
    with pytest.raises(redis.ResponseError):
        client.execute_command("LPUSH", "key")
    client.set("key", "value")
    with pytest.raises(redis.ResponseError):
        client.lpush("key", "value")
    stats = client.info("commandstats")
    get, lpush = stats["cmdstat_get"], stats["cmdstat_lpush"]
    assert get["calls"] == 10 and get["usec"] >= 1 and get["usec_per_call"] > 0
    assert (lpush["calls"], lpush["failed_calls"]) == (1, 1)
    assert client.info("errorstats")["errorstat_WRONGTYPE"] == {"count": 1}
    latency = client.info("latencystats")["latency_percentiles_usec_get"]
    assert 0 < latency["p50"] <= latency["p99"] <= latency["p99.9"]
    histogram = client.execute_command("LATENCY", "HISTOGRAM", "get", "nosuch")
    if isinstance(histogram, list):
        name, (_, calls, _, bounds) = histogram
        bounds = dict(zip(bounds[::2], bounds[1::2]))
    else:
        (name, told), = histogram.items()
        calls, bounds = (told[word] for word in (b"calls", b"histogram_usec"))
    assert (text(name), calls) == ("get", 10)
    stalled = {((129 << bits) - 1) // 1_000 for bits in range(16, 28)}
    usual = {1, 2, 4, 8, 16, 33, 66, 132, 264, 528, 1056, 2113, 4227}
    assert list(bounds.values())[-1] == 10 and set(bounds) <= usual | stalled


def test_a_monitor_sees_what_others_run_until_it_resets(client, server, protocol):
    with socket.create_connection(("127.0.0.1", server.port)) as watcher:
        lines = watcher.makefile("rwb")

        def say(*words):
            for word in words:
                lines.write(word.encode() + b"\r\n")
            lines.flush()

        say("HELLO 3" if protocol == 3 else "PING", "MONITOR")
        while lines.readline() != b"+OK\r\n":
            pass
        client.set("key", 'a "b"\n')
        client.config_get("port")
        with pytest.raises(redis.RedisError):
            client.execute_command("AUTH", "nobody", "secret")
        with client.pipeline(transaction=True) as pipeline:
            pipeline.get("key").execute()
        client.echo("last")
        seen = []
        while not seen or b'"last"' not in seen[-1]:
            seen.append(lines.readline())
        commands = [line.split(b"] ", 1)[1].strip() for line in seen]
        assert all(line.startswith(b"+") and b" [0 127.0.0.1:" in line for line in seen)
        expected = [b'"SET" "key" "a \\"b\\"\\n"', b'"AUTH" "(redacted)" "(redacted)"', b'"MULTI"', b'"GET" "key"',
                    b'"EXEC"', b'"ECHO" "last"']
        # redis-py says HELLO and CLIENT by itself, and AUTH again.
        own = [line for line in dict.fromkeys(commands) if not line.startswith((b'"CLIENT"', b'"HELLO"'))]
        assert own == expected
        say("RESET")
        while lines.readline() != b"+RESET\r\n":
            pass
        client.set("key", "unseen")
        say("PING")
        rest = lines.readline()
        while rest.startswith(b"+1"):
            assert b"unseen" not in rest
            rest = lines.readline()
        assert rest == b"+PONG\r\n"


@trefoil
def test_a_monitor_that_does_not_read_is_closed_and_holds_nobody_up(start_server):
    server = start_server(threads=2, client_output_buffer_limit="pubsub 1mb 1mb 1")
    with server.client() as client, socket.create_connection(("127.0.0.1", server.port)) as sleeper:
        sleeper.sendall(b"MONITOR\r\n")
        assert sleeper.recv(5) == b"+OK\r\n"
        value = "x" * 50_000
        deadline = time.monotonic() + 60
        while any(row["flags"] == "O" for row in client.client_list()):
            assert time.monotonic() < deadline
            for _ in range(100):
                client.set("key", value)


def test_clients_are_chosen_by_filters(client, server, protocol):
    with server.client(protocol, client_name="one", db=3, single_connection_client=True) as one, \
            server.client(protocol, client_name="two", single_connection_client=True) as two:
        ids = {name: str(other.client_id()) for name, other in (("one", one), ("two", two))}

        def listed(*filters):
            rows = text(client.execute_command("CLIENT", "LIST", *filters))
            rows = rows if isinstance(rows, list) else [dict(word.split("=", 1) for word in row.split())
                                                        for row in rows.splitlines()]
            return {str(row["id"]) for row in rows} & set(ids.values())

        both = set(ids.values())
        for filters, expected in [
            (("NAME", "one"), {ids["one"]}),
            (("NOT-NAME", "one"), {ids["two"]}),
            (("DB", 3), {ids["one"]}),
            (("ID", ids["one"], ids["two"], "DB", 0), {ids["two"]}),
            (("TYPE", "normal", "SKIPME", "yes"), both),
            (("TYPE", "pubsub"), set()),
            (("FLAGS", "N"), both),
            (("IP", "127.0.0.1", "IDLE", 1000), set()),
        ]:
            assert listed(*filters) == expected, filters
        for filters in [("FLAGS", "?"), ("DB", 16), ("MAXAGE", 0), ("NAME",), ("NOT-MAXAGE", 1)]:
            with pytest.raises(redis.ResponseError):
                client.execute_command("CLIENT", "LIST", *filters)
        assert client.execute_command("CLIENT", "KILL", "NAME", "one", "DB", 3) == 1
        assert listed() == {ids["two"]}


def test_a_wait_for_followers_is_ended_by_another_client(client, server, protocol):
    with server.client(protocol, single_connection_client=True) as waiter:
        number = waiter.client_id()
        for how, expected in (("TIMEOUT", 0), ("ERROR", "UNBLOCKED")):
            outcome = []

            def wait():
                try:
                    outcome.append(waiter.execute_command("WAIT", 1, 0))
                except redis.ResponseError as error:
                    outcome.append(str(error).split(" ")[0])

            thread = threading.Thread(target=wait)
            thread.start()
            while client.execute_command("CLIENT", "UNBLOCK", number, how) == 0:
                time.sleep(0.01)
            thread.join()
            assert outcome == [expected]


@pytest.mark.parametrize("name, value", [
    ("rdbcompression", "no"), ("auto-aof-rewrite-min-size", "32mb"), ("stop-writes-on-bgsave-error", "no"),
    ("activerehashing", "yes"), ("lua-time-limit", "100"), ("latency-tracking-info-percentiles", "50 90"),
])
def test_what_tools_set_is_accepted(client, name, value):
    before = client.config_get(name)[name]
    try:
        assert client.config_set(name, value) is True
        shown = client.config_get(name)[name]
        assert shown in (value, str(32 << 20))
    finally:
        client.config_set(name, before)


@trefoil
def test_what_is_not_there_is_refused_with_the_reason(client):
    with pytest.raises(redis.ResponseError, match="set the OOM score in the service manager"):
        client.config_set("oom-score-adj", "yes")
    assert client.config_set("oom-score-adj", "no") is True
