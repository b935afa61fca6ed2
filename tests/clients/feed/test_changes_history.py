"""Cursors, acknowledgements and tokens belong to one history and one slot, and a slot keeps its changes."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import caught_up, node, pairs, text, until
from harness.clients.raw_client import Client
from harness.clusters.founding import static_flags, wait_linked
from harness.clusters.live_members import fleet, settle, table
from harness.clusters.numbered import drain
from harness.clusters.peer_network import formed, free_addresses
from harness.clusters.proxies import proxy
from harness.clusters.sharded import start_sharded
from harness.features.change_feeds import Feed, connect, named, slots, summary
from harness.workloads.log_fillers import write_filler

pytestmark = pytest.mark.trefoil
__all__ = ["fleet", "node", "proxy"]


def create_slot(one, name, *options):
    return until(lambda: one.ask("CHANGES", "SLOT", "CREATE", name, *options, "OWNER", "default"), "a slot")


def write(one, prefix, count):
    for at in range(count):
        until(lambda at=at: one.ask("SET", f"{prefix}{at}", at), "a write")


def outcome(one, *words):
    """OK or LOSTBRANCH, once the node gives either."""

    def attempt():
        try:
            one.ask(*words)
        except redis.ResponseError as error:
            if str(error).startswith("LOSTBRANCH"):
                return "LOSTBRANCH"
            raise
        return "OK"

    return until(attempt, "a final reply")


def restart(nodes, save=None, restore=None):
    """Stops all nodes, copies their directories to or from a sibling of that name, and starts them."""
    for one in nodes:
        assert one.terminate() == 0
    for one in nodes:
        if save:
            shutil.copytree(one.data, one.data.with_name(save))
        if restore:
            shutil.rmtree(one.data)
            shutil.copytree(one.data.with_name(restore), one.data)
        one.restart()


def position_after(one, cursor, prefix, count):
    write(one, prefix, count)
    feed = Feed(one, cursor)
    until(lambda: f"set {prefix}{count - 1}" in summary(feed.read("BLOCK", 100)), "the last write")
    return feed.cursor, one.ask("SESSION", "TOKEN")


def outcomes(one, position):
    cursor, token = position
    return {outcome(one, "CHANGES", "READ", cursor), outcome(one, "SESSION", "RESUME", token)}


@pytest.mark.parametrize("mode", ["lone", "cluster", "multi-leader", "leaderless"])
def test_a_position_from_after_a_restored_copy_is_lost(fleet, mode):
    nodes = [fleet.start()] if mode in ("lone", "cluster") else fleet.bootstrap(["a", "b"], mode=mode)
    if mode == "cluster":
        nodes += [fleet.start(via=nodes[0]) for _ in range(2)]

    def leader():
        return formed(nodes) if mode == "cluster" else nodes[0]

    kept = position_after(leader(), create_slot(leader(), "s"), "kept", 2)
    restart(nodes, save="copy")
    lost = position_after(leader(), kept[0], "lost", 5)
    restart(nodes, save="abandoned", restore="copy")
    if mode == "lone":
        assert outcomes(nodes[0], lost) == {"LOSTBRANCH"}
    new = position_after(leader(), kept[0], "new", 30)
    for one in nodes:
        until(lambda one=one: outcomes(one, lost) == {"LOSTBRANCH"}, "a refusal")
        assert outcome(one, "CHANGES", "SLOT", "ACK", "s", lost[0]) == "LOSTBRANCH"
        assert outcomes(one, kept) == outcomes(one, new) == {"OK"}
    if mode == "lone":
        restart(nodes, restore="abandoned")
        write(nodes[0], "again", 40)
        assert (outcomes(nodes[0], lost), outcomes(nodes[0], new)) == ({"OK"}, {"LOSTBRANCH"})


@pytest.mark.parametrize("mode", ["lone", "replica reads", "sharded", "multi-leader", "leaderless"])
def test_a_proxy_refuses_a_token_from_after_a_restored_copy(fleet, node, proxy, mode):
    shape = {"lone": (1, 1), "replica reads": (1, 3), "sharded": (2, 1)}.get(mode)
    fleet.folder = node.new_folder()
    nodes = start_sharded(node, *shape).nodes if shape else fleet.bootstrap(["a", "b"], mode=mode)
    create_slot(nodes[0], "s")

    def start_proxy(prefix, count):
        front = proxy(nodes[:1], read_from="replica" if mode == "replica reads" else "leader")
        write(front, prefix, count)
        return front, front.ask("SESSION", "TOKEN").decode()

    _, kept = start_proxy("kept", 2)
    restart(nodes, save="copy")
    _, lost = start_proxy("lost", 5)
    # The copy does not reach the epoch that follows a crash.
    for one in nodes:
        one.kill()
    for one in nodes:
        one.restart()
    _, later = start_proxy("later", 5)
    restart(nodes, restore="copy")
    front, new = start_proxy("new", 30)
    with Client(front) as client:
        for refused, accepted in ((lost, kept), (later, new)):
            until(lambda token=refused: client(f"SESSION RESUME {token}").startswith("-LOSTBRANCH"), "a refusal")
            assert client(f"SESSION RESUME {refused}", "GET kept1").endswith("connection|$1 1")
            assert client(f"SESSION RESUME {accepted}", "GET kept0") == "+OK|$1 0"


def test_a_leader_that_cannot_commit_does_not_call_a_cursor_lost(node):
    old = node(acks="sync")
    new = node(acks="sync", replicaof=f"127.0.0.1 {old.port}")
    third = node(acks="sync", replicaof=f"127.0.0.1 {old.port}")
    caught_up(old, new, third)
    first = create_slot(old, "s")
    old.kill()
    new.lead()
    third.follow(new)
    new.alter(acks="async")
    cursor, _ = position_after(new, first, "kept", 3)
    old.restart()
    old.lead()
    later, _ = position_after(new, cursor, "later", 1)
    with Client(old) as client:
        for valid in (cursor, later):
            assert client(f"CHANGES READ {text(valid)}").startswith("-TRYAGAIN")
    old.follow(new)
    caught_up(new, old)
    assert outcome(old, "CHANGES", "READ", cursor) == "OK"


def test_no_node_calls_a_token_lost_before_its_leader_has_committed(node, proxy):
    options = {"acks": "semi-sync:2", "on_lost_acks": "block"}
    old = node(**options)
    new, third = (node(replicaof=f"127.0.0.1 {old.port}", **options) for _ in range(2))
    caught_up(old, new, third)
    first = create_slot(old, "s")
    old.kill()
    third.kill()
    new.lead()
    new.alter(acks="async")
    cursor, earlier = position_after(new, first, "kept", 3)
    old.restart()
    old.lead()
    # The second promotion starts an epoch that is newer than the tokens.
    old.follow(third)
    old.lead()
    third.restart()
    until(lambda: third.ask("INFO", "replication")["master_link_status"] == "up", "a link")
    _, later = position_after(new, cursor, "later", 1)
    front = proxy([old], forward_timeout=200, leader_wait=200)
    replies = []
    for one in (old, third, front):
        for token in (earlier, later):
            with Client(one) as client:
                replies.append(client(f"SESSION RESUME {text(token)}").split()[0])
    assert set(replies) <= {"-TRYAGAIN", "-MASTERDOWN"}, replies
    old.alter(acks="async")
    for one in (old, third, front):
        assert outcome(one, "SESSION", "RESUME", earlier) == "LOSTBRANCH"


def test_a_cursor_moves_only_the_slot_that_it_came_from(node):
    one = node()
    old, other = (Feed(one, create_slot(one, name, "MATCH", "a*")) for name in ("s", "other"))
    one.ask("CHANGES", "SLOT", "DROP", "s")
    create_slot(one, "s")
    one.ask("MSET", "b", 1, "a", 1)
    for feed in (old, other):
        feed.through(b"a")
        with pytest.raises(redis.ResponseError, match="NOSLOT the cursor is from another slot"):
            one.ask("CHANGES", "SLOT", "ACK", "s", feed.cursor)
    cursor, events, _ = one.ask("CHANGES", "READ", "SLOT", "s")
    assert len(events) == 2
    assert one.ask("CHANGES", "SLOT", "ACK", "s", cursor) == b"OK"


def test_a_slot_without_events_advances(node):
    one = node(changes_max_retained_log="256mb")
    first = create_slot(one, "waiting", "MATCH", "rare")
    create_slot(one, "unread", "MATCH", "rare")
    with ThreadPoolExecutor() as pool, connect(one, socket_timeout=None) as client:
        blocked = pool.submit(client.execute_command, "CHANGES", "READ", "SLOT", "waiting", "BLOCK", 0)
        try:
            # The slots are within their limit, so the segment goes only if they have left it.
            oldest = one.files("wal-")[0]
            write_filler(one, 96)
            one.ask("CONFIG", "SET", "forward-timeout", 1_000, "leader-wait", 0)
            until(lambda: one.ask("SAVE") and oldest not in one.files("wal-"), "a trimmed log")
        finally:
            one.ask("SET", "rare", 1)
        assert len(blocked.result()[1]) == 1
    assert [slot["state"] for slot in slots(one).values()] == [b"ok", b"ok"]
    for start in (["SLOT", "waiting"], ["SLOT", "unread"], [first, "MATCH", "rare"]):
        assert summary(list(map(named, one.ask("CHANGES", "READ", *start, "BLOCK", 0)[1]))) == ["set rare"]
    with pytest.raises(redis.ResponseError, match="GAP"):
        one.ask("CHANGES", "READ", first)


@pytest.mark.parametrize(
    "options", [{"mode": "multi-leader"}, {"mode": "leaderless"}, {"mode": "leaderless", "n": "all"}]
)
def test_the_only_member_with_a_slots_changes_waits_for_it(fleet, options):
    old = fleet.start(region="old", **options)
    create_slot(old, "lagging", "MATCH", "count")
    create_slot(old, "quiet", "MATCH", "nothing")
    create_slot(old, "stream", "MATCH", "count", "INTO", "out")
    written = [old.ask("INCR", "count") for _ in range(10)]
    new = fleet.start(via=old, region="new")
    settle([old, new])
    old.ask("ACL", "SETUSER", "default", "-flushall")
    new.ask("MEMBER", "REMOVE", "old")
    until(lambda: "earlier writes; if this lasts" in table(new)["change"], "a removal that waits")
    values = []

    def consume():
        cursor, events, _ = new.ask("CHANGES", "READ", "SLOT", "lagging", "BLOCK", 100)
        new.ask("CHANGES", "SLOT", "ACK", "lagging", cursor)
        values.extend(int(named(event)["value"]) for event in events)
        return values == written

    until(consume, "every change")
    settle([new])
    old.kill()
    written.append(new.ask("INCR", "count"))
    until(consume, "the next change")
    until(lambda: [int(it[b"value"]) for _, it in new.one().xrange("out")] == written, "a complete stream")
    assert new.ask("CHANGES", "READ", "SLOT", "quiet")[1] == []


@pytest.mark.parametrize("options", [{}, {"r": "quorum", "w": "quorum", "n": 3}], ids=["regions", "leaderless"])
def test_a_member_of_a_static_list_is_drained_after_its_slots(node, options):
    peers = free_addresses(4)
    each = static_flags(["a", "b", "c", "old"], peers, options)
    *left, old = (node(peer=peer, threads=1, **flags) for peer, flags in zip(peers, each, strict=True))
    wait_linked([*left, old])
    create_slot(old, "lagging", "MATCH", "count*")
    create_slot(old, "quiet", "MATCH", "nothing")
    keys, events = [f"count{at}" for at in range(8)], set()
    written = {(key.encode(), value) for value in range(1, 6) for key in keys if old.ask("SET", key, value)}
    assert len(written) == 5 * len(keys)

    def consume(one):
        cursor, batch, _ = one.ask("CHANGES", "READ", "SLOT", "lagging", "BLOCK", 100)
        events.update((it["key"], int(it["value"])) for it in map(named, batch))
        one.ask("CHANGES", "SLOT", "ACK", "lagging", cursor)
        return events == written

    with ThreadPoolExecutor() as pool:
        drained = pool.submit(drain, left[0], old.info()["trefoil_node"], "--remove")
        until(lambda: pairs(old.ask("REPLICATION", "STATUS"))["delaying-slot"] == "lagging", "a drain that waits")
        assert not drained.done(), drained.result()
        until(lambda: consume(old) and drained.done(), "every change")
        assert "`old=`" in drained.result()
    for one in left:
        one.options["regions"] = one.options["regions"].removesuffix(peers[-1])
        restart([one])
    until(lambda: not any(one.info().get("shards_to_come") for one in left), "the partitions")
    old.kill()
    written |= {(key.encode(), 9) for key in keys if until(lambda key=key: left[0].ask("SET", key, 9), "a write")}
    until(lambda: consume(left[0]), "the next changes")
    assert left[0].ask("CHANGES", "READ", "SLOT", "quiet")[1] == []
