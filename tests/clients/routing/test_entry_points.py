"""A connection's settings mean the same through every kind of node."""

import collections
import contextlib
import dataclasses
import hashlib
import itertools
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import Node, SlowLink, caught_up, follows, until
from harness.clients.raw_client import Client
from harness.clusters.leaderless import start_members
from harness.clusters.live_members import fleet
from harness.clusters.proxies import start_proxy
from harness.clusters.sharded import start_sharded

__all__ = ["fleet"]

pytestmark = pytest.mark.trefoil

# The ways to run a command that takes the first element of a list.
POPS = {
    "plain": ["LPOP {key}"],
    "transaction": ["MULTI", "LPOP {key}", "EXEC"],
    "watch": ["WATCH {key}", "MULTI", "LPOP {key}", "EXEC"],
    "script": ["EVAL \"return redis.call('LPOP', KEYS[1])\" 1 {key}"],
    "blocking": ["BLPOP {key} 0.05"],
    "once": ["ONCE {id} LPOP {key}"],
}


@dataclasses.dataclass
class Site:
    """A cluster and its entry points. `home` stores the keys with `tag`, and is their primary if they have one."""

    entries: dict[str, Node]
    home: Node
    tag: str = "tag"
    # The other replica of those keys, and the links between the two.
    twin: Node | None = None
    links: tuple[SlowLink, ...] = ()

    def key(self):
        return f"{{{self.tag}}}{uuid.uuid4().hex}"

    def connect(self, node):
        return Client(node, *["CONSISTENCY QUORUM"] if self.twin else [])

    @contextlib.contextmanager
    def partitioned(self):
        def reads():
            return [self.connect(node)(f"GET {self.key()}").split()[0] for node in (self.home, self.twin)]

        for link in self.links:
            link.sever()
        try:
            until(lambda: reads() == ["-NOQUORUM"] * 2, "the partition")
            yield
        finally:
            for link in self.links:
                link.mend()
            until(lambda: reads() == ["$-1"] * 2, "quorums")


def start_follower(fleet, leader):
    follower = fleet.start(leader, **{name: value for name, value in leader.options.items() if name != "peer"})
    caught_up(leader, follower)
    return follower


def elect(nodes, tag):
    """The two replicas of a tag, of which the first is its primary."""
    until(lambda: Client(nodes[0], "CONSISTENCY QUORUM")(f"LPOP {{{tag}}}") == "$-1", "a primary")
    return sorted(nodes, key=lambda node: -node.info().get("primary_shards", 0))


def single(fleet, _):
    leader = fleet.start()
    follower = start_follower(fleet, leader)
    replica = fleet.start(leader, member_kind="read-replica")
    until(lambda: follows(replica, leader), "a read replica")
    entries = {"leader": leader, "follower": follower, "read-replica": replica, "proxy": start_proxy(fleet, leader)}
    return Site(entries, leader)


def shards(fleet, _):
    def start(join=None, **options):
        return fleet.start(fleet.nodes[0] if join else None, **options)

    cluster = start_sharded(start, 2, 1, shard_routing="forward", threads=1)
    return Site({"other-shard": cluster.leader(1)}, cluster.leader(0), cluster.key_in(0))


def regions(fleet, stack):
    nodes, links = start_members(fleet, stack, 2)
    home, twin = elect(nodes, "tag")
    entries = {"leader": twin, "follower": start_follower(fleet, twin), "proxy": start_proxy(fleet, twin)}
    return Site(entries, home, "tag", twin, (links[0, 1], links[1, 0]))


def leaderless(fleet, stack):
    (*replicas, other), links = start_members(fleet, stack, 3, n=2, r="quorum", w="quorum")
    with Client(other, "CONFIG SET follower-writes moved") as client:
        tag = until(lambda: next((f"t{at}" for at in range(50) if "MOVED" in client(f"GET t{at}")), None), "a key")
        assert client("CONFIG SET follower-writes forward") == "+OK"
    home, twin = elect(replicas, tag)
    entries = {"replica": twin, "follower": start_follower(fleet, twin), "non-replica": other}
    entries |= {"its-follower": start_follower(fleet, other), "proxy": start_proxy(fleet, other, "leader")}
    return Site(entries, home, tag, twin, (links[0, 1], links[1, 0]))


def pop(client, form, key):
    return client(*(line.format(key=key, id=uuid.uuid4().hex) for line in POPS[form]))


def check_database(site, entry):
    with site.connect(entry) as client, site.connect(site.home) as home:
        key, selected = site.key(), client("SELECT 3")
        assert selected == home("SELECT 3")
        if selected != "+OK":
            assert "other-shard" in site.entries
            return
        for form in POPS:
            assert client(f"RPUSH {key} job", f"LLEN {key}") == ":1|:1"
            assert home(f"LLEN {key}") == client(f"LLEN {key}") == ":1"
            assert "job" in pop(client, form, key), form
        assert client(f"SET {key} v NX", "SELECT 0", f"GET {key}", f"SET {key} v NX") == "+OK|+OK|$-1|+OK"


