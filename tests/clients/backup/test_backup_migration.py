"""Backups of both clusters of a migration restore to a usable cluster, or say why not."""

import pytest
import redis
from clusters import node, until  # noqa: F401
from harness.features.backups import archived, archiving, backup
from harness.features.migrations import PATIENT, Tool, cleanup, command, migrate  # noqa: F401

pytestmark = pytest.mark.trefoil

# The first restore copies the files, and the second writes a new snapshot.
TOPOLOGIES = [{}, {"mode": "multi-leader", "region": "us"}]


def test_a_restored_source_is_open_and_an_unfinished_target_is_not(node, cleanup, tmp_path):
    source, target = node(**archiving(tmp_path / "fenced")), node()
    source.ask("SET", "n", 1)
    archived(source)
    tool = Tool(cleanup, command([source], [target], "--cutover", *PATIENT))
    while "comparing all keys" not in tool.text:
        tool.step()
    tool.kill()
    backup("create", "-p", source.port, "--to", tmp_path / "copying")
    backup("create", "-p", target.port, "--to", tmp_path / "filling")
    migrate([source], [target], "--cutover", *PATIENT)
    archived(source)
    source.kill()
    target.ask("CHANGES", "SLOT", "CREATE", "audit")
    backup("create", "-p", target.port, "--to", tmp_path / "opened")
    for name, topologies, warning in [
        ("copying", TOPOLOGIES[:1], ""),
        ("fenced", TOPOLOGIES, "later writes are only in its target"),
        ("filling", TOPOLOGIES, "keys may be missing"),
        ("opened", TOPOLOGIES[1:], "the feed slot audit cannot continue"),
    ]:
        for topology in topologies:
            new = node(restore_from=tmp_path / name, **topology)
            assert warning in new.log.read_text()
            until(lambda new=new: [new.ask("GET", "n")], "reads")
            if name == "filling":
                with pytest.raises(redis.ResponseError, match="migration"):
                    new.ask("SET", "n", 1)
                migrate([source], [new], "--cutover", "--force")
                new.ask("SETNX", "n", 1)
            assert new.ask("INCR", "n") == 2
            assert new.ask("CHANGES", "SLOT", "LIST") == []
            new.kill()
