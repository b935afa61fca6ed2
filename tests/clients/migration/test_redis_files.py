"""RDB and AOF files that real servers wrote: at a first start, and through import and export."""

import os
import re
import shutil
import time

import pytest
from clusters import (
    Node,
    node,  # noqa: F401
    until,
)
from conftest import command_line, free_port
from harness.clusters.topologies import fingerprint
from redis_servers import (
    assert_same_data,
    deployed,
    populate,
    start_redis,  # noqa: F401
    trefoil,
    writing,
)

pytestmark = pytest.mark.trefoil
KINDS = ["valkey", "redis7", "redis8"]


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def start(data):
    nodes = []

    def start(**options):
        nodes.append(Node(data.parent, options))
        return nodes[-1]

    yield start
    for one in nodes:
        one.kill()


def refusal(data, **options):
    ran = trefoil(*command_line(free_port(), data, {"peer": "off", **options})[1:])
    assert ran.returncode == 1
    return ran.stderr


def saved(source):
    source.ask("SAVE")
    return source.data / "dump.rdb"


@pytest.mark.parametrize("kind", KINDS)
def test_a_first_start_loads_the_rdb_once(kind, start_redis, data, start, tmp_path):
    source = start_redis(kind, maxmemory_policy="allkeys-lru")
    populate(source, field_expiry=kind != "redis7")
    shutil.copy(saved(source), data / "other.rdb")
    node = start(dbfilename="other.rdb")
    assert (data / "other.rdb").read_bytes() == (source.data / "dump.rdb").read_bytes()
    assert node.ask("FCALL", "answer", 0) == 42
    assert source.ask("DEL", "text") == node.ask("DEL", "text") == 1
    node.ask("WAITAOF", 1, 0, 0)
    node.kill()
    node.restart()
    assert trefoil("export", tmp_path / "out.rdb", "-p", node.port, "--for", kind.rstrip("78")).returncode == 0
    assert_same_data(source, node, start_redis(kind, rdb=tmp_path / "out.rdb"))


@pytest.mark.parametrize(("kind", "preamble"), [("valkey", "yes"), ("redis7", "no"), ("redis8", "no")])
def test_an_aof_loads_in_parts_and_as_one_file(kind, preamble, start_redis, data, start, tmp_path):
    options = {"appendonly": "yes", "aof_use_rdb_preamble": preamble, "aof_timestamp_enabled": "yes"}
    source = start_redis(kind, **options)
    populate(source, field_expiry=kind != "redis7")
    saved(source)
    source.ask("BGREWRITEAOF")
    until(lambda: not source.info("persistence")["aof_rewrite_in_progress"])
    source.one().pipeline().set("extended", 1, px=50).incr("extended").persist("extended").execute()
    with writing(source) as wait:
        wait()
    source.terminate()
    shutil.copytree(source.data, data, dirs_exist_ok=True)
    source.restart()
    before = fingerprint(data / "appendonlydir")
    node = start()
    assert node.ask("GET", "extended") == b"2"
    assert_same_data(source, node)
    assert fingerprint(data / "appendonlydir") == before

    parts = [*data.glob("*/*.base.*"), *data.glob("*/*.incr.aof")]
    (tmp_path / "one.aof").write_bytes(b"".join(part.read_bytes() for part in parts))
    for path in (tmp_path / "one.aof", data / "appendonlydir"):
        node.ask("FLUSHALL")
        assert trefoil("import", path, "-p", node.port, "--replace").returncode == 0
        assert_same_data(source, node)


def test_a_joining_node_gets_the_loaded_data(start_redis, data, start, node):
    source = start_redis()
    populate(source)
    shutil.copy(saved(source), data)
    joined = node(join=f"127.0.0.1:{start().peer_port}")
    until(lambda: joined.ask("DEBUG", "DIGEST") == source.ask("DEBUG", "DIGEST"), "equal digests")


def test_a_damaged_rdb_leaves_nothing_behind(start_redis, data, start):
    source = start_redis(rdbcompression="no")
    source.ask("DEBUG", "POPULATE", 3000, "key", 1000)
    whole = saved(source).read_bytes()
    for damaged, error in [(whole[:-500], "truncated"), (whole[:-500] + b"!" + whole[-499:], "checksum")]:
        (data / "dump.rdb").write_bytes(damaged)
        offset = re.search(rf"dump.rdb at byte (\d+): .*{error}", refusal(data))[1]
        assert len(whole) - 1100 < int(offset) < len(whole)
    (data / "dump.rdb").rename(data / "damaged")
    node = start()
    assert "nothing was imported" in trefoil("import", data / "damaged", "-p", node.port).stderr
    assert node.ask("DBSIZE") == 0


def test_a_torn_aof_needs_permission_and_an_interrupted_load_restarts(data, start):
    increment = b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n"
    (data / "appendonly.aof").write_bytes(increment + b"*1\r\n$5\r\nMULTI\r\n" + increment)
    assert f"at byte {len(increment)}: the file is truncated" in refusal(data)
    node = start(aof_load_truncated="yes")
    assert node.ask("GET", "n") == b"1"
    node.kill()
    (data / "import.incomplete").touch()
    (data / "appendonly.aof").write_bytes(increment * 3)
    assert start().ask("GET", "n") == b"3"


def test_a_first_start_hides_no_data(start_redis, data, start):
    source = start_redis()
    source.one(db=5).set("current", 1)
    shutil.copy(saved(source), data)
    (data / "appendonly.aof").write_bytes(b"*2\r\n$4\r\nINCR\r\n$8\r\noutdated\r\n")
    os.utime(data / "appendonly.aof", (0, time.time() - 86400))
    assert "newer than the AOF" in refusal(data)
    assert "database 5 has keys" in refusal(data, appendonly="no", databases=2)
    assert list(start().info("keyspace")) == ["db5"]


