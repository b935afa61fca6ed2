"""docs/info.md lists exactly the fields that INFO has, in their sections, and its constants and aliases are true."""

import re

import pytest
from clusters import (
    node,  # noqa: F401
    until,
)
from harness.clusters.failover import Witness
from harness.clusters.proxies import proxy  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.clusters.topologies import PresetCluster
from harness.features.backups import archiving
from harness.manual.tables import ROWS, fields_of
from tools import ROOT

pytestmark = pytest.mark.trefoil

FILES = sorted((ROOT / "crates/admin/src/families/info").glob("*.rs"))
SOURCE = "\n".join(path.read_text().partition("#[cfg(test)]")[0] for path in FILES)


def shape(name):
    """A name without the spelling of its variable part, which is `<N>` on the page and `{index}` in the source."""
    return re.sub(r"<\w+>|\{[\w.]*\}", "*", name)


def test_the_page_and_the_source_have_the_same_fields():
    written = {shape(name) for name in re.findall(r'\.(?:field|bytes)\(\s*(?:&format!\()?"([^"]+)"', SOURCE)}
    sizes = {f"{name}_human" for name in re.findall(r'\.bytes\("(\w+)"', SOURCE)}
    documented = {shape(name) for _, name, _ in ROWS}
    assert (written - {"*_human"} | sizes) - documented == set(), "add these to docs/info.md"
    # A few names reach `field` through a variable.
    strings = {shape(text) for text in re.findall(r'"([a-z][\w{}]*)"', SOURCE)}
    indirect = {name for name in strings if name.startswith(("proxy_", "latency_"))}
    assert documented - written - sizes - indirect == set(), "remove these from docs/info.md"


def test_a_standalone_node_with_its_constants_and_aliases(node, tmp_path):
    one = node(**archiving(tmp_path / "backups"))
    assert one.ask("SET", "key", "value") and one.ask("CHANGES", "SLOT", "CREATE", "slot")
    until(lambda: "backup_lag_ms" in one.info("persistence"), "an archiver")
    fields = fields_of(one)
    assert {"db0", "changes_slot0", "cmdstat_set", "latency_percentiles_usec_set"} <= fields.keys()
    constants = {name: it[1] for _, name, text in ROWS if (it := re.match(r"Constant `?(-?\w+(\.\d)*)", text))}
    assert len(constants) > 10
    assert {name: it for name, it in constants.items() if fields.get(name, it) != it} == {}

    aliases = {name: it[1] for _, name, text in ROWS if (it := re.match(r"Alias of `(\w+)`", text))}
    assert aliases
    # The fields are not sampled at the same instant.
    until(lambda: (now := fields_of(one)) and all(now[name] == now[it] for name, it in aliases.items()), "aliases")


def test_a_sharded_cluster_and_its_proxy(sharded, proxy):
    group = sharded(2, 2)
    until(lambda: {"slave0", "cluster_shard", "cluster_lease"} <= fields_of(group.leader(0)).keys(), "a leader")
    until(lambda: "master_link_status" in fields_of(group.follower(0)), "a follower")
    front = proxy([group.follower(0)])
    until(lambda: "proxy_link0" in fields_of(front), "a proxy with a link")


def test_a_witness(node):
    witness = Witness(node.new_folder(), {"join": f"127.0.0.1:{node().peer_port}"})
    try:
        assert until(lambda: fields_of(witness))["trefoil_role"] == "witness"
    finally:
        witness.kill()


@pytest.mark.parametrize(("topology", "field"), [("regions", "region_eu"), ("partitioned", "shards_coming")])
def test_regions_and_leaderless_nodes(tmp_path, topology, field):
    deployment = PresetCluster(tmp_path, topology, static=True)
    try:
        first = deployment.start()[0]
        until(lambda: field in fields_of(first), field)
    finally:
        deployment.kill()
