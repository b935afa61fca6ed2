"""Sessions that a failover has cut off from their writes, and tokens that no node has issued."""

import contextlib
from collections.abc import Callable
from typing import NamedTuple

import pytest
import redis
from clusters import Node, caught_up, follows, node, text, until  # noqa: F401
from conftest import free_port
from harness.clients.raw_client import Client
from harness.clusters.sharded import start_sharded
from harness.clusters.zones import member
from harness.features.tokens import forge

pytestmark = pytest.mark.trefoil

FAR = 10**12


class Group(NamedTuple):
    """A leader and a follower that replicate asynchronously, and a key that they store."""

    leader: Node
    follower: Node
    key: str = "k"
    is_managed: bool = False
    other_region: Node | None = None

    def connect(self, to: Node, *lines: str) -> Client:
        return Client(to, "SESSION ROUTING FORWARD", *lines)

    def bar_follower(self) -> None:
        """Keeps the follower from being elected, also after a restart."""
        self.follower.options["replica_priority"] = 0
        self.follower.ask("CONFIG", "SET", "replica-priority", 0)
        if self.is_managed:
            until(lambda: member(self.leader, self.follower)["priority"] == 0, "a replicated priority")

    def promote_follower(self) -> None:
        def leads() -> bool:
            with contextlib.suppress(redis.ResponseError):
                self.follower.ask(*(("FAILOVER", "NOW", "FORCE") if self.is_managed else ("REPLICAOF", "NO", "ONE")))
            return self.follower.info()["role"] == "master" and self.follower.ask("SET", f"{{{self.key}}}led", 1)

        until(leads, "a promotion")


def replicaof(start: Callable[..., Node], **options: str) -> Group:
    leader = start(**options)
    options.pop("peer", None)
    follower = start(replicaof=f"127.0.0.1 {leader.port}", **options)
    caught_up(leader, follower)
    return Group(leader, follower)


def region(start: Callable[..., Node]) -> Group:
    us, eu = (f"127.0.0.1:{free_port()}" for _ in range(2))
    other = start(region="eu", regions=f"us={us},eu={eu}", peer=eu)
    return replicaof(start, region="us", regions=f"us={us},eu={eu}", peer=us)._replace(other_region=other)


def managed(start: Callable[..., Node]) -> Group:
    cluster = start_sharded(start, 1, 2)
    cluster.join(member_kind="witness")
    until(lambda: str(cluster.nodes[0].ask("CLUSTER", "MEMBERS")).count("'voter'") == 3, "three voters")
    return Group(*cluster.nodes[:2], is_managed=True)


def second_shard(start: Callable[..., Node]) -> Group:
    cluster = start_sharded(start, 2, 2)
    until(lambda: str(cluster.nodes[0].ask("CLUSTER", "MEMBERS")).count("'voter'") >= 3, "three voters")
    return Group(cluster.leader(1), cluster.follower(1), cluster.key_in(1), is_managed=True)


def token_of(client: Client) -> str:
    return client("SESSION TOKEN").split()[1]


def assert_lost(client: Client, key: str) -> None:
    script = f"EVAL \"return redis.call('set', KEYS[1], 'script')\" 1 {key}"
    for line in (f"GET {key}", f"SET {key} write", script, f"WATCH {key}", "SESSION TOKEN", f"GET {key}"):
        assert client(line).startswith("-LOSTBRANCH"), line
    assert "because of: LOSTBRANCH" in client("MULTI", f"SET {key} transaction", "EXEC")


