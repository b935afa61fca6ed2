"""Builds the regions with ordered writes that write_fixtures.py stores, with a binary of 0.6.0 or later."""

import contextlib
import time
from typing import Any

import pytest
import redis
from clusters import Node, pairs, until
from harness.clusters.founding import wait_linked
from harness.clusters.home_rules import set_default, set_home
from harness.clusters.leaderless import are_same
from harness.clusters.live_members import Fleet
from harness.features.backups import archived, backup
from harness.workloads.ordered_samples import PARTS, cases_of, merged_cases, read_cases
from harness.workloads.release_samples import retry
from harness.workloads.unmerged_samples import commands, plain_client
from write_unmerged import Split, split

# Relative to a node's folder, so that no file records a path of this machine.
ARCHIVE = {"backup_to": "../backups", "backup_log_interval": 2_000}
# A home must renew its lock within this time.
SOON_SECONDS = 18
# A region searches for tombstones at intervals, once its peer has been absent for two seconds.
ABSENT_SECONDS, PURGE_SECONDS = 4, 12


class Writer:
    """Writes the cases of ordered_samples.py."""

    def __init__(self, cluster: Split, kind: str) -> None:
        self.cluster, self.kind, self.nodes = cluster, kind, cluster.fleet.nodes
        self.soon_ms: dict[str, int] = {}
        # The reads after a restore from the base backup, and from each region's archive.
        self.base: dict[str, list[Any]] = {}
        self.archives: dict[str, dict[str, list[Any]]] = {}

    def commands(self, step: str, part: str) -> list[list[str]]:
        soon = str(self.soon_ms[part])
        cases = cases_of(self.kind, [part]).items()
        return [words for key, case in cases for words in commands(getattr(case, step).replace("SOON", soon), key)]

    def run(self, node: Node, step: str, part: str) -> None:
        with plain_client(node) as client:
            for words in self.commands(step, part):
                reply = client.execute_command(*words)
                if words[0] == "ONCE":
                    self.cluster.repeats.append((words, reply))

    def write_before(self, parts: list[str]) -> None:
        for turn, part in enumerate(parts, 1):
            self.soon_ms[part] = int(time.time() + turn * SOON_SECONDS) * 1_000
            self.run(self.cluster.isolated, "before", part)
        until(lambda: are_same(self.nodes), "equal regions")

    def heal(self, part: str) -> None:
        for relay in self.cluster.relays.values():
            relay.mend()
        wait_linked(self.nodes)

        def check(node: Node) -> None:
            read, merged = read_cases(node, self.kind, [part]), merged_cases(self.kind, [part])
            assert read == merged, {key: read[key] for key in read if read[key] != merged[key]}

        for node in self.nodes:
            retry(lambda node=node: check(node), seconds=20)

    def back_up(self, node: Node) -> None:
        """Takes a base backup during the partition. The node also keeps that snapshot as its own."""
        backup("create", "-p", node.port, "--to", self.cluster.fleet.folder / "backups-base", "--allow-stale")
        self.base = read_cases(node, self.kind)

    def archive(self, *nodes: Node) -> None:
        archived(*nodes)
        self.archives |= {node.options["region"]: read_cases(node, self.kind) for node in nodes}

    def expected(self) -> dict[str, Any]:
        """Checks that the regions have not merged, and describes the cluster for the test."""
        cluster = self.cluster
        isolated, connected = (read_cases(node, self.kind) for node in (cluster.isolated, cluster.connected))
        same = [key for key in cases_of(self.kind, PARTS[1:]) if isolated[key] == connected[key]]
        assert not same, f"the sides agree on {same}"
        sides = {"isolated": isolated, "connected": connected}
        backups = {"base": self.base, "archives": self.archives}
        return {"names": cluster.names, "sides": sides, "repeats": cluster.repeats, **backups}


