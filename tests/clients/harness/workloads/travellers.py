"""Clients that must notice nothing while homes and proxies move between regions."""

import collections
import itertools
import threading

from clusters import until
from redis.backoff import NoBackoff
from redis.retry import Retry

ROUNDS = 3


class Travellers:
    """On each entry point: draws ids, reads its writes on another connection, and passes jobs to a blocked worker.

    On `plain_entries`, it only writes and reads, so no command there waits for another region.
    No client retries. Leaving the block checks that no id was issued twice or skipped, and that each job ran once.
    """

    def __init__(self, entries, plain_entries=()):
        self.entries, self.is_stopping = entries, threading.Event()
        self.ids, self.pushed, self.popped, self.errors = [], [], [], []
        self.rounds = collections.Counter()
        jobs = [(job, entry) for entry in entries for job in (self.produce, self.consume, self.reread)]
        jobs += [(self.reread, entry) for entry in plain_entries]
        self.threads = [threading.Thread(target=self.run, args=job, daemon=True) for job in jobs]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        self.go_on()
        return self

    def __exit__(self, kind, *_):
        self.is_stopping.set()
        if kind is None:
            for thread in self.threads:
                thread.join(60)
            assert not self.errors and not any(thread.is_alive() for thread in self.threads), self.errors
            assert sorted(self.ids) == list(range(1, len(self.ids) + 1))
            assert sorted(self.popped) == sorted(self.pushed)

    def go_on(self):
        """Returns once every client has made more progress."""
        goal = {entry.port: self.rounds[entry.port] + ROUNDS for entry in self.entries}
        until(lambda: self.errors or all(self.rounds[port] >= count for port, count in goal.items()), "progress")
        assert not self.errors, self.errors

    def run(self, job, entry):
        try:
            job(entry, lambda: entry.one(retry=Retry(NoBackoff(), 0), decode_responses=True))
        except Exception as error:
            self.errors.append(f"{job.__name__} on {entry.port}: {error!r}")

    def produce(self, entry, connect):
        with connect() as writer:
            for number in map(str, itertools.count()):
                if self.is_stopping.wait(0.005):
                    break
                self.ids.append(writer.incr("traveller-id"))
                self.pushed.append(f"{entry.port}:{number}")
                writer.rpush(f"jobs:{entry.port}", f"{entry.port}:{number}")
                self.rounds[entry.port] += 1
            writer.rpush(f"jobs:{entry.port}", "end")

    def reread(self, entry, connect):
        with connect() as writer, connect() as reader:
            for number in map(str, itertools.count()):
                writer.set(f"value:{entry.port}", number)
                if self.is_stopping.wait(0.005):
                    break
                assert reader.get(f"value:{entry.port}") == number, "a read has missed an earlier write"

    def consume(self, entry, connect):
        with connect() as worker:
            while (job := worker.blpop(f"jobs:{entry.port}")[1]) != "end":
                self.popped.append(job)
