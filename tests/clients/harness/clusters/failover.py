"""Single-leader clusters that fail over by themselves, and ways to find their leader."""

import pytest
from clusters import Node, caught_up, follows, pairs, text, until
from conftest import binary, command_line
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.processes.programs import is_healthy

# The service name of Sentinel's examples.
SERVICE = "mymaster"
HOST = "127.0.0.1"


class Healing:
    """Three nodes that agree on a leader by themselves."""

    def __init__(self, nodes):
        self.nodes = nodes

    def running(self):
        return [node for node in self.nodes if node.process.poll() is None]

    def leader(self):
        """Waits until exactly one node reports that it leads, and returns it."""

        def only():
            leaders = [node for node in self.running() if node.ask("ROLE")[0] == b"master"]
            return leaders[0] if len(leaders) == 1 else None

        return until(only, "a leader")

    def followers(self):
        leader = self.leader()
        return [node for node in self.running() if node is not leader]

    def ports(self):
        return {node.port for node in self.nodes}

    def doors(self):
        """The addresses to give to a Sentinel client."""
        return [(HOST, node.port) for node in self.nodes]

    def lose_leader(self):
        """Kills the leader and returns it and the one that leads next."""
        old = self.leader()
        old.kill()
        return old, self.leader()


@pytest.fixture
def healing(node):
    options = {"acks": "semi-sync:1"}
    first = node(**options)
    others = [node(join=f"{HOST}:{first.peer_port}", **options) for _ in range(2)]
    caught_up(first, *others)
    nodes = [first, *others]
    all_vote(nodes)
    until(lambda: all(pairs(row)["electable"] for row in first.ask("CLUSTER", "MEMBERS")), "electable followers")
    return Healing(nodes)


def at(node):
    return HOST, node.port


def every_node_says(healing, condition, what):
    """Waits until each running node, asked on its own, satisfies the condition."""
    for member in healing.running():
        until(lambda it=member: condition(it), f"{what} at port {member.port}\n{member.log_tail()}\n")


def master_address(node):
    host, port = node.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
    return text(host), int(port)


@pytest.fixture
def nodes(node):
    """Three nodes that agree on who leads; the first one leads."""
    first = node()
    others = [node(join=f"127.0.0.1:{first.peer_port}") for _ in range(2)]
    until(lambda: first.info()["members"] == 2, f"members\n{first.log_tail()}\n")
    until(lambda: all(row["state"] == "streaming" for row in first.lag()), "streams")
    all_vote([first, *others])
    return [first, *others]


def leader_of(nodes):
    def only():
        leaders = [node for node in nodes if node.process.poll() is None and node.info()["trefoil_role"] == "leader"]
        return leaders[0] if len(leaders) == 1 else None

    return until(only, "one leader")


def client_of(node):
    return node.one(retry=Retry(NoBackoff(), 0), socket_timeout=20)


def all_vote(nodes):
    """Waits until each node knows that all are voters. Before that, they could not elect another leader."""
    for member in nodes:
        until(lambda it=member: it.info("cluster")["cluster_voters"] == len(nodes), f"voters\n{member.log_tail()}\n")


@pytest.fixture
def joined(node):
    """Three nodes that agree on a leader by themselves, the first one at first."""
    options = {"acks": "semi-sync:1"}
    first = node(**options)
    others = [node(join=f"{HOST}:{first.peer_port}", **options) for _ in range(2)]
    nodes = [first, *others]
    caught_up(*nodes)
    all_vote(nodes)
    until(lambda: is_healthy(first), "health")
    return nodes


class Witness(Node):
    """A node that `trefoil witness` starts, with the parameters of a server."""

    def words(self, options):
        return [binary(), "witness", *command_line(self.port, self.data, options)[2:]]


def old_leader_wrote_alone(leader, one, two):
    """The leader writes while its followers are dead, dies, and one of them is promoted."""
    with leader.one() as client:
        client.mset({"both": "before", "only-old": "before", "gone": "before", "counted": 10})
    until(lambda: follows(one, leader) and follows(two, leader))
    one.kill()
    two.kill()
    with leader.one() as client:
        client.set("both", "old leader")
        client.set("only-old", "old leader")
        client.set("created", "old leader", px=100_000_000)
        client.append("gone", " and more")
        client.delete("counted")
        with client.pipeline(transaction=True) as pipe:
            pipe.set("pair:a", 1).set("pair:b", 1).execute()
        assert client.waitaof(1, 0, 5_000)[0] == 1
    leader.kill()
    one.restart()
    two.restart()
    one.lead()
    two.follow(one)
    one.one().set("both", "new leader")
    one.one().delete("gone")
    until(lambda: follows(two, one))
    leader.restart()
