"""INFO, CLUSTER, ROLE, CLIENT and COMMAND reply in Valkey's shapes, on every kind of node and in both protocols.

A shape is what a typed parser relies on: RESP types, positions, names, and the format of values in text.
"""

import contextlib
import io
import re

import pytest
from clusters import caught_up, node, until  # noqa: F401
from conftest import free_port
from deployments import deploy
from harness.clusters.failover import Witness
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.reference.redis_replication import Sentinel
from raw_resp import AGGREGATES, RawConnection
from redis_servers import start_redis  # noqa: F401

pytestmark = pytest.mark.trefoil

COMMANDS = {
    "INFO": "everything,sentinel,cluster,nothing",
    "ROLE": "",
    "HELLO": "",
    "CLUSTER": "INFO,SLOTS,SHARDS,NODES,MYID,MYSHARDID,LINKS,KEYSLOT a,COUNTKEYSINSLOT 1,GETKEYSINSLOT 1 1,HELP",
    "CLIENT": "ID,GETNAME,SETNAME a,GETNAME,INFO,LIST,GETREDIR,TRACKINGINFO,NO-EVICT ON,KILL ID 9999,UNBLOCK 9999,HELP",
    "COMMAND": "COUNT,INFO ping,INFO nothing,DOCS ping,DOCS nothing,LIST FILTERBY PATTERN ping,HELP",
}
KEY_COMMANDS = ["INFO get", "INFO eval", "INFO xread", "DOCS get", "GETKEYS get a", "GETKEYSANDFLAGS get a"]
LINES = [f"{name} {rest}".strip() for name, rests in COMMANDS.items() for rest in rests.split(",")]
# The kind of Valkey server that each kind of node resembles, and the one that it resembles in CLUSTER.
MODELS = {
    "lone": ("primary", "cluster"),
    "leader": ("primary", "cluster"),
    "follower": ("replica", "cluster"),
    "read replica": ("replica", "cluster"),
    "witness": ("replica", "cluster"),
    "proxy": ("primary", "primary"),
    "shard": ("cluster", "cluster"),
    "region": ("primary", "cluster"),
    "leaderless": ("primary", "cluster"),
    "Sentinel port": ("sentinel", "sentinel"),
}
# Deliberate differences, as patterns of what `differences` reports.
ALLOWED = [
    r".*: INFO everything lacks (section Cluster Info|section Scripting Engines|replicas_repl_buffer_peak)$",
    r"(lone|proxy|region|leaderless): INFO everything lacks slave0$",
    r".*: COMMAND INFO eval/0/8/0 lacks notes$",
    # Redis has no such key, and some parsers reject unknown ones.
    r".*: CLUSTER SHARDS/\d lacks id$",
    r"proxy: CLUSTER HELP is \* instead of -",
    # Clients would send commands to a listed witness.
    r"witness: CLUSTER NODES lacks myself$",
]
# The released fields of Redis's own sections that hold a colon on these nodes. Do not add to them.
WITH_COLON = r"cluster_leader_address|acks"
# The first format that Valkey's value has must also fit ours.
FORMATS = [
    r"[0-9a-f]{40}",
    r"-?\d+",
    r"-?\d+(\.\d+)?",
    r"[\d.]+%",
    r"[\d.]+[BKMGT]",
    r"\d+\.\d+\.\d+",
    r"([\w.]+=[^,]*,?)+",
]
NODE_LINE = r"[0-9a-f]{40} \S*:\d+@\d+\S* [a-z,?]+ (-|[0-9a-f]{40}) \d+ \d+ \d+ (dis)?connected( \d+(-\d+)?)*"


def parse(stream):
    """A reply as its type and its text or elements. The null replies of RESP2 are types of their own."""
    line = stream.readline()[:-2]
    kind, rest = line[:1], line[1:]
    if line in (b"$-1", b"*-1"):
        return line.decode(), ""
    if kind in AGGREGATES:
        return kind.decode(), [parse(stream) for _ in range(int(rest) * AGGREGATES[kind])]
    if kind in b"$=":
        rest = stream.read(int(rest) + 2)[4 * (kind == b"=") : -2]
    return kind.decode(), rest.decode()


def ask(port, lines, protocol=2):
    with RawConnection(port, protocol) as connection:
        return [parse(io.BytesIO(reply)) for reply in connection.ask([line.encode().split() for line in lines])]


def compare(ours, theirs, path=""):
    (kind, value), (wanted, model) = ours, theirs
    if kind != wanted:
        yield f"{path} is {kind} instead of {wanted}: {value!s:.80}"
    elif isinstance(model, str):
        yield from compare_format(value, model, path)
    elif len(model) % 2 == 0 and all(it[0] == "$" and re.fullmatch("[a-z_-]+", it[1]) for it in model[::2]):
        present = {str(name): it for (_, name), it in zip(value[::2], value[1::2], strict=False)}
        for (_, name), it in zip(model[::2], model[1::2], strict=True):
            yield from compare(present[name], it, f"{path}/{name}") if name in present else [f"{path} lacks {name}"]
    else:
        # Elements have fixed positions, up to a last one that can repeat.
        fixed = len("".join(it[0][0] for it in model).rstrip(model[-1][0][0]))
        if fixed and len(value) <= fixed:
            yield f"{path} has only {len(value)} elements"
        for at, it in enumerate(value):
            yield from compare(it, model[min(at, len(model) - 1)], f"{path}/{at}")


def compare_format(value, model, path):
    pattern = next((it for it in FORMATS if re.fullmatch(it, model)), None)
    if pattern and not re.fullmatch(pattern, value):
        yield f"{path} is {value!r}, unlike {model!r}"


