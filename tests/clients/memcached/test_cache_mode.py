"""`--persistence no` and `trefoil memcached`."""

import contextlib
import subprocess
import time

import pytest
import redis
from conftest import binary, command_line, free_port
from harness.clients.memcached_client import Text

pytestmark = pytest.mark.trefoil

VALUE = "v" * 1000


@contextlib.contextmanager
def memcached(folder, *flags):
    """Yields the port of a `trefoil memcached`, which must stop cleanly and leave no file."""
    with subprocess.Popen([binary(), "memcached", "-p", "0", *flags], cwd=folder, stdout=subprocess.PIPE) as process:
        try:
            _, address = process.stdout.readline().decode().split()
            yield int(address.removeprefix("memcache://127.0.0.1:"))
        finally:
            process.terminate()
    assert process.returncode == 0 and not list(folder.iterdir())


def fill(client, prefix, count):
    return client("|".join(f"ms {prefix}:{at} {len(VALUE)} q|{VALUE}" for at in range(count)))


def present(client, prefix, count):
    return client("|".join(f"mg {prefix}:{at}" for at in range(count))).count("HD")


def test_the_least_recently_used_items_are_evicted(tmp_path):
    with memcached(tmp_path, "-m", "2", "-t", "1") as port:
        client = Text(port)
        assert fill(client, "used", 100) + fill(client, "idle", 1400) == ""
        time.sleep(1.1)
        assert present(client, "used", 100) == 100
        assert fill(client, "new", 600) == ""
        assert present(client, "used", 100) >= 95
        assert 1400 - present(client, "idle", 1400) > 0.9 * int(client.stats()["evictions"]) > 0


def test_the_flags_set_the_limits(tmp_path):
    with memcached(tmp_path, "-l", "127.0.0.1", "-m", "1", "-M", "-I", "2k", "-c", "1", "-t", "3", "-U", "0") as port:
        client = Text(port)
        expected = {"maxbytes": "1048576", "evictions": "off", "num_threads": "3", "item_size_max": "2048"}
        assert expected.items() <= client.stats("settings").items()
        assert Text(port).file.readline() == b"ERROR Too many open connections\r\n"
        assert client(f"set k 0 0 2000|{VALUE * 2}") == "SERVER_ERROR object too large for cache"
        assert set(fill(client, "k", 1100).split("|")) == {"SERVER_ERROR out of memory storing object"}
        assert present(client, "k", 500) == 500
        # Only a `set` deletes the item that it could not replace.
        assert client(f"replace k:0 0 0 1000|{VALUE}") == "SERVER_ERROR out of memory storing object"
        assert present(client, "k", 500) == 500
        assert client(f"set k:0 0 0 1000|{VALUE}") == "SERVER_ERROR out of memory storing object"
        assert present(client, "k", 500) == 499


def test_a_disabled_command_has_no_memcached_equivalent(tmp_path):
    config, folder = tmp_path / "hardened.conf", tmp_path / "empty"
    config.write_text("".join(f'rename-command {name} ""\n' for name in ("FLUSHDB", "KEYS", "GETEX")))
    folder.mkdir()
    with memcached(folder, "--", "--config", config) as port:
        client = Text(port)
        assert client("ms k 1|x|md k I") == "HD|HD"
        for request in ("flush_all", "flush_all 1", "lru_crawler metadump all", "touch k 1", "mg new N30"):
            assert client(request).startswith("SERVER_ERROR ERR unknown command"), request
        assert client("mg k t v") == "VA 1 t-1 X|x"


def test_a_cache_writes_nothing_and_refuses_what_needs_a_log(start_server):
    server = start_server(persistence="no")
    page = subprocess.check_output([binary(), "status", "--brief", "-p", str(server.port)], text=True)
    assert "no reachable node" not in page and "A restart loses all data" in page and "\nMemory " in page
    client = server.client()
    # More than the queue of the write-ahead log would take.
    assert all(client.set("k", bytes(4 << 20)) for _ in range(20))
    assert client.rpush("list", *range(5000)) == len(client.lrange("list", 0, -1))
    lines = ("SAVE", "BGSAVE", "SHUTDOWN SAVE", "WAITAOF 1 0 0", "REPLICAOF NO ONE", "CONFIG SET appendfsync always")
    for line in lines:
        with pytest.raises(redis.ResponseError, match="persistence no"):
            client.execute_command(*line.split())
    with pytest.raises(redis.ResponseError, match="persistence no"):
        client.pipeline().config_set("fsync", "always").execute()
    assert client.info()["aof_enabled"] == 0
    assert server.terminate() == 0 and not list(server.data.iterdir())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"fsync": "always"}, "--fsync needs"),
        ({"acks": "sync"}, "--acks needs"),
        ({"mode": "leaderless"}, "--mode needs"),
        ({"memcache": "yes"}, "HOST:PORT"),
    ],
)
def test_wrong_flags_are_refused(tmp_path, options, message):
    words = command_line(free_port(), tmp_path, {"persistence": "no", **options})
    ran = subprocess.run(words, capture_output=True, text=True, timeout=30)
    assert ran.returncode == 1 and message in ran.stderr