def check_forged_tokens(group: Group, token: str) -> None:
    """No forged token delays a SCAN, which a follower that lags behind the session would refuse."""
    get, beyond = f"GET {group.key}", forge(token, lsn=FAR)
    for name in ([], ["CLIENT SETNAME shop"]):
        with group.connect(group.follower, *name) as victim, group.connect(group.follower, *name) as forger:
            assert victim("CONFIG SET session-wait 30000", get) == "+OK|$3 old"
            assert forger(f"SESSION RESUME {beyond}").startswith("-ERR invalid session token")
            assert victim("CONFIG SET session-wait 0") == "+OK"
            assert forger(f"SESSION RESUME {forge(token, epoch=FAR)}").startswith("-TRYAGAIN")
            # Without time to ask the leader, the follower leaves the check to the first command.
            for line in (get, f"SET {group.key} forged"):
                assert forger(f"SESSION RESUME {beyond}") == "+OK"
                until(lambda: victim("SESSION ROUTING REDIRECT", "SCAN 0").startswith("+OK|*2"), "a SCAN")
                assert forger(line).startswith("-ERR invalid session token")
                assert forger(get) == "$3 old"
    with group.connect(group.leader) as client:
        assert client(f"SESSION RESUME {beyond}").startswith("-ERR invalid session token")
        assert client(f"SESSION RESUME {forge(token, epoch=FAR)}").startswith("-MASTERDOWN")
        assert client(get) == "$3 old"


def write_old_value(group: Group) -> str:
    with group.connect(group.leader) as client:
        until(lambda: client(f"SET {group.key} old") == "+OK", "a write")
        token = token_of(client)
    caught_up(group.leader, group.follower)
    return token


TOPOLOGIES = [replicaof, managed, region, second_shard]


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_a_forged_token_harms_nobody(node, topology):  # noqa: F811
    group = topology(node)
    token = write_old_value(group)
    assert token.startswith("t2")
    check_forged_tokens(group, token)


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_a_promoted_follower_reports_the_writes_that_it_lacks(node, topology):  # noqa: F811
    group = topology(node)
    kept, get = write_old_value(group), f"GET {group.key}"
    # Otherwise the follower may be elected before the sessions are resumed.
    group.bar_follower()
    assert group.follower.terminate() == 0
    if group.other_region:
        # It would send the write back to the promoted follower, and then nothing is lost.
        group.other_region.kill()
    with group.connect(group.leader) as client:
        until(lambda: client(f"SET {group.key} new") == "+OK", "a write")
        lost = token_of(client)
    group.leader.kill()
    group.follower.start()
    with group.connect(group.follower) as cut_off, group.connect(group.follower) as intact:
        until(lambda: cut_off(f"SESSION RESUME {lost}") == "+OK", "a resumed session")
        assert intact(f"SESSION RESUME {kept}") == "+OK"
        group.follower.ask("CONFIG", "SET", "replica-priority", 100)
        group.promote_follower()
        assert_lost(cut_off, group.key)
        assert intact(get) == "$3 old"
        assert cut_off(f"SESSION RESUME {kept}", get) == "+OK|$3 old"


def test_a_follower_without_a_slot_map_does_not_take_a_token_for_another_shards(node):  # noqa: F811
    group = managed(node)
    token = forge(write_old_value(group), version="t2", region_or_shard=0, vector="fc000001-1")
    with group.connect(group.follower, "CONFIG SET session-wait 0") as client:
        assert client(f"SESSION RESUME {token}").startswith("-TRYAGAIN")


def test_a_restarted_node_accepts_no_token_before_it_knows_its_shard(node):  # noqa: F811
    cluster = start_sharded(node, 2, 2)
    group = Group(cluster.leader(1), cluster.follower(1), cluster.key_in(1))
    resume = f"SESSION RESUME {write_old_value(group)}"
    assert group.follower.terminate() == 0
    with contextlib.ExitStack() as others:
        for one in cluster.nodes:
            if one is not group.follower:
                others.enter_context(one.frozen())
        # Until another node answers, it has only a control state from before its admission.
        group.follower.start()
        with group.connect(group.follower, "CONFIG SET session-wait 200") as client:
            assert client(resume).startswith("-TRYAGAIN")
    with group.connect(group.follower) as client:
        until(lambda: client(resume) == "+OK", "a resumed session")
        until(lambda: client(f"GET {group.key}") == "$3 old", "the session's write")


