"""Writers and readers that check quorum reads while nodes are killed."""

import contextlib
import random
import subprocess
import threading
import time

import redis
from clusters import BRIEF
from redis.backoff import NoBackoff
from redis.retry import Retry


def exits(process):
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(timeout=10)
    return process.poll() is not None


class Register(threading.Thread):
    """Writes increasing numbers to one key, or reads it, through a random node. If that fails, it tries others."""

    def __init__(self, world, key, shared, is_on, tries):
        super().__init__(daemon=True)
        self.world, self.key, self.shared, self.is_on, self.tries = world, key, shared, is_on, tries
        self.writes, self.random = not shared["writer"], random.Random(key)
        shared["writer"] = True
        self.broken, self.failed, self.done, self.slowest = [], [], 0, 0.0

    def call(self, run):
        begun = time.monotonic()
        nodes = sorted(self.world.nodes, key=lambda _: self.random.random())
        # Now and then another one is written to: the first one is promised to hear of that before others show it.
        if self.writes and self.shared["first"] and time.monotonic() % 2 > 0.02:
            nodes = list(dict.fromkeys([self.shared["first"], *nodes]))
        errors = []
        for node in nodes:
            process = node.process
            try:
                with contextlib.closing(node.one(socket_timeout=3, retry=Retry(NoBackoff(), 0), **BRIEF)) as client:
                    answer = run(client)
                self.slowest = max(self.slowest, time.monotonic() - begun)
                return answer
            except Exception as error:  # noqa: BLE001
                refused = isinstance(error.__context__, ConnectionRefusedError)
                # A dying process closes its links before its listener, so the retry can reach the same node.
                reset = errors and isinstance(error, redis.ConnectionError)
                if not (self.shared["seeks"] and (refused or reset and exits(process))):
                    errors.append(f"{type(error).__name__} {error}")
            if len(errors) == self.tries:
                break
        self.failed.append(f"{time.monotonic():.3f} {self.key}: {errors or 'no node is there'}")
        return None

    def run(self):
        shared = self.shared
        while self.is_on[0]:
            if self.writes:
                shared["next"] += 1
                if self.call(lambda client: client.set(self.key, shared["next"])):
                    shared["acknowledged"] = shared["next"]
            else:
                known = shared["acknowledged"]
                seen = self.call(lambda client: [client.get(self.key)])
                if seen and int(seen[0] or 0) < known:
                    self.broken.append(f"{self.key} was {known}, and {seen[0]} is read")
                elif seen:
                    # What was read is not unread: a quorum holds it by then.
                    shared["acknowledged"] = max(shared["acknowledged"], int(seen[0] or 0))
            self.done += 1


def plague(world, seconds, strike, tries, first=None, seeks=False):
    """Runs clients while `strike` injects faults, at least once.

    Returns the stale reads, the failed requests, the number of requests and the longest one's time.
    With `seeks`, a refused connection does not count as one of a request's `tries`.
    """
    deadline, is_on = time.monotonic() + seconds, [True]
    clients = []
    for key in range(4):
        shared = {"writer": False, "next": 0, "acknowledged": 0, "first": first, "seeks": seeks}
        clients += [Register(world, f"key-{key}", shared, is_on, tries) for _ in range(3)]
    for client in clients:
        client.start()
    world.registers = clients
    try:
        strike()
        while time.monotonic() < deadline:
            world.await_requests()
            strike()
    finally:
        is_on[0] = False
        world.registers = []
    for client in clients:
        client.join()
        assert client.done, "a client that did nothing"
    broken = [text for client in clients for text in client.broken]
    failed = [text for client in clients for text in client.failed]
    return broken, failed, sum(client.done for client in clients), max(client.slowest for client in clients)
