"""`trefoil proxy` in front of a cluster. Import the fixtures `node` and `proxy`."""

import subprocess

import pytest
from clusters import Node
from conftest import binary, free_port
from redis.backoff import NoBackoff
from redis.retry import Retry

SECRET = "the secret of this test cluster"


def proxy_words(port, options):
    flags = [word for name, value in options.items() for word in ("--" + name.replace("_", "-"), str(value))]
    return [binary(), "proxy", "--port", str(port), *flags]


def addresses(nodes):
    return ",".join(f"127.0.0.1:{one.port}" for one in nodes)


class Proxy(Node):
    def words(self, options):
        return proxy_words(self.port, self.options)

    def plain(self, **arguments):
        """A client that never retries."""
        return self.one(retry=Retry(NoBackoff(), 0), **arguments)


@pytest.fixture
def proxy(node):
    """`proxy(nodes, **options)` starts a proxy that is given these nodes' client addresses."""
    started = []

    def start(nodes, **options):
        seeds = {"cluster": addresses(nodes)} if nodes else {}
        started.append(Proxy(node.new_folder(), {"threads": 2, "leader_wait": 30_000, **seeds, **options}))
        return started[-1]

    yield start
    for one in started:
        one.kill()


def refusal(**options):
    """The error with which a proxy fails to start."""
    ran = subprocess.run(proxy_words(free_port(), options), capture_output=True, text=True, timeout=60)
    assert ran.returncode == 1 and "ready" not in ran.stdout, ran
    return ran.stderr


def start_proxy(fleet, leader, read_from="replica"):
    folder = fleet.folder / f"proxy-{leader.port}"
    folder.mkdir()
    proxy = Proxy(folder, {"threads": 1, "cluster": addresses([leader]), "read_from": read_from})
    fleet.nodes.append(proxy)
    return proxy