def fixed_home(fleet: Fleet, level: int) -> dict[str, Any]:
    """Two regions. The isolated one acts as the default home and that of a prefix, which the other takes by force."""
    with split(fleet, level, ["us", "eu"], **ARCHIVE) as cluster:
        cluster.start({})
        us, eu = nodes = fleet.nodes
        writer = Writer(cluster, "fixed-home")
        archived(*nodes)
        set_default(nodes, "LOCAL", prefix="local:")
        for parts in (PARTS[:1], PARTS[1:]):
            set_default(nodes, "us")
            set_home(nodes, "moved:", "us")
            writer.write_before(parts)
            cluster.sever()
            set_default([eu], "eu", "WITHOUT", "us")
            set_home([eu], "moved:", "eu", "WITHOUT", "us")
            time.sleep(ABSENT_SECONDS)
            for part in parts:
                for node, step in ((eu, "elsewhere"), (us, "home"), (eu, "later")):
                    writer.run(node, step, part)
                left = writer.soon_ms[part] / 1_000 - time.time()
                assert left > 0, "the lock expired before its renewal"
                time.sleep(max(left + 1, PURGE_SECONDS))
                if part == "merged":
                    writer.heal(part)
                elif part == "snapshot":
                    writer.back_up(us)
                    # The backup precedes this lock's renewal, so the lock has expired before any restore.
                    writer.base["log:expired-lock"] = [None, -2]
                    assert eu.ask("SAVE")
        writer.archive(us, eu)
        return writer.expected()


def await_elected(nodes: list[Node], *candidates: str) -> None:
    def is_elected() -> bool:
        homes = {pairs(node.ask("HOME", "DEFAULT")).get("elected") for node in nodes}
        return len(homes) == 1 and homes <= set(candidates)

    until(is_elected, f"the election of one of {candidates}")


def depose(writer: Writer, parts: list[str]) -> None:
    """Cuts off the home, which runs commands until it notices that. No other region receives them."""
    cluster, old = writer.cluster, writer.cluster.isolated
    with contextlib.ExitStack() as stack:
        clients = {part: stack.enter_context(plain_client(old, "PING")) for part in parts}
        for pair, relay in cluster.relays.items():
            if 0 in pair:
                relay.silence()
        for part, client in clients.items():
            for words in (["MULTI"], *writer.commands("void", part), ["EXEC"]):
                client.connection.send_command(*words)
            until(lambda part=part: old.local().exists(f"{part}:void-grant"), "the transaction", seconds=5)
            writer.run(old, "elsewhere", part)
            if part == "snapshot":
                assert old.ask("SAVE")
        cluster.sever()
        for client in clients.values():
            with pytest.raises(redis.ResponseError, match="UNKNOWN"):
                while True:
                    assert client.connection.read_response() in ("OK", "QUEUED")


def majority_home(fleet: Fleet, level: int) -> dict[str, Any]:
    """Three regions with a majority rule. The isolated one was the home, and has been deposed and corrected before."""
    with split(fleet, level, ["us", "eu", "ap"], **ARCHIVE) as cluster:
        cluster.start({})
        us, eu, ap = nodes = fleet.nodes
        writer = Writer(cluster, "majority-home")
        archived(*nodes)
        set_default(nodes, "LOCAL", prefix="local:")
        set_default(nodes, "us", "MAJORITY")
        for parts in (PARTS[:1], PARTS[1:]):
            await_elected(nodes, "us")
            writer.write_before(parts)
            if "log" in parts:
                # The deposed home archives nothing from its first unconfirmed record on.
                writer.archive(us)
            depose(writer, parts)
            await_elected([eu, ap], "eu", "ap")
            for part in parts:
                writer.run(eu, "home", part)
                if part == "merged":
                    writer.heal(part)
                elif part == "snapshot":
                    # The third region takes no snapshot, so its log also has the first partition's void records.
                    writer.back_up(eu)
        until(lambda: read_cases(ap, writer.kind) == read_cases(eu, writer.kind), "equal connected regions")
        writer.archive(eu, ap)
        return writer.expected()


BUILDERS = {"unmerged-fixed-home": fixed_home, "unmerged-majority-home": majority_home}
