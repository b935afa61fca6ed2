"""Homed keys and everything that changes keys or members outside the routing of ordinary commands."""

import contextlib
import re
import shlex
import shutil

import pytest
from clusters import Node, cluster, node, pairs, same_contents, until
from conftest import free_port
from deployments import wait_ready
from harness.clients import raw_websocket
from harness.clients.memcached_client import ANY_PORT, Text, port_of
from harness.clients.raw_client import Client
from harness.clients.raw_websocket import collaborate
from harness.clusters.failover import old_leader_wrote_alone
from harness.clusters.home_rules import PATIENT, calls, regions, rules, set_home
from harness.clusters.live_members import settle, table, trefoil
from harness.clusters.member_checks import corrupt, repair
from harness.features.backups import archived, archiving, backup, search
from harness.features.change_feeds import create
from harness.reference.redis_replication import saved
from harness.workloads.loads import SequenceLoad
from redis_servers import start_redis

__all__ = ["cluster", "node", "start_redis"]
pytestmark = pytest.mark.trefoil


@pytest.fixture
def world(node):
    """Two regions of one node. `far:` is at home in the second, n1."""
    with regions(node.new_folder(), 1, 1, memcache=ANY_PORT, websocket=ANY_PORT, **PATIENT) as (deployment, _):
        set_home(deployment.nodes, "far:", "n1")
        yield deployment


def test_a_running_home_is_removed_only_after_its_keys_have_moved(world):
    near, far = settle(world.nodes)
    assert near.ask("INCR", "far:n") == 1
    for asked in (near, far):
        assert "trefoil home set" in trefoil("cluster", "remove", "n1", "-p", asked.port, code=1)
    output = trefoil("cluster", "drain", far.port, "--remove", "-p", near.port, code=1)
    assert "trefoil home set" in output
    assert calls(far, "replication|drain") == 0
    assert [row["state"] for row in table(near)["nodes"]] == ["active", "active"]
    set_home([near, far], "far:", "n0")
    trefoil("cluster", "remove", "n1", "-p", near.port)
    assert near.ask("INCR", "far:n") == 2
    set_home([near], "far:", None)


@pytest.mark.parametrize(("count", "verb"), [(3, "remove --force"), (3, "replace"), (2, "remove --recover")])
def test_the_keys_of_a_lost_and_removed_home_wait_for_a_new_one(tmp_path, count, verb):
    with regions(tmp_path, *[1] * count, **PATIENT) as (deployment, _):
        lost, *others = settle(deployment.nodes)
        first = others[0]
        set_home(deployment.nodes, "q:", "n0")
        assert first.ask("INCR", "q:n") == 1
        until(lambda: all(one.local().get("q:n") for one in others), "the copies")
        lost.kill()

        def remove():
            print(trefoil("cluster", *verb.split(), "n0", "-p", first.port, code=None))
            return len(table(first)["nodes"]) < count

        until(remove, "a removal, which is refused until the member counts as down")
        if verb == "replace":
            peers = {"peer": f"127.0.0.1:{free_port()}", "join": first.options["peer"]}
            others.append(deployment.add(mode="multi-leader", region="n0", **peers))
            wait_ready(*settle(others))
        for one in others:
            until(lambda one=one: rules(one)[0, "q:"]["state"] == "orphaned", "an orphaned rule")
            with Client(one, "CONFIG SET leader-wait 1") as client:
                assert client("INCR q:n").startswith("-MASTERDOWN")
                assert client("CONFIG SET leader-wait 60000", "SET plain 1") == "+OK|+OK"
        set_home(others, "q:", others[-1].options["region"])
        assert [one.ask("INCR", "q:n") for one in others] == list(range(2, len(others) + 2))