def check_user(site, entry):
    user, key = uuid.uuid4().hex, site.key()
    site.home.ask("ACL", "SETUSER", user, "on", ">secret", f"~{key}", "+@all", "-lpop", "-blpop", "-consistency")
    with site.connect(entry) as client:
        until(lambda: client(f"AUTH {user} secret") == "+OK", "the user")
        assert client(f"RPUSH {key} job") == ":1"
        for form in POPS:
            assert "no permissions" in pop(client, form, key), form
        assert client(f"RPOP {key}") == "$3 job"
        # Nodes attach a script's source to its digest. A client cannot load a script that way.
        source = f"return'{user}'"
        digest = hashlib.sha1(source.encode()).hexdigest()
        assert client(f'EVALSHA "{digest}{source}" 1 {key}').startswith("-NOSCRIPT")


def check_protocol(site, entry):
    with site.connect(entry) as client:
        key = site.key()
        client("HELLO 3")
        assert client(f"HSET {key} f v", f"HGETALL {key}") == ":1|%1 $1 f $1 v"
        assert client(f"HGETALL {key}") == "%1 $1 f $1 v"
        for form in POPS:
            assert pop(client, form, site.key()).endswith("_"), form
        client("HELLO 2")
        assert client(f"LPOP {site.key()}", f"HGETALL {key}") == "$-1|*2 $1 f $1 v"


def strlen_calls(*nodes):
    return sum(node.info("commandstats").get("cmdstat_strlen", {}).get("calls", 0) for node in nodes)


def check_consistency(site, entry):
    with Client(entry) as client:
        if "replica" in site.entries:
            assert client("CONSISTENCY LINEARIZABLE").startswith("-ERR this level needs a leader")
            return
        # A follower runs the read itself, unless it lags.
        followers = {site.entries.get("follower"), site.entries.get("read-replica")}
        readers = {site.twin or site.home} | {entry} & followers
        key, before = site.key(), strlen_calls(*readers)
        assert client("CONSISTENCY LINEARIZABLE", f"SET {key} v") == "+OK|+OK"
        assert client(f"STRLEN {key}") == ":1"
        assert strlen_calls(*readers) == before + 1


def check_session(site, entry):
    for writer, reader in [(entry, site.home), (site.twin or site.home, entry)]:
        with Client(writer) as first, Client(reader) as second:
            key = site.key()
            assert first(f"SET {key} v") == "+OK"
            token = first("SESSION TOKEN").split()[1]
            assert second(f"SESSION RESUME {token}", f"GET {key}") == "+OK|$1 v"


def check_quorums(site, entry):
    with Client(entry) as client:
        if not site.twin:
            assert client("CONSISTENCY QUORUM").startswith("-ERR R and W apply to")
            return
        assert client("CONSISTENCY W 3").startswith("-ERR R and W are 1 to 2")
        assert client("CONSISTENCY R 1 W ALL", "CONSISTENCY").endswith("r :1 $1 w :2")
        key, before = site.key(), strlen_calls(site.home, site.twin)
        assert client(f"STRLEN {key}") == ":0"
        assert strlen_calls(site.home, site.twin) == before + 1, "a counted replica reads"
        with site.partitioned():
            assert client(f"SET {key} v").startswith("-NOQUORUM")
            assert client("CONSISTENCY QUORUM") == "+OK"
            assert client(f"GET {key}").startswith("-NOQUORUM")
            assert client(f"SET {key} v", f"GET {key}", f"SETNX {key} v").count("-NOQUORUM") == 3
            for form in POPS:
                # A blocking command waits out the outage, and so would its connection's later commands.
                with site.connect(entry) as popper:
                    assert ("*-1" if form == "blocking" else "NOQUORUM") in pop(popper, form, key).split("|")[-1], form
            assert client("CONSISTENCY R 1 W 1", f"RPUSH {key} v") == "+OK|:1"
            assert client(f"LLEN {key}") == ":1"
            default = "-NOQUORUM" if "replica" in site.entries else ":2"
            assert client("CONSISTENCY DEFAULT", f"RPUSH {key} v").startswith(f"+OK|{default}")


