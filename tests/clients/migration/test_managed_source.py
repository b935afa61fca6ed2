"""`trefoil migrate` from Redis and Valkey servers that hide replication, as managed services do."""

import contextlib
import random
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from clusters import Node, node, until
from conftest import binary
from harness.clusters.sharded import sharded
from harness.clusters.topologies import YEAR_2100_MS
from harness.features.migrations import Tool, cleanup, command, migrate
from harness.processes.certificates import localhost_tls
from harness.reference.redis_clusters import SourceCluster, keys_on
from redis_servers import LIBRARY, assert_same_data, deployed, populate, start_redis, trefoil, writing

__all__ = ["cleanup", "node", "sharded", "start_redis"]
pytestmark = pytest.mark.trefoil

HIDDEN = ["PSYNC", "SYNC", "CONFIG", "DEBUG"]
# The manual's user. It cannot write, so every test with it shows that the tool does not either.
READER = "~* &* +@read +@connection +info +time +psubscribe +function|list +cluster|nodes"
LOGIN = ["--user", "reader", "--password", "sesame"]


def restricted(folder: Path, hidden: list[str], rules: str | None = READER) -> Path:
    lines = [f'rename-command {name} ""' for name in hidden] + [f"user reader on >sesame {rules}"] * bool(rules)
    (folder / "managed.conf").write_text("\n".join(lines) + "\n")
    return folder / "managed.conf"


@contextlib.contextmanager
def following(source: Node, targets: list[Node]) -> Iterator[Callable[[str], None]]:
    """Runs the tool until it has copied all keys. Yields a function that waits for a text in its output."""
    with (
        tempfile.NamedTemporaryFile() as log,
        subprocess.Popen(command([source], targets, *LOGIN), stdout=log, stderr=log) as tool,
    ):

        def expect(text: str) -> None:
            until(lambda: tool.poll() is not None or text in Path(log.name).read_text(), text)
            assert text in Path(log.name).read_text()

        try:
            expect("stop all writers")
            yield expect
        finally:
            tool.kill()


def assert_closed(target: Node) -> None:
    with pytest.raises(redis.ResponseError, match="migrat"):
        target.ask("SET", "early", 1)


@pytest.mark.parametrize(
    ("kind", "topology"), [("valkey", "cluster"), ("redis8", "regions"), ("valkey", "partitioned")]
)
def test_a_live_copy_with_lost_notifications_ends_equal(kind, topology, start_redis, tmp_path):
    source = start_redis(kind, include=restricted(tmp_path, HIDDEN), notify_keyspace_events="EA")
    populate(source)
    with deployed(tmp_path, topology) as targets:
        with writing(source) as wait:
            with following(source, targets):
                wait()
            source.ask("SWAPDB", 3, 15)
            with following(source, targets) as expect:
                wait()
                # The write follows the end of the connection at once, so its notification is lost.
                with source.one() as client:
                    assert client.pipeline().client_kill_filter(_type="pubsub").set("unheard", 1).execute()[0]
                expect("notifications are lost")
                until(lambda: targets[0].ask("EXISTS", "unheard"), "a repair")
                wait()
        with following(source, targets) as expect:
            # The flush, the group's read and the functions send no notification.
            source.one(db=3).flushdb()
            source.ask("XGROUP", "CREATE", "jobs", "workers", 0, "MKSTREAM")
            source.ask("XADD", "jobs", "1-1", "a", "b")
            source.ask("XGROUP", "CREATECONSUMER", "jobs", "workers", "ann")
            until(lambda: targets[0].ask("XLEN", "jobs"), "the stream")
            source.one().xreadgroup("workers", "ann", {"jobs": ">"})
            source.ask("FUNCTION", "FLUSH")
            source.ask("FUNCTION", "LOAD", LIBRARY.format(7).replace("name=lib", "name=other"))
            assert_closed(targets[0])
            assert "The cutover is complete" in migrate([source], targets, *LOGIN, "--cutover")
            expect("has taken over")
        assert_same_data(source, *targets)
        assert targets[-1].ask("SET", "after", 1)
        output = migrate([source], targets, *LOGIN, "--cutover")
        assert "cut over already" in output and "Cannot verify" in output
        assert targets[-1].ask("GET", "after") == b"1"