def test_unsupported_keys_are_named_or_skipped(start_redis, data, start):
    source = start_redis("redis8", databases=20)
    source.ask("VADD", "vectors", "VALUES", 2, 1, 2, "element")
    source.one(db=1).execute_command("ARSET", "array", 5, "x", 77, 1.5, "a" * 50)
    source.one(db=19).set("far", 1)
    source.ask("XADD", "s", "1-1", "a", "b")
    lines = ["XADD s IDMP p i * a b", "XGROUP CREATE s g 0", "XCLAIM s g c 0 1-1 FORCE", "XNACK s g FAIL IDS 1 1-1"]
    for line in lines:
        source.one(protocol=2).execute_command(*line.split())
    source.ask("SET", "expired", 1, "PX", 200)
    shutil.copy(saved(source), data)
    assert 'key "vectors" in database 0 holds module data (vectorset)' in refusal(data)
    checked = trefoil("import", data / "dump.rdb", "--check", "--skip-unsupported")
    assert re.findall(r'key "(\w+)"', checked.stderr) == ["vectors", "array", "far"]
    time.sleep(0.2)
    client = start(import_skip_unsupported="yes").one()
    assert client.keys() == [b"s"]
    assert client.xautoclaim("s", "g", "next", 1000, justid=True) == [b"1-1"]


@pytest.mark.parametrize("topology", ["cluster", "regions", "partitioned"])
def test_import_and_export_work_in_every_mode(topology, start_redis, tmp_path):
    source = start_redis()
    populate(source)
    source.ask("DEBUG", "POPULATE", 50)
    with deployed(tmp_path, topology) as nodes:
        imported = trefoil("import", saved(source), "-p", nodes[-1].port)
        assert imported.stdout == "imported 83 keys and 1 function libraries, skipped 0\n", imported.stderr
        assert_same_data(source, nodes[0])
        exported = trefoil("export", tmp_path / "out.rdb", "-p", nodes[0].port)
        assert exported.stdout == "exported 83 keys and 1 function libraries\n", exported.stderr
        assert_same_data(source, start_redis(rdb=tmp_path / "out.rdb"))
        assert "exists" in trefoil("export", tmp_path / "out.rdb", "-p", nodes[0].port).stderr
        source.ask("FUNCTION", "FLUSH")
        assert "BUSYKEY" in trefoil("import", saved(source), "-p", nodes[0].port).stderr


def test_an_import_fails_if_its_keys_are_evicted(start_redis, node):
    source, target = start_redis(), node(maxmemory="8mb", maxmemory_policy="allkeys-lru")
    source.ask("DEBUG", "POPULATE", 20_000, "key", 1000)
    imported = trefoil("import", saved(source), "-p", target.port)
    assert (imported.returncode, imported.stdout) == (1, "")
    remaining = int(re.search(r"only (\d+) of 20000 keys remain", imported.stderr)[1])
    assert target.ask("DBSIZE") <= remaining < 10_000


def test_an_import_says_if_the_user_may_not_check_the_keys(start_redis, node):
    source, target = start_redis(), node()
    source.ask("DEBUG", "POPULATE", 3)
    target.ask("ACL", "SETUSER", "default", "-exists")
    imported = trefoil("import", saved(source), "-p", target.port)
    assert (imported.returncode, target.ask("DBSIZE")) == (0, 3), imported.stderr
    assert imported.stdout.startswith("imported 3 keys") and "not checked" in imported.stdout


def test_an_import_does_not_count_expired_keys(start_redis, node):
    source, target = start_redis(), node()
    source.ask("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    source.one().pipeline().set("kept", 1).set("brief", 1, px=50).hset("h", "f", 1).hpexpire("h", 50, "f").execute()
    path = saved(source)
    until(lambda: not source.ask("EXISTS", "brief") and not source.ask("HEXISTS", "h", "f"))
    expected = "imported 1 keys and 0 function libraries, skipped 0; 2 more keys have expired\n"
    assert trefoil("import", path, "-p", target.port).stdout == expected


@pytest.mark.parametrize("kind", KINDS)
def test_a_malformed_key_is_skipped_by_name(kind, start_redis, data, start, tmp_path):
    source = start_redis(kind, rdbchecksum="no", rdbcompression="no")
    populate(source, field_expiry=kind != "redis7")
    source.ask("SADD", "twice", "member-1", "member-2")
    source.ask("XADD", "garbled", "1-1", "field", "value-1")
    source.ask("XGROUP", "CREATE", "garbled", "group", 0)
    source.one().xreadgroup("group", "ann", {"garbled": ">"})
    damaged = saved(source).read_bytes().replace(b"member-2", b"member-1").replace(b"\x87value-1", b"\xbfvalue-1")
    (data / "dump.rdb").write_bytes(damaged)
    source.ask("DEL", "twice", "garbled")

    assert re.search('key "(twice|garbled)" is malformed; name it in import-skip-keys', refusal(data))
    refused = trefoil("import", data / "dump.rdb", "--check", "--skip-unsupported", "--skip-key", "twice")
    assert refused.returncode == 1 and 'key "garbled" is malformed; name it in --skip-key' in refused.stderr
    server = start(import_skip_keys="twice garbled")
    assert_same_data(source, server)
    server.ask("FLUSHALL")
    imported = trefoil("import", data / "dump.rdb", "-p", server.port, "--skip-key=twice", "--skip-key=garbled")
    assert imported.stdout.endswith("skipped 2\n"), imported.stderr
    assert_same_data(source, server)
    exported = trefoil("export", tmp_path / "out.rdb", "-p", server.port, "--skip-key", "text")
    assert exported.stdout.startswith("exported 30 keys"), exported.stderr
