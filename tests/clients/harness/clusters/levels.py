"""Reads a cluster's feature level, and sets a stopped cluster back to an old one."""

from clusters import until

from harness.clients.peer_probe import crc32c

OLD, NEW = 2, 5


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


def restart_at_old_level(nodes):
    """The level stays low if a member is missing from `nodes`."""
    stop_at_old_level(nodes)
    for one in nodes:
        one.restart()


def stop_at_old_level(nodes):
    reach_new_level(nodes)
    for one in reversed(nodes):
        assert one.terminate() == 0
        set_manifest_head(one, "trefoil-manifest 1")
