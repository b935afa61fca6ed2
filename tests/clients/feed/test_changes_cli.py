"""`trefoil changes`."""

import base64
import json
import os
import signal
import subprocess

import pytest
from clusters import fill, node, until  # noqa: F401
from conftest import binary, free_port
from harness.clusters.sharded import forwarding, sharded  # noqa: F401
from harness.features.change_feeds import (
    addresses,
    await_feed,
    background,
    slots,
    trio,  # noqa: F401
)
from harness.workloads.log_fillers import outgrow_the_log
from redis_servers import leader_first, trefoil

pytestmark = pytest.mark.trefoil


@pytest.fixture
def lone(node):
    server = node(max_retained_log="1mb")
    await_feed(server)
    return server


def changes(server, *words):
    """Returns the events and the final cursor."""
    ran = trefoil("changes", "-p", server.port, *words)
    assert ran.returncode == 0, ran.stderr
    return [json.loads(line) for line in ran.stdout.splitlines()], ran.stderr.split()[-1]


def failure(*words, code=1):
    ran = trefoil("changes", *words)
    assert (ran.returncode, ran.stdout) == (code, ""), ran.stderr
    return ran.stderr


def keys(events):
    return [event["key"] for event in events]


def keys_in(output):
    return keys(json.loads(line) for line in output.read_text().split("\n")[:-1])


def test_it_prints_the_log_and_resumes_from_its_cursors(lone):
    assert changes(lone)[0] == []
    lone.ask("SET", "a", 1)
    lone.ask("RPUSH", "b", "x", "y")
    events, cursor = changes(lone)
    assert (keys(events), events[0]["db"], events[1]["elements"]) == (["a", "b"], 0, ["x", "y"])
    assert ["cursor" in event for event in events] == [False, True]
    lone.ask("SET", "c", 1)
    for start in (cursor, events[-1]["cursor"]):
        assert keys(changes(lone, "--from", start)[0]) == ["c"]
    assert changes(lone, "--from", "now")[0] == []
    assert keys(changes(lone, "--from", "start", "--match", "[ac]")[0]) == ["a", "c"]


def test_a_snapshot_has_every_key_and_a_rare_match_is_found(lone):
    fill(lone, 20_000)
    lone.ask("SET", "rare", 1)
    events, _ = changes(lone, "--snapshot")
    assert len(events) == len(set(keys(events))) == 20_001
    for start in ("--snapshot", "--from=start"):
        assert keys(changes(lone, start, "--match", "rare")[0]) == ["rare"]


def test_without_follow_it_ends_although_writes_continue(lone):
    fill(lone, 5_000)
    words = [binary(), "changes", "-p", str(lone.port)]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as process:
        try:
            # A write for each line keeps the log ahead of the reader, which the pipe holds back.
            with lone.one() as client:
                for count, _ in enumerate(process.stdout):
                    assert count < 10_000
                    client.incr("more")
            assert (process.wait(60), count >= 4_999) == (0, True)
        finally:
            process.kill()


def test_any_node_of_a_sharded_cluster_prints_all_keys(sharded):
    group = sharded(2, 1)
    await_feed(*group.nodes)
    names = sorted(group.key_in(shard) for shard in (0, 1))
    for name in names:
        forwarding(group.nodes[0]).set(name, 1)
    for one in group.nodes:
        assert sorted(keys(changes(one, "--snapshot")[0])) == names
    assert "--snapshot" in failure("-p", group.nodes[0].port)


def test_any_bytes_survive_and_control_characters_are_escaped(lone):
    text, raw = '\x1b[2J\x7f\x9b\u202e\n"\\ é', bytes(range(256))
    lone.ask("HSET", b"\xff", text, raw)
    ran = trefoil("changes", "-p", lone.port, "--match", os.fsdecode(b"\xff*"))
    assert ran.stdout.removesuffix("\n").isprintable()
    event = json.loads(ran.stdout)
    assert event["key"] == {"base64": "/w=="}
    assert event["elements"] == [text, {"base64": base64.b64encode(raw).decode()}]


def test_a_slot_delivers_each_matching_event_once(lone):
    lone.ask("CHANGES", "SLOT", "CREATE", "pipe", "MATCH", "k*")
    for key in ("k1", "k2"):
        lone.ask("MSET", key, 1, "other", 1)
        events, cursor = changes(lone, "--slot", "pipe")
        assert (keys(events), slots(lone)["pipe"]["cursor"].decode()) == ([key], cursor)


