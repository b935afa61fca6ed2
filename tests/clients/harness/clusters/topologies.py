"""One small deployment of each topology, and the data directories that release 0.1.0 wrote for them.

To write the fixtures of a release:

    PYTHONPATH=tests/clients SERVER_UNDER_TEST=BINARY python -m harness.clusters.topologies tests/fixtures/VERSION
"""

import contextlib
import hashlib
import json
import pathlib
import subprocess
import sys
import tempfile

from clusters import Node, until
from conftest import command_line, free_port
from tools import ROOT

from harness.clusters.founding import live_flags, start_together, static_flags, wait_linked

FIXTURES = ROOT / "tests/fixtures"
SIZES = {"alone": 1, "cluster": 3, "regions": 2, "leaderless": 3, "partitioned": 5}
KEYS = 100
YEAR_2100_MS = 4_102_444_800_000


def flags_of(topology, at, peers, static=True):
    """The topology flags of node `at`."""
    if topology in ("alone", "cluster"):
        return {"join": peers[0]} if at else {}
    names = ["us", "eu"] if topology == "regions" else [f"n{at}" for at in range(SIZES[topology])]
    options = {} if topology == "regions" else {"r": "quorum", "w": "quorum"}
    if topology == "partitioned":
        options["n"] = 3
    return (static_flags if static else live_flags)(names, peers[: len(names)], options)[at]


class PresetCluster:
    """Regions and leaderless nodes have live membership, unless `static` is set."""

    def __init__(self, folder, topology, static=False):
        self.topology, self.static = topology, static
        self.peers = [f"127.0.0.1:{free_port()}" for _ in range(max(SIZES.values()))]
        self.folders = [folder / f"node-{at}" for at in range(SIZES[topology])]
        self.nodes = []

    def flags(self, at):
        return flags_of(self.topology, at, self.peers, self.static)

    def start(self, flags=None, **more):
        """Starts every node with `flags(at)`, by default the topology's own, and waits until all serve."""
        self.nodes = []

        def start(at):
            self.folders[at].mkdir(parents=True, exist_ok=True)
            self.nodes.append(Node(self.folders[at], {"peer": self.peers[at], **(flags or self.flags)(at), **more}))

        if self.static or self.topology in ("alone", "cluster"):
            for at in range(len(self.folders)):
                start(at)
        else:
            start_together(start, [{"at": at} for at in range(len(self.folders))])
            self.nodes.sort(key=lambda node: node.folder)
        until(lambda: all(node.ask("MSET", "ready", 1) for node in self.nodes), "a deployment that serves")
        if self.topology == "cluster":
            until(lambda: status(self.nodes[0]).startswith("HEALTHY  3 of 3"), "a healthy cluster")
            until(lambda: "3 voters" in status(self.nodes[0]), "three voters")
        elif self.topology != "alone":
            wait_linked(self.nodes)
        return self.nodes

    def stop(self):
        for node in self.nodes:
            node.process.terminate()
        assert [node.process.wait(timeout=30) for node in self.nodes] == [0] * len(self.nodes)

    def kill(self):
        for node in self.nodes:
            node.kill()

    def refusal(self, at, flags):
        """Starts a node that must refuse `flags` and change no file. Returns its error output."""
        data = self.folders[at] / "data"
        before = fingerprint(data)
        words = command_line(free_port(), data, {"peer": self.peers[at], **flags})
        ran = subprocess.run(words, capture_output=True, text=True, timeout=15)
        assert ran.returncode == 1, ran.stderr
        assert fingerprint(data) == before
        return ran.stderr

    def fill(self):
        """Writes every type twice: one copy ends up in a snapshot, the other only in the log."""
        for part in ("snapshot", "log"):
            client = self.nodes[0].one()
            for at in range(KEYS // 2):
                client.set(f"{part}:{at}", at)
            client.rpush(f"{part}:list", "a", "b")
            client.hset(f"{part}:hash", "field", "value")
            client.sadd(f"{part}:set", "member")
            client.zadd(f"{part}:zset", {"member": 1.5})
            client.incrby(f"{part}:counter", 7)
            client.pexpireat(f"{part}:counter", YEAR_2100_MS)
            until(lambda key=f"{part}:counter": all(node.ask("TTL", key) > 0 for node in self.nodes), "replication")
            # The last node of several recovers from its log alone.
            for node in (self.nodes[:-1] or self.nodes) if part == "snapshot" else []:
                node.ask("SAVE")

    def assert_whole(self):
        for client in (node.one(decode_responses=True) for node in self.nodes):
            for part in ("snapshot", "log"):
                assert [client.get(f"{part}:{at}") for at in range(KEYS // 2)] == [str(at) for at in range(KEYS // 2)]
                assert client.lrange(f"{part}:list", 0, -1) == ["a", "b"]
                assert client.hgetall(f"{part}:hash") == {"field": "value"}
                assert set(client.smembers(f"{part}:set")) == {"member"}
                assert client.zscore(f"{part}:zset", "member") == 1.5
                assert client.get(f"{part}:counter") == "7"
                assert client.pexpiretime(f"{part}:counter") == YEAR_2100_MS


def cli(node, *words):
    command = [node.process.args[0], *words, "-p", str(node.port)]
    return subprocess.run(command, capture_output=True, text=True, timeout=30).stdout


def status(node):
    return cli(node, "status")


def fingerprint(folder):
    """Every file's size, modification time and first megabyte. The rest is preallocated space."""
    found = {}
    for path in filter(pathlib.Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            found[path] = (path.stat().st_size, path.stat().st_mtime_ns, hashlib.sha1(file.read(1 << 20)).digest())
    return found


def unpack(folder, topology):
    """The stopped deployment that release 0.1.0 left behind."""
    subprocess.run(["tar", "-xzf", FIXTURES / "0.1.0" / f"{topology}.tar.gz", "-C", folder], check=True)
    return PresetCluster(folder, topology, static=True)


def write_fixture(topology, into):
    with tempfile.TemporaryDirectory() as folder:
        deployment = PresetCluster(pathlib.Path(folder), topology, static=True)
        try:
            first = deployment.start()[0]
            if topology in ("alone", "cluster"):
                first.alter(ack_level="flushed")
            deployment.fill()
            deployment.stop()
        finally:
            deployment.kill()
        for log in sorted(pathlib.Path(folder).rglob("data/*.log")):
            subprocess.run(["cp", "--sparse=always", log, f"{log}.sparse"], check=True)
            pathlib.Path(f"{log}.sparse").replace(log)
        members = [f"{node.name}/data" for node in deployment.folders]
        tar = ["tar", "--sparse", "--numeric-owner", "-czf", into / f"{topology}.tar.gz"]
        subprocess.run([*tar, "-C", folder, *members], check=True)


@contextlib.contextmanager
def deployed(folder, topology, static):
    deployment = PresetCluster(folder / topology, topology, static)
    try:
        yield deployment.start(threads=1)
    finally:
        deployment.kill()


def unpack_release(release, kind, folder):
    subprocess.run(["tar", "-xzf", FIXTURES / release / f"{kind}.tar.gz", "-C", folder], check=True)
    return json.loads((folder / "expected.json").read_text())


if __name__ == "__main__":
    for name in SIZES:
        write_fixture(name, pathlib.Path(sys.argv[1]))
