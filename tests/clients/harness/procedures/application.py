"""An application that notices a lost write, half a transaction, a lock with two owners and any unexpected error."""

import concurrent.futures
import contextlib
import itertools
import re
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import redis
from clusters import DEADLINE_SECONDS, until

from .conditions import CACHE, IDLE, IDLE_SECONDS
from .deployment import HOMED_PREFIX, Cluster, Endpoint

LOCK, DEBIT, CREDIT, LEDGER = (f"{HOMED_PREFIX}:{name}" for name in ("lock", "debit", "credit", "ledger"))
RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end"
PAUSE_SECONDS = 0.05
# Stands for a closed or refused connection among the error codes.
CLOSED = "closed"

Checkpoint = tuple[set[str], set[str]]


def code_of(error: redis.RedisError) -> str:
    if type(error) is redis.ConnectionError:
        return CLOSED
    # An aborted transaction quotes the error of its first refused command.
    quoted = re.search(r"(?:^|because of: |caused error: \W*)([A-Z]+) ", str(error))
    return quoted[1] if quoted else error.status_code


class Worker:
    """One connection. All its requests are idempotent, so it repeats one after an error that the procedure allows."""

    def __init__(self, application: "Application", name: str) -> None:
        self.application, self.name = application, name
        self.endpoints: list[Endpoint] = []
        self.endpoint: Endpoint | None = None
        self.client: redis.Redis | None = None
        self.allowed: tuple[str, ...] = ()
        self.numbers, self.transfers, self.last_used = itertools.count(), 0, 0.0

    def disconnect(self) -> None:
        if self.client:
            self.client.close()
        self.client = None

    def call(self, request: Callable[[redis.Redis], Any]) -> Any:
        deadline = time.monotonic() + DEADLINE_SECONDS
        for attempt in itertools.count():
            begun, endpoints = time.monotonic(), self.endpoints
            try:
                if not self.client or self.endpoint not in endpoints:
                    self.disconnect()
                    self.endpoint, self.last_used = endpoints[attempt % len(endpoints)], begun
                    self.client = self.endpoint.one("app")
                reply = request(self.client)
                self.last_used = begun
                return reply
            except redis.RedisError as error:
                print(time.strftime("%T"), self.endpoint.name, f"after {time.monotonic() - begun:.1f} s:", error)
                # A loaded machine can stall this thread for the whole idle timeout.
                was_idle = self.endpoint.site.has(IDLE) and time.monotonic() - self.last_used >= IDLE_SECONDS
                is_allowed = code_of(error) in self.allowed or (was_idle and code_of(error) == CLOSED)
                assert is_allowed and begun < deadline, f"{self.endpoint.name} answers {code_of(error)}: {error}"
                self.disconnect()
                if self.application.stopping.wait(PAUSE_SECONDS) and self.allowed:
                    raise

    def run(self) -> None:
        try:
            while not self.application.stopping.wait(PAUSE_SECONDS):
                self.step(f"{self.name}:{next(self.numbers)}")
        finally:
            self.disconnect()

    def step(self, name: str) -> None:
        self.call(lambda it: it.set(f"product:{name}", name))
        self.application.products.add(f"product:{name}")
        if self.endpoint.site.has(CACHE):
            self.call(lambda it: it.set(f"cache:{name}", "c" * 512, ex=3600))
        while self.call(lambda it: it.set(LOCK, self.name, nx=True, get=True)) not in (None, self.name):
            if self.application.stopping.wait(PAUSE_SECONDS / 2):
                return
        assert self.application.owner.acquire(blocking=False), "the lock has two owners"
        # The other worker asks for the lock meanwhile.
        time.sleep(PAUSE_SECONDS)
        debit, credit = (int(it or 0) for it in self.call(lambda it: it.mget(DEBIT, CREDIT)))
        assert debit + credit == 0
        self.call(lambda it: it.pipeline().set(DEBIT, debit - 1).set(CREDIT, credit + 1).sadd(LEDGER, name).execute())
        self.application.ledger.add(name)
        self.application.owner.release()
        self.call(lambda it: it.eval(RELEASE, 1, LOCK, self.name))
        self.transfers += 1


class Application:
    """Two workers at opposite ends of a cluster. The first uses the proxy, if there is one."""

    def __init__(self) -> None:
        # The acknowledged writes: the keys of the products, and the names of the transfers.
        self.products: set[str] = set()
        self.ledger: set[str] = set()
        self.owner, self.stopping = threading.Lock(), threading.Event()
        self.workers = [Worker(self, "first"), Worker(self, "second")]
        self.running: list[concurrent.futures.Future] = []
        self.has_proxy = False

    def point_at(self, nodes: list[Endpoint], proxy: Endpoint | None) -> None:
        self.has_proxy = proxy is not None
        self.workers[0].endpoints = [proxy] if proxy else list(nodes)
        self.workers[1].endpoints = nodes[::-1]

    def start(self) -> None:
        self.stopping.clear()
        pool = concurrent.futures.ThreadPoolExecutor(len(self.workers))
        self.running = [pool.submit(worker.run) for worker in self.workers]
        pool.shutdown(wait=False)
        self.await_progress()

    def stop(self) -> None:
        self.stopping.set()
        running, self.running = self.running, []
        for future in running:
            future.result()

    def await_progress(self) -> None:
        """Waits until each worker has made a whole transfer from now on."""
        goals = {worker: worker.transfers + 2 for worker in self.workers}

        def has_progressed() -> bool:
            for future in self.running:
                if future.done():
                    future.result()
            return all(worker.transfers >= goal for worker, goal in goals.items())

        until(has_progressed, "a transfer by each worker")

    @contextlib.contextmanager
    def allowing(self, *codes: str, through_proxy: bool = False) -> Iterator[None]:
        """Lets the workers get these errors. By default, a proxy must hide them."""
        for worker in self.workers[1:] if self.has_proxy and not through_proxy else self.workers:
            worker.allowed = codes
        yield
        self.await_progress()
        for worker in self.workers:
            worker.allowed = ()

    def checkpoint(self) -> Checkpoint:
        """The writes that a backup must have if it starts now."""
        return self.products.copy(), self.ledger.copy()

    def await_replication(self, cluster: Cluster) -> None:
        """Waits until every node returns the products that have been acknowledged so far."""
        keys = list(self.products)
        values = [key.removeprefix("product:") for key in keys]
        for node in cluster.nodes:
            until(lambda it=node: it.ask("MGET", *keys) == values, f"every acknowledged write on {node.name}")

    def verify(self, cluster: Cluster) -> None:
        """Checks the data of a stopped application through every node."""
        self.await_replication(cluster)
        for node in cluster.nodes:
            with node.one() as client:
                ledger = set(client.smembers(LEDGER))
                assert not self.ledger - ledger, "acknowledged transfers are lost"
                assert client.mget(DEBIT, CREDIT) == [str(-len(ledger)), str(len(ledger))]
