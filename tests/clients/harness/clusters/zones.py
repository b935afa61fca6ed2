"""Single-leader clusters whose nodes are in zones."""

from clusters import Node, until
from deployments import Deployment

from harness.clusters.peer_network import members, node_id


def join(world: Deployment, zone: str, **options: object) -> Node:
    """Starts a node in a zone. The first one founds the cluster."""
    running = [node for node in world.nodes if node.process.poll() is None]
    seed = {"join": f"127.0.0.1:{running[0].peer_port}"} if running else {}
    return world.add(**seed, **({"zone": zone} if zone else {}), failover_per_minute_max=0, **options)


def in_zones(world: Deployment, zones: str, **options: object) -> list[Node]:
    """Starts a node for each letter, and waits until the cluster can fail over."""
    nodes = [join(world, zone.strip(), **options) for zone in zones]
    settled(world.nodes)
    return nodes


def settled(nodes: list[Node]) -> None:
    def is_settled(node: Node) -> bool:
        rows = [row for row in members(node) if row["kind"] != "read-replica"]
        are_electable = all(row["electable"] for row in rows if row["kind"] == "data")
        has_voters = sum(row["vote"] == "voter" for row in rows) >= (3 if len(rows) >= 3 else 1)
        return len(members(node)) == len(nodes) and are_electable and has_voters

    until(lambda: all(map(is_settled, nodes)), "a cluster that can fail over")


def member(asked: Node, node: Node) -> dict:
    return next(row for row in members(asked) if row["node"] == node_id(node))


def leads(node: Node) -> None:
    """Waits until the node is the leader and accepts writes."""
    until(lambda: node.info()["role"] == "master" and node.ask("SET", "probe", 1), f"a leader\n{node.log_tail()}\n")