def check_slots(site, entry):
    if "non-replica" not in site.entries:
        return
    # These keys share a partition, and so a primary, but no slot.
    one, other = "a", "d71"
    refused = [
        [f"RPOPLPUSH {one} {other}"],
        [f"BLPOP {one} {other} 0"],
        [f"RENAME {one} {other}"],
        [f"MSETNX {one} 1 {other} 1"],
        [f"ONCE id RPOPLPUSH {one} {other}"],
        [f"EVAL 'return 1' 2 {one} {other}"],
        [f"WATCH {one} {other}"],
        ["MULTI", f"LPOP {one}", f"RPUSH {other} job", "EXEC"],
        ["MULTI", f"LLEN {one}", f"DEL {one} {other}", "EXEC"],
        [f"WATCH {one}", "MULTI", f"LLEN {one}", f"LLEN {other}", "EXEC"],
        [f"WATCH {one}", f"RPOPLPUSH {one} {other}"],
    ]
    with site.connect(entry) as client:
        assert client(f"DEL {one} {other}", f"RPUSH {one} job").endswith("|:1")
        for lines in refused:
            assert client(*lines).split("|")[-1].startswith("-CROSSSLOT Keys in request don't hash"), lines
            assert client("UNWATCH", f"LLEN {one}", f"LLEN {other}") == "+OK|:1|:0", lines
        for declared in ["0", "1 b"]:
            assert "non local key" in client(f"EVAL \"return redis.call('LPOP', '{one}')\" {declared}")
        assert client("MULTI", f"LLEN {one}", f"LLEN {other}", "EXEC").endswith("*2 :1 :0")
        assert client("CONSISTENCY R 1 W ALL", f"RPOPLPUSH {one} {other}") == "+OK|$3 job"


def check_one_winner(site, entry):
    with site.connect(entry) as client, site.connect(site.home) as home, ThreadPoolExecutor() as pool:
        for form in [*POPS] * 3:
            key = site.key()
            assert client(f"RPUSH {key} job") == ":1"
            replies = [it.result() for it in [pool.submit(pop, racer, form, key) for racer in (client, home)]]
            assert "".join(replies).count("job") == 1, (form, replies)
        key = site.key()
        pipeline = [f"SET {key} 1", f"GETSET {key} 5", f"INCR {key}", f"GETDEL {key}", f"GET {key}"]
        assert client(*pipeline) == "+OK|$1 1|:6|$1 6|$-1"
        assert client(f"WATCH {key}") == home(f"SET {key} v") == "+OK"
        assert client("MULTI", f"DEL {key}", "EXEC") == "+OK|+QUEUED|*-1"


def check_cancellation(site, entry):
    with site.connect(entry) as client, ThreadPoolExecutor() as pool:
        key, client_id = site.key(), client("CLIENT ID")[1:]
        blocked = pool.submit(client, f"BLPOP {key} 0")
        until(lambda: site.home.info("clients")["blocked_clients"], "a blocked client")
        assert entry.ask("CLIENT", "UNBLOCK", client_id)
        assert blocked.result() == "*-1"
        assert client(f"RPUSH {key} job", f"BLPOP {key} 0").endswith("job")


def calls(nodes):
    """The calls of each command on all the nodes."""
    total = collections.Counter()
    for node in nodes:
        total.update({name.removeprefix("cmdstat_"): it["calls"] for name, it in node.info("commandstats").items()})
    return total


def check_accounting(site, entry):
    # A proxy reports the figures of its cluster.
    nodes = {site.home, site.twin or site.home, *site.entries.values()} - {site.entries.get("proxy")}
    for node in nodes:
        node.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    with site.connect(entry) as client:
        key, address = site.key(), f"127.0.0.1:{client.socket.getsockname()[1]}"
        before = calls(nodes)
        for name in ("before", "after"):
            assert client(f"CLIENT SETNAME {name}", f"INCR {key}").startswith("+OK|:")
        assert client("MULTI", f"DECR {key}", "EXEC") == "+OK|+QUEUED|*1 :1"
        added = calls(nodes) - before
        assert [added[name] for name in ("incr", "decr", "exec", "multi")] == [2, 1, 1, entry in nodes]
        assert not [name for name in added if name.startswith(("session", "consistency"))]
        logged = [(it, node) for node in nodes for it in node.ask("SLOWLOG", "GET", -1) if key.encode() in it[3]]
        assert [(it[4].decode(), it[5]) for it, _ in logged] == [
            (address, it) for it in (b"after", b"after", b"before")
        ]
        with logged[0][1].one() as runner:

            def rows():
                return [(it["name"], it["cmd"]) for it in runner.client_list() if it["addr"] == address]

            until(lambda: rows() == [("after", "exec")], "the client's row")
    for node in nodes:
        node.ask("CONFIG", "SET", "slowlog-log-slower-than", -1)


CHECKS = [
    check_database,
    check_accounting,
    check_user,
    check_protocol,
    check_consistency,
    check_session,
    check_slots,
    check_one_winner,
    check_cancellation,
    check_quorums,
]


@pytest.mark.parametrize("start", [single, shards, regions, leaderless])
def test_each_setting_holds_through_each_entry_point(fleet, start):
    with contextlib.ExitStack() as stack:
        site = start(fleet, stack)
        for check, (name, entry) in itertools.product(CHECKS, site.entries.items()):
            print(check.__name__, "through", name)
            check(site, entry)
