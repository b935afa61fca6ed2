"""Reads a cluster's feature level, and sets a stopped cluster back to that of the previous release."""

from clusters import until

from harness.clients.peer_probe import crc32c

OLD, NEW = 6, 7


def level(one):
    return one.info("server")["feature_level"]


def reach_new_level(nodes):
    until(lambda: all(level(one) == NEW for one in nodes), "the new level on all nodes")


def set_manifest_head(one, *head):
    """Replaces the format version and the levels in a stopped node's manifest."""
    one.remove_copy("manifest")
    path = one.data / "manifest"
    kept = [line for line in path.read_text().splitlines()[1:-1] if not line.startswith("feature-level ")]
    body = "\n".join([*head, *kept])
    path.write_text(f"{body}\ncrc32c {crc32c(body.encode()):08x}\n")


def stop_at_old_level(nodes):
    """After a restart, the level stays low while a member is missing."""
    reach_new_level(nodes)
    for one in reversed(nodes):
        assert one.terminate() == 0
        set_manifest_head(one, "trefoil-manifest 2", f"feature-level {OLD} {OLD}")