def test_a_cluster_fails_over_and_moves_into_shards(start_redis, sharded, cleanup, tmp_path):
    # Its own replica needs PSYNC, which the tool's user may not run.
    source = SourceCluster(start_redis, include=restricted(tmp_path, ["CONFIG", "DEBUG"]), notify_keyspace_events="KA")
    first, target = source.primaries[0], sharded(2, 1)
    replica, leaders = source.add_replica(first), [target.leader(0), target.leader(1)]
    source.write(0, 1000)
    with following(first, leaders) as expect:
        with source.writing() as wait:
            wait()
        source.fail_over(first, replica)
        with source.writing() as wait:
            expect("trying again")
            wait()
        source.ask("SET", "{b}last", 1)
        until(lambda: b"{b}last" in keys_on(leaders), "a write on the new primary")
    # The tool's output holds it before its verdict. A save that resets the counter could hide a write.
    tool = Tool(cleanup, command([replica], leaders, *LOGIN, "--cutover"))
    tool.stop_in("keep the writers stopped")
    replica.ask("SAVE")
    assert "the comparison is repeated" in tool.finish()
    assert keys_on(leaders) == keys_on(source.primaries)
    assert [leader.ask("FCALL", "answer", 0) for leader in leaders] == [42, 42]


def test_an_old_server_with_tls_and_without_notifications(start_redis, node, cleanup, tmp_path):
    limits, tls = (
        restricted(tmp_path, [*HIDDEN, "PSUBSCRIBE", "PEXPIRETIME", "FUNCTION", "TIME", "MEMORY"], None),
        localhost_tls(tmp_path),
    )
    limits.write_text(limits.read_text() + "client-output-buffer-limit normal 1mb 0 0\n")
    source = start_redis("redis7", include=limits, databases=20, requirepass="sesame", **tls)
    (tmp_path / "password").write_text("own")
    target, used = node(requirepass="own"), node(requirepass="own")
    used.ask("SET", "precious", 1)

    def words(to: Node, *more: str) -> list[object]:
        return [
            *("migrate", "--from", f"localhost:{tls['tls_port']}", "--to", f"127.0.0.1:{to.port}", "-a", "sesame"),
            *("--tls", "--tls-ca-cert-file", tls["tls_cert_file"], "--to-tls", "no"),
            *("--to-password-file", tmp_path / "password", "--cutover", *more),
        ]

    def run(to: Node, *more: str, code: int) -> str:
        ran = trefoil(*words(to, *more))
        assert ran.returncode == code, ran.stdout + ran.stderr
        return ran.stdout + ran.stderr

    source.ask("SET", "huge", random.randbytes(2 << 20))
    ran = trefoil(*(word for word in words(target, "--timeout", "0") if word != "--cutover"))
    assert ran.returncode == 1 and 'while copying key "huge"' in ran.stderr, ran.stderr
    source.ask("DEL", "huge")

    source.ask("SET", "lasting", 1, "PXAT", YEAR_2100_MS)
    source.ask("SET", "beat", 1)
    source.one(db=19).set("far", 1)
    assert "new, empty cluster" in run(used, code=1) and used.ask("GET", "precious") == b"1"

    # The tool's output holds it between the comparison and its verdict. Only the counter shows this write.
    tool = Tool(cleanup, [binary(), *words(target, "--skip-key", "far", "--timeout", "0")])
    tool.stop_in("refuses PSUBSCRIBE")
    tool.process.send_signal(signal.SIGCONT)
    until(lambda: target.ask("EXISTS", "beat"), "a comparison")
    source.ask("SET", "beat", 1)
    tool.stop_in("still takes writes")
    tool.process.send_signal(signal.SIGCONT)
    assert tool.process.wait(60) == 1
    assert 'cannot copy key "far" in database 19' in run(target, code=1)
    assert_closed(target)

    source.ask("FLUSHALL")
    assert "the only copy" in run(target, code=1) and target.ask("EXISTS", "lasting")
    source.ask("SET", "lasting", 1, "PXAT", YEAR_2100_MS)
    source.ask("SET", "beat", 1)
    source.one(db=19).set("far", 1)

    with writing(source, lambda _: [[b"AUTH", b"sesame"], [b"SET", b"beat", b"1"]]):
        assert run(target, "--skip-key", "far", "--ignore-counter", code=0).count("compared all keys") >= 2
    assert sorted(target.ask("KEYS", "*")) == [b"beat", b"lasting"]
    assert abs(target.ask("PEXPIRETIME", "lasting") - YEAR_2100_MS) < 60_000