def test_a_restore_keeps_the_rules_and_undo_obeys_them(tmp_path, node):
    location, keys = tmp_path / "backups", ["far:a", "plain"]
    with regions(node.new_folder(), 1, 1, **archiving(location), **PATIENT) as (deployment, ((near,), (far,))):
        set_home([near, far], "far:", "n1")
        set_home([near, far], "gone:", "n1")
        archived(near, far)
        backup("create", "-p", near.port, "--to", location)
        set_home([near, far], '\x1b"', "n1", db=2)
        set_home([near, far], "gone:", None)
        assert all(near.ask("SET", key, 1) for key in keys)
        until(lambda: near.ask("DBSIZE") == far.ask("DBSIZE") == 2, "the copies")
        archived(near, far)
        point = ["--position", search(location, "--key", "plain")[0]["position"]]
        assert all(near.ask("DEL", key) for key in keys)
        output = backup("undo", "-p", near.port, "--from", location, *point, "--match", "*")
        assert "Keys copied back: 2" in output
        assert "HOME SET" not in output
        assert [calls(one, "restore") for one in deployment.nodes] == [1, 1]
        until(lambda: near.ask("DBSIZE") == far.ask("DBSIZE") == 2, "the copies")
        assert near.ask("HOME", "SET", "views:", "LOCAL") and near.ask("HOME", "DEFAULT", "n1")
        # The archive ends in the middle of a move, because a paused region accepts none.
        far.ask("CLIENT", "PAUSE", 600_000, "WRITE")
        near.ask("HOME", "SET", '\x1b"', "n0", "DB", 2)
        archived(near)
        assert rules(near)[2, '\x1b"']["state"] == "changing"
        assert near.terminate() == far.terminate() == 0
    backup("verify", "--from", location)
    for text in (backup("log", "--from", location), trefoil("log", "show", "--data-dir", near.data)):
        assert "Homes" in text
        assert "\x1b" not in text
    for options in ({}, {"mode": "leaderless", "region": "n0"}):
        with restored_as(node.new_folder(), location, options) as (new, output):
            assert 'prefix "far:" in database 0 loses its home n1' in output and "\x1b" not in output
            assert until(lambda new=new: new.ask("MGET", *keys), "the keys") == [b"1", b"1"]
            assert rules(new) == {}
    check_regions_that_start_in_turn(node, location)
    check_a_renamed_region(node, location, tmp_path / "again")


@contextlib.contextmanager
def restored_as(folder, location, topology, **options):
    flags = [f"--{name}={value}" for name, value in topology.items()]
    output = backup("restore", "--from", location, "--source", "n0", "--data-dir", folder / "data", *flags)
    new = Node(folder, {"threads": 1, "leader_wait": 100, **topology, **options})
    try:
        yield new, output
    finally:
        new.kill()


def assert_held(new):
    assert until(lambda: new.ask("GET", "plain"), "the other keys") == b"1"
    with Client(new) as client:
        assert 'home is region "n1", which has not returned since the restore' in client("SETNX far:lock 1")
    assert "the home n1 has not returned" in trefoil("status", "-p", new.port, code=1)


def assert_homes(nodes, far, moved):
    expected = {(0, "far:"): (far, "active"), (2, '\x1b"'): (moved, "active"), (0, "views:"): ("", "active")}
    for one in nodes:
        one.ask("CONFIG", "SET", "leader-wait", 60_000)
        until(lambda one=one: {key: (it["region"], it["state"]) for key, it in rules(one).items()} == expected, "homes")
    assert [one.ask("INCR", "far:a") for one in nodes] == list(range(2, 2 + len(nodes)))
    assert sum(one.ask("SETNX", "far:lock", 1) for one in nodes) == 1
    assert all(one.ask("INCR", "views:a") for one in nodes)
    assert pairs(nodes[0].ask("HOME", "DEFAULT"))["changed-ms"] == 0


def check_regions_that_start_in_turn(node, location):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    # The regions have swapped their ids.
    static = [{"region": name, "regions": f"n1={peers[1]},n0={peers[0]}"} for name in ("n0", "n1")]
    with restored_as(node.new_folder(), location, static[0], peer=peers[0]) as (first, _):
        assert_held(first)
        with restored_as(node.new_folder(), location, static[1], peer=peers[1]) as (second, _):
            assert_homes([first, second], "n1", "n0")
    first = node(restore_from=location, restore_point="source=n0", mode="multi-leader", region="n0", leader_wait=100)
    assert_held(first)
    assert "fail until its home n1 joins" in first.log.read_text()
    assert_homes([first, node(region="n1", join=f"127.0.0.1:{first.peer_port}")], "n1", "n0")


def check_a_renamed_region(node, location, again):
    with restored_as(node.new_folder(), location, {"mode": "multi-leader", "region": "other"}) as (new, _):
        assert_held(new)
        backup("create", "-p", new.port, "--to", again)
        assert "loses its home n1" in backup("restore", "--from", again, "--data-dir", node.new_folder() / "data")
        for remedy in re.findall(r"trefoil (home set .*)", trefoil("status", "-p", new.port, code=1)):
            trefoil(*shlex.split(remedy))
        assert_homes([new], "other", "other")