def test_a_session_stays_lost_on_the_followers_of_the_new_leader(node):  # noqa: F811
    old, new = replicaof(node)[:2]
    follower = node(replicaof=f"127.0.0.1 {old.port}")
    caught_up(old, new, follower)
    forwarded = Client(follower, "CONSISTENCY session", "SET k old")
    direct = Client(old, "CONSISTENCY session", "SET j old")
    with forwarded, direct, Client(old) as idle, Client(follower) as pooled, Client(old) as reloaded:
        caught_up(old, new, follower)
        assert pooled("GET k") == reloaded("GET k") == "$3 old"
        new.lead()
        assert forwarded("SET k new") == direct("SET j new") == "+OK"
        for one in (follower, old):
            one.follow(new)
        caught_up(new, old, follower)
        for client, key in ((forwarded, "k"), (direct, "j")):
            assert_lost(client, key)
            assert client("RESET", f"GET {key}") == "+RESET|$3 old"
        assert idle("GET k") == "$3 old"
        # A client that knows nothing about sessions can't start a new one, so the node does.
        for client in (pooled, reloaded):
            assert client("GET k").startswith("-LOSTBRANCH")
            assert client("GET k", "SET l v") == "$3 old|+OK"


def test_a_leader_with_an_older_epoch_reports_the_loss_of_an_abandoned_one(node):  # noqa: F811
    old, drill = replicaof(node)[:2]
    other = node(replicaof=f"127.0.0.1 {old.port}")
    old.ask("SET", "k", "old")
    caught_up(old, drill, other)
    drill.lead()
    with Client(drill, "SET k drill") as client:
        token = token_of(client)
    cursor = text(drill.ask("CHANGES", "READ", "$")[0])

    def errors(one: Node) -> list[str]:
        with Client(one) as client:
            return [client(line).split()[0] for line in (f"SESSION RESUME {token}", f"CHANGES READ {cursor}")]

    # The promoted node may still be the one that the operator keeps.
    assert errors(old) == ["-MASTERDOWN", "-TRYAGAIN"]
    with Client(old, "CONSISTENCY session") as writer:
        drill.follow(old)
        writes = 0
        while old.info("everything")["log_epoch"] <= 2 or not follows(drill, old):
            assert writes < 100_000, "no new epoch"
            writes += 1
            assert writer("INCR count") == f":{writes}"
    caught_up(old, drill, other)
    for one in (old, drill, other):
        assert errors(one) == ["-LOSTBRANCH"] * 2
        assert one.ask("GET", "k") == b"old"


def test_a_follower_that_has_not_joined_yet_reports_no_loss(node):  # noqa: F811
    leader = node()
    with Client(leader, "SET k v") as client:
        resume = f"SESSION RESUME {token_of(client)}"
    with leader.frozen():
        client = Client(node(replicaof=f"127.0.0.1 {leader.port}"))
        assert client(resume).startswith("-TRYAGAIN")
    with client:
        until(lambda: client(resume) == "+OK", "a resumed session")
        until(lambda: client("GET k") == "$1 v", "the session's write")


def test_a_forged_version_vector_advances_no_clock(node):  # noqa: F811
    group = region(node)
    token = write_old_value(group)
    future = f"{2**63:x}"
    vector = "_".join(f"{end.split('-')[0]}-{future}" for end in token.split(".")[5].split("_"))
    huge = "_".join(f"{origin:x}-1" for origin in range(50_000, 0, -1))
    for one in group[:2]:
        with Client(one, "CONFIG SET region-wait 0") as client:
            assert client(f"SESSION RESUME {forge(token, region_or_shard=1, vector=vector)}").startswith("-TRYAGAIN")
            assert client.ask([[b"SESSION", b"RESUME", forge(token, vector=huge).encode()]])[0].endswith(b"long\r\n")
            assert client(f"SESSION RESUME {forge(token, vector=vector)}", "SET k v") == "+OK|+OK"
            assert client("CONFIG SET region-wait 30000") == "+OK"
            stamps = [end.split("-")[1] for end in token_of(client).split(".")[5].split("_")]
            assert max(int(stamp, 16) for stamp in stamps) < 2**63