def sections(text):
    assert re.fullmatch(r"((# [\w ]+|[^\s:]+:[^\r\n]*|)\r\n)*", text), text
    found, title = {}, ""
    for line in filter(None, text.split("\r\n")):
        if line.startswith("# "):
            found[title := line[2:]] = {}
        else:
            name, _, value = line.partition(":")
            assert name not in found.setdefault(title, {}), f"{name} appears twice"
            found[title][name] = value
    return found


def compare_fields(text, model):
    """test_info_against_valkey.py accounts for the missing fields of the sections that only measure."""
    ours, theirs = sections(text), sections(model)
    if text and not model:
        yield " is not empty"
    for title, wanted in theirs.items():
        if title not in ours:
            yield f" lacks section {title}"
            continue
        if title in ("", "Replication", "Cluster", "Sentinel"):
            yield from (f" lacks {name}" for name in wanted.keys() - ours[title].keys())
        for name, value in ours[title].items():
            yield from compare_format(value, wanted.get(name, ""), f"/{name}")
            if ":" in value and ":" not in wanted.get(name, "") and not re.fullmatch(WITH_COLON, name):
                yield f"/{name} has a colon: {value}"


def compare_text(line, text, model):
    if line.startswith("INFO") or line == "CLUSTER INFO":
        yield from compare_fields(text, model)
    elif line == "CLUSTER NODES":
        if not all(re.fullmatch(f"({NODE_LINE}\n)+", it) for it in (text, model)):
            yield f" is {text!r}"
        if "myself" not in text:
            yield " lacks myself"
    elif line in ("CLIENT INFO", "CLIENT LIST"):
        wanted = dict(it.split("=", 1) for it in model.splitlines()[0].split(" "))
        for row in text.splitlines():
            fields = dict(it.split("=", 1) for it in row.split(" "))
            assert list(fields) == list(wanted) and text.endswith("\n")
            for name in wanted.keys() - {"lib-ver"}:
                yield from compare_format(fields[name], wanted[name], f"/{name}")


def differences(kind, port, valkey):
    lines = LINES + [f"COMMAND {rest}" for rest in KEY_COMMANDS if kind != "Sentinel port"]
    for protocol in (2, 3):
        ports = [port, *(valkey[name].port for name in MODELS[kind])]
        for line, ours, *models in zip(lines, *(ask(it, lines, protocol) for it in ports), strict=True):
            theirs = models[line.startswith("CLUSTER")]
            found = list(compare(ours, theirs) if ours[0] != theirs[0] or "\n" not in theirs[1] else [])
            if not found and ours[0] in "$=":
                found += compare_text(line, ours[1], theirs[1])
            yield from (f"{kind}: {line}{it}" for it in found)


def assert_strict_probe_passes(port):
    """Ray's probe of a data port: no Sentinel section, and then one colon in each field of the Cluster section."""
    before, sentinel, probed, after = (
        it for _, it in ask(port, ["INFO cluster", "INFO SENTINEL", *["INFO CLUSTER"] * 2])
    )
    assert sentinel == "" and {line.count(":") for line in probed.splitlines()[1:]} == {1}
    for text in (before, after):
        assert ("cluster_leader_address:127.0.0.1:" in text) == ("cluster_leader:" in text)


@pytest.fixture
def valkey(start_redis, node):
    primary, cluster = start_redis(), start_redis(cluster_enabled="yes", cluster_port=free_port())
    replica = start_redis(replicaof=f"127.0.0.1 {primary.port}")
    cluster.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    primary.ask("SET", "key", "value")
    until(lambda: replica.info("keyspace") and primary.ask("ROLE")[2], "a replica")
    sentinel = Sentinel(node.new_folder(), {"primary": primary})
    yield {"primary": primary, "replica": replica, "cluster": cluster, "sentinel": sentinel}
    sentinel.kill()


def each_kind(node, proxy, sharded):
    """Yields each kind of node with its port."""
    leader = node(sentinel_port=(sentinel_port := free_port()))
    leader.ask("SET", "key", "value")
    yield "lone", leader.port
    join = f"127.0.0.1:{leader.peer_port}"
    caught_up(leader, follower := node(join=join))
    caught_up(leader, replica := node(join=join, member_kind="read-replica"))
    witness = Witness(node.new_folder(), {"join": join})
    try:
        until(lambda: witness.info("cluster").get("cluster_voters") == 3, "three voters")
        yield from {"leader": leader.port, "follower": follower.port, "read replica": replica.port}.items()
        yield from {"witness": witness.port, "proxy": proxy([leader]).port, "Sentinel port": sentinel_port}.items()
    finally:
        witness.kill()
    yield "shard", sharded(2, 1).leader(1).port
    for kind in ("region", "leaderless"):
        with deploy(kind, node.new_folder()) as deployment:
            yield kind, deployment.entry.port


def test_replies_have_the_shapes_of_valkey_on_every_kind_of_node(valkey, node, proxy, sharded):
    found = set()
    with contextlib.closing(each_kind(node, proxy, sharded)) as kinds:
        for kind, port in kinds:
            found.update(differences(kind, port, valkey))
            if kind != "Sentinel port":
                assert_strict_probe_passes(port)
    unexpected = sorted(it for it in found if not any(re.match(pattern, it) for pattern in ALLOWED))
    assert not unexpected, "\n".join(unexpected)
    assert [pattern for pattern in ALLOWED if not any(re.match(pattern, it) for it in found)] == []
