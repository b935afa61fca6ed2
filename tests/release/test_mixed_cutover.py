"""A proxy that cannot follow a migration gives its clients the new address."""

import clusters
import releases
import test_mixed_founding
from raw_client import Client
from test_proxy import Proxy, addresses
from test_proxy_cutover import Side, block

node, start, old, new = clusters.node, test_mixed_founding.start, releases.old, releases.new


def test_an_earlier_proxy_passes_the_error_on(start, old, new):
    source, target = Side([start(new)]), Side([start(new)])
    # Proxies need level 3. From level 4 on they give the same error, because the target stays closed.
    front = start(old if releases.old_level() >= 3 else new, Proxy, cluster=addresses(source.nodes))
    client, worker = Client(front, "SET k 1"), Client(front)
    block(worker, source)
    source.fence(target)
    for reply in [worker.reply().decode(), *client("INCR k", "GET k").split("|")]:
        assert reply.startswith(f"-MIGRATED {addresses(target.nodes)} ")
