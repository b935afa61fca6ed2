"""Two consumers of the changes feed: `trefoil changes --exec`, which can be made to lag, and an INTO stream."""

import json
from collections.abc import Iterable

from clusters import until

from .deployment import Cluster

BATCH_EVENTS = 10


class Consumers:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.stream = cluster, f"changes-of-{cluster.name}"
        self.events, self.gate = (cluster.site.folder / f"{cluster.name}.{it}" for it in ("events", "held"))
        self.events.touch()
        selection = ["MATCH", "product:*", "SNAPSHOT"]
        cluster.ask("CHANGES", "SLOT", "CREATE", "search", *selection, "OWNER", cluster.user("indexer"))
        cluster.ask("CHANGES", "SLOT", "CREATE", "stream", *selection, "INTO", self.stream, "MAXLEN", 100_000)
        cluster.site.cleanup.callback(self.release)
        self.start()

    def start(self) -> None:
        delay = f"for _ in $(seq 40); do [ -e {self.gate.name} ] || break; sleep 0.25; done"
        receiver = f"{delay}; cat >> {self.events.name}"
        words = ["changes", "--follow", "--slot", "search", "--exec", receiver, "--batch-size", BATCH_EVENTS]
        addresses = ",".join(node.address for node in self.cluster.nodes)
        self.tool = self.cluster.site.spawn(*words, "--cluster", addresses, *self.cluster.login("indexer"))

    def stop(self) -> None:
        self.tool.kill()

    def hold(self) -> None:
        """Until `release`, the receiver takes 10 seconds for a batch: it falls behind, but is never `stalled`."""
        self.gate.touch()

    def release(self) -> None:
        self.gate.unlink(missing_ok=True)

    def delivered(self) -> set[str]:
        whole_lines = self.events.read_text().split("\n")[:-1]
        return {event["key"] for event in map(json.loads, whole_lines) if event["op"] == "set"}

    def appended(self) -> set[str]:
        entries = [fields for _, fields in self.cluster.ask("XRANGE", self.stream, "-", "+")]
        return {entry["key"] for entry in entries if entry["op"] == "set"}

    def verify(self, keys: Iterable[str]) -> None:
        """Lets the consumers catch up. Both must get all these keys."""
        expected = set(keys)
        self.release()
        until(lambda: expected <= self.delivered() or self.tool.process.poll() is not None, "every event")
        assert self.tool.process.poll() is None, self.tool.output()
        until(lambda: expected <= self.appended(), "every event in the stream")

    def move_to(self, cluster: Cluster) -> None:
        """Restarts the consumer with a cluster's current addresses and login."""
        self.stop()
        self.cluster = cluster
        self.start()