def test_import_export_migrate_and_resolve_use_the_home(world, node, tmp_path):
    (near, far), other, file = world.nodes, node(), tmp_path / "copy.rdb"
    data = {f"{prefix}:{number}": number for prefix in ("far", "plain") for number in range(20)}
    other.one().mset(data)
    trefoil("export", file, "-p", other.port)
    assert "imported 40 keys" in trefoil("import", file, "-p", near.port)
    assert [calls(one, "restore") for one in (near, far)] == [20, 20]
    until(lambda: near.ask("DBSIZE") == 40, "the copies")
    assert "exported 40 keys" in trefoil("export", tmp_path / "again.rdb", "-p", near.port)
    with Client(near) as client, Client(other, "FLUSHALL") as outside:
        assert client(f"MIGRATE 127.0.0.1 {other.port} '' 0 60000 KEYS far:7 plain:7").startswith("-CROSSSLOT")
        assert client(f"MIGRATE 127.0.0.1 {other.port} far:7 0 60000", "GET far:7") == "+OK|$-1"
        assert outside(f"MIGRATE 127.0.0.1 {near.port} far:7 0 60000") == "+OK"
        assert client("GET far:7", "CONFLICT RESOLVE far:7 8", "GET far:7") == "$1 7|+OK|$1 8"
    for command, counts in {"migrate": [0, 1], "restore": [20, 21], "conflict|resolve": [0, 1]}.items():
        assert [calls(one, command) for one in (near, far)] == counts, command


@pytest.mark.needs("redis-cli")
def test_only_the_home_of_all_rules_follows_a_redis_server(world, start_redis):
    (near, far), source = world.nodes, start_redis()
    source.ask("SET", "far:n", 1)
    with Client(near) as client:
        assert 'region "n1" is the home of some' in client(f"REPLICAOF 127.0.0.1 {source.port}")
        far.follow(source)
        until(lambda: near.local().get("far:n") == b"1", "the full sync")
        assert "only it can be a home" in client("HOME SET far: n0")
        set_home([near, far], "more:", "n1")
        source.ask("SET", "more:n", 1)
        until(lambda: near.local().get("more:n") == b"1", "a later write")
        far.lead()
        set_home([near, far], "far:", "n0")
        assert client("INCR far:n", "INCR more:n") == ":2|:2"
    assert "found 2 keys" in trefoil("import", saved(near), "--check")


def test_a_diverged_archive_changes_homed_keys_only_in_their_home(world, cluster):
    (near, far), (old, new, third) = world.nodes, cluster(3)
    old_leader_wrote_alone(old, new, third)
    old.follow(new)
    same_contents(new, old)
    [archive] = old.diverged()
    set_home([near, far], "pair:", "n1")
    for one, verdict, value in [(near, "nothing", None), (far, "writes", b"1")]:
        shutil.copy(old.data / archive["file"], one.data)
        diff = pairs(one.ask("REPLICATION", "DIVERGED", "DIFF", archive["id"]))
        assert {row["key"]: row["apply"] for row in map(pairs, diff["keys"])}['"pair:a"'] == verdict
        one.ask("REPLICATION", "DIVERGED", "APPLY", archive["id"])
        assert [one.local().get(key) for key in ("pair:a", "created")] == [value, b"old leader"]


@pytest.mark.data_mismatch
def test_repair_corrects_a_copy_outside_the_home(world):
    near, far = world.nodes
    far.ask("SET", "far:k", "the-right-value")
    until(lambda: near.local().get("far:k"), "the copy")
    corrupt(world, near, {"the-right-value": "the-wrong-value"})
    assert near.local().get("far:k") == b"the-wrong-value"
    code, output = repair(near, "--prefer", "n1", "--wait", "60")
    assert code == 0, output
    assert near.local().get("far:k") == far.ask("GET", "far:k") == b"the-right-value"


