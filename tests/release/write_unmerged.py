"""Builds the clusters that write_fixtures.py kills during a network partition, with a binary of any release.

They have static member lists, which every release has, and which give each link a relay of its own.
"""

import contextlib
import itertools
import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
import redis
from clusters import Node, SlowLink, hang_up, pairs, until
from conftest import free_port
from harness.clusters.founding import wait_linked
from harness.clusters.home_rules import set_default
from harness.clusters.live_members import Fleet
from harness.features.backups import archived, backup
from harness.workloads import level3_samples
from harness.workloads.release_samples import retry
from harness.workloads.unmerged_samples import (
    FAR,
    PARTS,
    cases_of,
    commands,
    local_client,
    plain_client,
    read_cases,
)
from redis.crc import key_slot

# A node that opens a fixture dials the stored addresses, so they are on a host that no test listens on.
HOST = "127.0.0.200"
TAG = "{unmerged}"
# The first feature level that has each of these.
SINCE = {"backups": 2, "primaries": 2, "feature_level": 3, "once": 3, "reservations": 4}
SINCE |= {"default_home": 6, "whole_records": 6}
# The isolated side must renew its keys within this time.
SOON_SECONDS = 30
# While KEYS[1] exists, it logs once it has been found slow and started again, and then leaves time to cut the links.
IN_DOUBT = """
local function spin(seconds) local at = os.clock() while os.clock() < at + seconds do end end
if redis.call('EXISTS', KEYS[1]) == 1 then spin(0.3) redis.log(redis.LOG_WARNING, 'slow script') spin(8) end
redis.call('SET', KEYS[2], 'deposed', 'NX')
return redis.call('INCRBY', KEYS[3], 10)
"""


