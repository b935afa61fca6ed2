"""Clients that write in the background, and then check that their acknowledged writes were kept."""

import contextlib
import itertools
import threading

import redis
from clusters import until
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.features.change_feeds import entries, entries_so_far


class BackgroundLoad:
    """Calls `run` in a thread during a `with` block. `run` returns once `stop` is set."""

    def __init__(self):
        self.acknowledged = []
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()


class KeyLoad(BackgroundLoad):
    """Writes to the nodes in turn. With `reads_back`, the next node must see each acknowledged write."""

    def __init__(self, nodes, reads_back, prefix="load", pause=0.01):
        super().__init__()
        self.nodes = list(nodes)
        self.reads_back = reads_back
        self.prefix = prefix
        self.pause = pause
        self.errors = []
        self.stale = []

    def run(self):
        clients = {}
        for number in itertools.count():
            if self.stop.wait(self.pause):
                return
            nodes, key = self.nodes, f"{self.prefix}:{number}"
            for node in set(nodes) - set(clients):
                clients[node] = node.client(socket_timeout=30, retry=Retry(NoBackoff(), 0))
            writer, reader = (clients[nodes[(number + step) % len(nodes)]] for step in (0, 1))
            try:
                # NX goes through the partition's primary, which has to move with the partition.
                writer.set(key, key, nx=number % 7 == 0)
                self.acknowledged.append(key)
                if self.reads_back and reader.get(key) is None:
                    self.stale.append(key)
            except redis.RedisError as error:
                self.errors.append(str(error))

    def assert_kept(self, nodes):
        assert len(self.acknowledged) >= 10
        assert self.stale == []
        values = [key.encode() for key in self.acknowledged]
        for node in nodes:
            until(lambda node=node: node.ask("MGET", *values) == values, "every acknowledged write")


class SequenceLoad(BackgroundLoad):
    """Writes increasing numbers to a few keys, and never repeats a write."""

    def __init__(self, client, prefix="k:"):
        super().__init__()
        self.client = client
        self.prefix = prefix

    def __enter__(self):
        super().__enter__()
        self.advance()
        return self

    def run(self):
        for number in itertools.count():
            if self.stop.wait(0.002):
                return
            with contextlib.suppress(redis.RedisError):
                self.client.set(f"{self.prefix}{number % 7}", number)
                self.acknowledged.append(number)

    def advance(self):
        goal = len(self.acknowledged) + 100
        until(lambda: len(self.acknowledged) >= goal, "more writes")

    def numbers(self, found):
        """The numbers of its writes among the entries, which must be in order for each key and origin."""
        own = [it for it in found if it["key"].startswith(self.prefix) and it["cause"] == "command"]
        # A killed replica's last write can arrive after its restart, lose, and show the winner's value.
        for key, origin in {(it["key"], it["origin"]) for it in own}:
            values = [int(it["value"]) for it in own if (it["key"], it["origin"]) == (key, origin)]
            assert values == sorted(set(values)), key
        return {int(it["value"]) for it in own}

    def assert_once(self, client, stream="out"):
        def is_complete():
            return self.numbers(entries(client, stream)) >= set(self.acknowledged)

        until(is_complete, "an entry for each write")
        self.numbers(entries_so_far(client, stream))
