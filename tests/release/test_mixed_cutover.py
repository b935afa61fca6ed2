"""A proxy that cannot follow a migration gives its clients the new address."""

import releases
from clusters import node  # noqa: F401
from harness.clients.raw_client import Client
from harness.clusters.proxies import Proxy, addresses
from harness.features.migrations import Side, block
from releases import (
    new,  # noqa: F401
    old,  # noqa: F401
    start,  # noqa: F401
)


def test_an_earlier_proxy_passes_the_error_on(start, old, new):
    source, target = Side([start(new)]), Side([start(new)])
    # Proxies need level 3. From level 4 on they give the same error, because the target stays closed.
    front = start(old if releases.old_level() >= 3 else new, Proxy, cluster=addresses(source.nodes))
    client, worker = Client(front, "SET k 1"), Client(front)
    block(worker, source)
    source.fence(target)
    for reply in [worker.reply().decode(), *client("INCR k", "GET k").split("|")]:
        assert reply.startswith(f"-MIGRATED {addresses(target.nodes)} ")