class Relay(SlowLink):
    """A link that also listens on HOST."""

    def __init__(self, target: int) -> None:
        super().__init__(0)
        self.target = target
        self.public = socket.create_server((HOST, self.port))
        threading.Thread(target=self.accept_public, daemon=True).start()

    def accept_public(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self.carry(self.public.accept()[0])

    def close(self) -> None:
        hang_up(self.public)
        self.public.close()
        super().close()


def prolong_idmp(client: redis.Redis) -> None:
    """XADD IDMP remembers a message for a day at most, and a fixture must last longer."""
    keys = client.execute_command("CLUSTER", "GETKEYSINSLOT", key_slot(TAG.encode()), 1_000)
    brief = [key for key in keys if key.startswith("trefoil:once:") and client.execute_command("TTL", key) <= 86_400]
    assert brief and all(client.execute_command("PEXPIREAT", key, FAR) for key in brief)


class Split:
    """A cluster whose node `isolated` is cut off from the others. Their clients use the node `connected`."""

    isolated: Node
    connected: Node

    def __init__(self, fleet: Fleet, level: int, names: list[str], options: dict[str, Any]) -> None:
        self.fleet, self.level, self.names, self.options = fleet, level, names, options
        self.ports = [free_port() for _ in names]
        self.relays = {pair: Relay(self.ports[pair[1]]) for pair in itertools.permutations(range(len(names)), 2)}
        self.soon_ms = 0
        # Each exactly-once command with its reply.
        self.repeats: list[tuple[list[Any], Any]] = []

    def start(self, first_options: dict[str, Any]) -> None:
        common = self.options | (level3_samples.OPTIONS if self.level >= SINCE["once"] else {})
        for at, name in enumerate(self.names):
            ports = [port if to == at else self.relays[at, to].port for to, port in enumerate(self.ports)]
            members = ",".join(f"{other}={HOST}:{port}" for other, port in zip(self.names, ports, strict=True))
            own = {"region": name, "regions": members, "peer": f"127.0.0.1:{self.ports[at]}"}
            self.fleet.start(**common, **own, **(first_options if at == 0 else {}))
        nodes = self.fleet.nodes
        self.isolated, self.connected = nodes[:2]
        wait_linked(nodes)
        if self.level >= SINCE["feature_level"]:
            until(lambda: all(it.info("server")["feature_level"] == self.level for it in nodes), "the feature level")

    def run(self, client: redis.Redis, step: str, parts: list[str]) -> None:
        """Runs one column of the cases."""
        for key, case in cases_of(self.level, TAG, parts).items():
            for words in commands(getattr(case, step).replace("SOON", str(self.soon_ms)), key):
                reply = client.execute_command(*words)
                if {"ONCE", "IDMP", "IDMPAUTO"} & set(words):
                    self.repeats.append((words, reply))

    def write_before(self) -> None:
        self.soon_ms = int(time.time() + SOON_SECONDS) * 1_000
        with plain_client(self.isolated, "CONSISTENCY R 1 W all") as client:
            self.run(client, "before", PARTS)

    def sever(self) -> None:
        for pair, relay in self.relays.items():
            if self.fleet.nodes.index(self.isolated) in pair:
                relay.sever()

    def write_side(self, node: Node, step: str, client: redis.Redis) -> None:
        self.run(client, step, PARTS[:1])
        assert node.ask("SAVE")
        self.run(client, step, PARTS[1:])
        if self.level >= SINCE["once"]:
            prolong_idmp(client)

    def write_both_sides(self) -> None:
        with local_client(self.isolated) as client:
            self.write_side(self.isolated, "isolated", client)
        assert time.time() < self.soon_ms / 1_000, "the keys expired before their renewal"
        time.sleep(self.soon_ms / 1_000 + 1 - time.time())
        with plain_client(self.connected) as client:
            self.write_side(self.connected, "connected", client)

    def expected(self) -> dict[str, Any]:
        """Checks that the sides differ in every case, and describes the cluster for the test."""
        isolated, connected = (read_cases(node, self.level, TAG) for node in (self.isolated, self.connected))
        same = [key for key in isolated if isolated[key] == connected[key]]
        assert not same, f"the sides agree on {same}"
        roles = {"isolated": self.fleet.nodes.index(self.isolated), "connected": self.fleet.nodes.index(self.connected)}
        sides = {"isolated": isolated, "connected": connected}
        cluster = {"names": self.names, "options": self.options, "tag": TAG, "roles": roles}
        return cluster | {"sides": sides, "repeats": self.repeats}


@contextlib.contextmanager
def split(fleet: Fleet, level: int, names: list[str], **options: Any) -> Iterator[Split]:
    cluster = Split(fleet, level, names, options)
    try:
        yield cluster
    finally:
        for relay in cluster.relays.values():
            relay.close()


def regions(fleet: Fleet, level: int) -> dict[str, Any]:
    """Two regions. The isolated one archives its log, after a base backup from before the partition."""
    has_backups = level >= SINCE["backups"]
    with split(fleet, level, ["us", "eu"]) as cluster:
        # The location is relative to the node's folder, so that no file records a path of this machine.
        cluster.start({"backup_to": "../backups", "backup_log_interval": 2_000} if has_backups else {})
        if level >= SINCE["default_home"]:
            set_default(fleet.nodes, "LOCAL")
        cluster.write_before()
        if has_backups:
            archived(cluster.isolated)
            backup("create", "-p", cluster.isolated.port, "--to", fleet.folder / "backups")
        cluster.sever()
        cluster.write_both_sides()
        if has_backups:
            archived(cluster.isolated)
        return cluster.expected()


def leaderless(fleet: Fleet, level: int) -> dict[str, Any]:
    """Three nodes with majority quorums. The isolated one was the primary, and is cut off during a script."""
    with split(fleet, level, ["a", "b", "c"], r="quorum", w="quorum") as cluster:
        cluster.start({})
        cluster.write_before()
        in_doubt = depose(cluster) if level >= SINCE["primaries"] else None
        cluster.sever()
        cluster.write_both_sides()
        return cluster.expected() | {"in_doubt": in_doubt}


def depose(cluster: Split) -> dict[str, Any]:
    """The primary and its successor both grant a lock. Returns the former's command and its keys."""
    old, new = cluster.isolated, cluster.connected
    hold, lock, balance = keys = [f"{TAG}:{name}" for name in ("hold", "lock", "balance")]
    command = [*(["ONCE", "in-doubt"] if cluster.level >= SINCE["once"] else []), "EVAL", IN_DOUBT, 3, *keys]
    assert old.ask("SETNX", hold, 1) and old.info()["primary_shards"]
    with old.one() as client:
        client.connection.send_command(*command)
        until(lambda: old.says("slow script"), "the script")
        cluster.sever()
        until(lambda: new.ask("SETNX", hold, 1) is False, "a new primary")
        assert new.ask("DEL", hold) and new.ask("SET", lock, "successor", "NX")
        with pytest.raises(redis.ResponseError, match="UNKNOWN"):
            client.connection.read_response()
    if cluster.level >= SINCE["reservations"]:
        with pytest.raises(redis.ResponseError, match="a former primary may have run"):
            new.ask(*command)
        assert new.ask("KEYS", "trefoil:once:*:reserved")
    for node, values in ((old, ["deposed", "10"]), (new, ["successor", None])):
        with local_client(node) as client:
            assert client.execute_command("MGET", lock, balance) == values
    return {"command": command, "lock": lock, "balance": balance}


def hints(fleet: Fleet, level: int) -> dict[str, Any]:
    """Three nodes, two of which store the keys. One of those is isolated, and the third node stands in for it."""
    with split(fleet, level, ["a", "b", "c"], n=2, r=2, w=2, sloppy="yes") as cluster:
        cluster.start({})
        retry(lambda: fleet.nodes[0].ask("SET", f"{TAG}:placed", 1))
        cluster.isolated, cluster.connected = (node for node in fleet.nodes if node.info("keyspace"))
        (stand_in,) = (node for node in fleet.nodes if node not in (cluster.isolated, cluster.connected))
        cluster.write_before()
        cluster.sever()
        retry(lambda: cluster.connected.ask("SET", f"{TAG}:placed", 2))
        cluster.write_both_sides()
        # From level 6, the stand-in keeps a write to several partitions as one record.
        spanning = {f"spanning:{at}": str(at) for at in range(32 if level >= SINCE["whole_records"] else 0)}
        if spanning:
            assert cluster.connected.ask("MSET", *itertools.chain(*spanning.items()))
        assert any(pairs(row)["records"] for row in stand_in.ask("HINTS"))
        return cluster.expected() | {"spanning": spanning}


BUILDERS = {"unmerged-regions": regions, "unmerged-leaderless": leaderless, "unmerged-hints": hints}