def test_memcached_commands_run_in_the_home(world):
    near, far = (Text(port_of(one)) for one in world.nodes)
    assert near("add far:k 5 0 1|1|incr far:k 2|set plain 0 0 1|p") == "STORED|3|STORED"
    assert far("add far:k 0 0 1|9|decr far:k 1") == "NOT_STORED|2"
    swap = f"cas far:k 5 0 1 {near.cas('far:k')}|7"
    assert (near(swap), far(swap)) == ("STORED", "EXISTS")
    assert near("ma far:k v|ms far:k 1 ME|x|mg far:k v") == "VA 1|8|NS|VA 1|8"
    assert (near("mg far:hot N600"), far("mg far:hot N600")) == ("HD W", "HD Z")
    assert near("md far:hot I|mg far:hot") == "HD|HD X W"
    both = "VALUE far:k 5 1|8|VALUE plain 0 1|p|END"
    assert near("get far:k missing plain far:missing") == near("gat 0 far:k plain") == both

    for flush in ("flush_all", "flush_all 1000"):
        assert near(flush).startswith("SERVER_ERROR CROSSSLOT")
        assert near("ms new 1|x|mg new t|mg plain t|mg far:k t") == "HD|HD t-1|HD t-1|HD t-1"
    assert far("flush_all 1000") == "OK"
    until(lambda: world.origin.local().ttl("far:k") > 0, "the scheduled flush")
    # It would have cancelled the scheduled one.
    assert near("flush_all").startswith("SERVER_ERROR CROSSSLOT")
    assert near("ms later 1|x") == "HD"
    assert world.origin.ask("TTL", "later") > 0
    assert (far("flush_all"), near("get far:k")) == ("OK", "END")


@pytest.mark.parametrize("prefix", ["out", "", "trefoil:"])
def test_a_slot_appends_each_change_once_while_its_stream_moves(world, prefix):
    nodes = near, far = world.nodes
    set_home(nodes, prefix, "n1")
    create(near, "MATCH", "k:*", "INTO", "out")
    client = near.one(decode_responses=True)
    with SequenceLoad(near.one()) as load:
        for home in ("n0", "n1", None, "n1"):
            before = client.xlen("out")
            until(lambda before=before: client.xlen("out") > before, "more entries")
            set_home(nodes, prefix, home)
        load.advance()
    load.assert_once(client)
    assert (calls(far, "changes.append") > 0) == "out".startswith(prefix)
    assert len(until(lambda: far.ask("KEYS", "trefoil:changes:*"), "the checkpoint")) == 1
    near.ask("CHANGES", "SLOT", "DROP", "s")
    until(lambda: not any(one.ask("KEYS", "trefoil:changes:*") for one in nodes), "a deleted checkpoint")


def test_editors_in_both_regions_share_a_homed_document(world):
    nodes = near, far = world.nodes
    collaborate(near, far, "far:notes")
    assert calls(near, "doc.apply") == calls(near, "doc.append") == 0
    near.ask("DOC.SET", "far:draft", "")
    writer, reader = (raw_websocket.editor(one, "far:draft") for one in nodes)
    for number, home in enumerate(["n0", "n1", None]):
        writer.edit(raw_websocket.typed(1, 10 * number, b"old%d " % number))
        set_home(nodes, "far:", home)
        writer.edit(raw_websocket.typed(1, 10 * number + 5, b"new%d " % number))
        reader.expect(raw_websocket.UPDATE, b"new%d" % number)
    assert far.ask("DOC.GET", "far:draft") == b"old0 new0 old1 new1 old2 new2 "


def test_an_idempotent_append_is_recognized_in_both_regions_and_after_a_move(world):
    # The stored reply has the stream's home, although its name has another.
    set_home(world.nodes, "", "n0")
    ids = set()
    for home in ("n1", "n0"):
        set_home(world.nodes, "far:", home)
        for one in world.nodes:
            ids.add(one.ask("XADD", "far:s", "IDMP", "producer", "message", "*", "field", "value"))
    assert len(ids) == world.origin.ask("XLEN", "far:s") == 1


@pytest.mark.parametrize("mode", ["", "BCAST PREFIX far:"])
def test_a_cached_homed_key_is_invalidated_outside_its_home(world, mode):
    nodes = near, far = world.nodes
    with Client(near) as client:
        assert client("HELLO 3", f"CLIENT TRACKING ON {mode}").endswith("+OK")
        for number, home in enumerate(["n1", "n0", "n1"]):
            assert client(f"GET far:{number}") == "_"
            set_home(nodes, "far:", home)
            far.ask("SET", f"far:{number}", 1)
            assert client.reply() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$5\r\nfar:%d\r\n" % number
