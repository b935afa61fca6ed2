"""Clients that write through a release's Service, and check that no acknowledged write is missed or lost."""

import collections
import itertools
import threading
import time
import uuid

import redis
from clusters import until
from kube_releases import Release

WRITERS = 2
# Consecutive connections of a writer reach different Pods.
CONNECTIONS = 3
PAUSE_SECONDS = 0.03


class ServiceLoad:
    """Runs during a `with` block. Like a pool, a writer reads each key back through another connection.

    With `reconnects`, each write logs in again, with the release's current password.
    """

    def __init__(self, release: Release, reconnects: bool = False) -> None:
        self.release, self.reconnects = release, reconnects
        self.acknowledged: list[str] = []
        self.missed: list[str] = []
        self.refusals: collections.Counter[str] = collections.Counter()
        self.disconnections = 0
        self.is_stopped = threading.Event()
        self.threads = [threading.Thread(target=self.write, daemon=True) for _ in range(WRITERS)]

    def __enter__(self) -> "ServiceLoad":
        for thread in self.threads:
            thread.start()
        self.wait_for_writes()
        return self

    def __exit__(self, failure: type | None, *_: object) -> None:
        if failure is None:
            self.wait_for_writes()
        self.is_stopped.set()
        for thread in self.threads:
            thread.join()
        print(f"{len(self.acknowledged)} writes, {self.disconnections} disconnections, errors: {dict(self.refusals)}")
        if failure is None:
            assert self.missed == [], "a read has missed an acknowledged write"
            assert_has_keys(self.release, self.acknowledged)

    def wait_for_writes(self) -> None:
        wanted = len(self.acknowledged) + 30
        until(lambda: len(self.acknowledged) >= wanted, "writes through the Service", 120)

    def write(self) -> None:
        clients = [self.release.client() for _ in range(CONNECTIONS)]
        for writer, reader in itertools.pairwise(itertools.cycle(clients)):
            if self.is_stopped.is_set():
                break
            key = uuid.uuid4().hex
            if self.reconnects:
                writer.connection_pool.disconnect()
            try:
                writer.set(key, key)
                self.acknowledged.append(key)
                if reader.get(key) != key:
                    self.missed.append(key)
            except (redis.ResponseError, redis.BusyLoadingError, redis.AuthenticationError) as error:
                self.refusals[f"{error.status_code or ''} {error}".strip()] += 1
            except (redis.ConnectionError, redis.TimeoutError):
                self.disconnections += 1
            time.sleep(PAUSE_SECONDS)
        for client in clients:
            client.close()


def missing_keys(release: Release, pod: str, keys: list[str]) -> list[str]:
    with release.client(pod) as client:
        batches = [keys[at : at + 500] for at in range(0, len(keys), 500)]
        values = [value for batch in batches for value in client.mget(batch)]
    return [key for key, value in zip(keys, values, strict=True) if value != key]


def assert_has_keys(release: Release, keys: list[str]) -> None:
    """Each key has its own name as its value, whichever Pod is asked."""
    assert keys and release.pods()
    for pod in release.pods():
        assert missing_keys(release, pod, keys) == [], f"{pod} lacks acknowledged writes"