def test_a_closed_pipe_is_quiet_and_acknowledges_nothing(lone):
    created = lone.ask("CHANGES", "SLOT", "CREATE", "pipe")
    lone.ask("SET", "large", "x" * (2 << 20))
    words = [binary(), "changes", "--follow", "--slot", "pipe", "-p", str(lone.port)]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            assert b"use --exec or --webhook" in process.stderr.readline()
            assert process.stdout.read(1) == b"{"
            process.stdout.close()
            assert (process.wait(60), process.stderr.read()) == (0, b"")
        finally:
            process.kill()
    assert slots(lone)["pipe"]["cursor"] == created


def test_follow_survives_a_failover_and_acknowledges_on_a_signal(trio, tmp_path):
    leader, *followers = trio
    created = leader.ask("CHANGES", "SLOT", "CREATE", "pipe")
    output, errors = tmp_path / "output", tmp_path / "errors"
    words = [binary(), "changes", "--follow", "--slot", "pipe", "--cluster", addresses(*trio)]
    with background(words, output, errors) as process:
        leader.ask("SET", "before", 1)
        until(lambda: slots(leader)["pipe"]["cursor"] != created, "an acknowledgement")
        assert keys_in(output) == ["before"]
        leader.kill()
        successor, _ = leader_first(followers)
        successor.ask("SET", "after", 1)
        until(lambda: len(keys_in(output)) > 1, "an event from the new leader")
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0, errors.read_text()
    assert keys_in(output) == ["before", "after"]
    assert "continuing on" in errors.read_text()
    assert changes(successor, "--slot", "pipe")[0] == []


def test_follow_reports_that_it_continues_after_a_failed_acknowledgement(lone, tmp_path):
    created = lone.ask("CHANGES", "SLOT", "CREATE", "pipe")
    lone.ask("SET", "key", 1)
    lone.ask("CONFIG", "SET", "min-replicas-to-write", 1)
    output, errors = tmp_path / "output", tmp_path / "errors"
    with background([binary(), "changes", "--follow", "--slot", "pipe", "-p", lone.port], output, errors):
        until(lambda: "NOREPLICAS" in errors.read_text(), "a refused acknowledgement")
        lone.ask("CONFIG", "SET", "min-replicas-to-write", 0)
        until(lambda: slots(lone)["pipe"]["cursor"] != created, "an acknowledgement")
        assert "continuing on" in errors.read_text()
    assert keys_in(output) == ["key"]


def test_follow_waits_for_its_only_node_to_restart(lone, tmp_path):
    output, errors = tmp_path / "output", tmp_path / "errors"
    lone.ask("SET", "old", 1)
    with background([binary(), "changes", "--follow", "-p", lone.port], output, errors):
        until(lambda: lone.info("clients")["blocked_clients"], "a waiting reader")
        assert lone.terminate() == 0
        lone.restart()
        until(lambda: lone.ask("SET", "new", 1), "a write")
        assert until(lambda: keys_in(output), "an event") == ["new"]


def test_a_gap_ends_it_with_the_next_step(lone):
    _, cursor = changes(lone)
    first_segment = lone.files("wal-")[0]
    outgrow_the_log(lone)
    until(lambda: lone.ask("SAVE") and first_segment not in lone.files("wal-"), "a trimmed log")
    message = failure("--follow", "--from", cursor, "-p", lone.port)
    assert "GAP" in message and "--snapshot" in message


def test_mistakes_are_explained(node):
    server = node(requirepass="secret")
    await_feed(server)
    assert "TREFOIL_PASSWORD" in failure("--follow", "-p", server.port)
    login = ["--follow", "-p", server.port, "--password", "secret"]
    assert "CHANGES SLOT CREATE absent" in failure(*login, "--slot", "absent")
    assert "cursor" in failure(*login, "--from", "yesterday")
    assert "Is the node running?" in failure("--follow", "-p", free_port())
    assert "HOST:PORT" in failure("--cluster", "127.0.0.1", code=2)
    for other in ("--snapshot", "--from=now", "--match=a"):
        assert "cannot be used with" in failure(*login, "--slot", "a", other, code=2)
