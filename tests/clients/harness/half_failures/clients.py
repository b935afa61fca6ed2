"""Clients that keep working through a fault, and check every answer against what they have been told before."""

import collections
import itertools
import os
import threading
import time

import redis
from clusters import BRIEF

from harness.half_failures.hosts import Host

# Three times the longest wait that the default timeouts allow: `forward-timeout` and then `leader-wait`.
HUNG_SECONDS = 45
PAUSE_SECONDS = 0.1
LARGE_BYTES = 5_000


class Client(threading.Thread):
    """Repeats `round` on one connection."""

    def __init__(self, entry: Host, name: str) -> None:
        super().__init__(name=f"{name} on {entry.name}", daemon=True)
        self.entry, self.key = entry, f"{name}:{entry.name}"
        self.connection = redis.Connection(entry.address, entry.port, socket_timeout=HUNG_SECONDS, **BRIEF)
        self.stop = threading.Event()
        self.failure: BaseException | None = None
        # The rounds that have ended, and how many of the last ones had no error.
        self.rounds = self.good_rounds = 0
        self.longest_wait, self.errors = 0.0, collections.Counter()

    def run(self) -> None:
        try:
            for number in itertools.count():
                errors = self.errors.total()
                self.round(number)
                self.good_rounds = self.good_rounds + 1 if self.errors.total() == errors else 0
                self.rounds += 1
                if self.stop.wait(PAUSE_SECONDS):
                    return
        except BaseException as failure:
            self.failure = failure

    def round(self, number: int) -> None:
        raise NotImplementedError

    def call(self, *words: object) -> tuple[str, object]:
        """Returns "ok" and the reply, or "refused" if the command has not run, or "unknown"."""
        begun = time.monotonic()
        try:
            self.connection.send_command(*words)
            return "ok", self.connection.read_response()
        except redis.TimeoutError as error:
            raise AssertionError(f"{self.name}: {words[0]} hangs") from error
        except (redis.ResponseError, redis.ConnectionError) as error:
            assert "internal error" not in str(error)
            self.errors[f"{words[0]}: {type(error).__name__} {str(error)[:70]}"] += 1
            is_refusal = isinstance(error, redis.ResponseError | redis.BusyLoadingError)
            return "refused" if is_refusal and not str(error).startswith("UNKNOWN") else "unknown", None
        finally:
            self.longest_wait = max(self.longest_wait, time.monotonic() - begun)


class Writer(Client):
    """Counts, writes a value that needs full packets, and queues a job."""

    def __init__(self, entry: Host) -> None:
        super().__init__(entry, "writer")
        # The counter's last known value, and the increments that may have run beside the acknowledged ones.
        self.count = self.acknowledged = self.unknown = 0
        self.jobs: dict[bytes, str] = {}

    def round(self, number: int) -> None:
        assert self.call("PING") == ("ok", b"PONG") or self.entry.is_proxy, self.name
        outcome, count = self.call("INCR", self.key)
        self.acknowledged += outcome == "ok"
        self.unknown += outcome == "unknown"
        if outcome == "ok":
            self.check_count(count, self.count + 1)
        outcome, count = self.call("GET", self.key)
        if outcome == "ok":
            self.check_count(int(count or 0), self.count)
        self.call("SET", f"{self.key}:large", os.urandom(LARGE_BYTES))
        job = f"{self.key}:{number}".encode()
        self.jobs[job], _ = self.call("LPUSH", "jobs", job)

    def check_count(self, count: int, least: int) -> None:
        assert least <= count <= self.acknowledged + self.unknown, (self.name, count, vars(self))
        self.count = count


class Reader(Client):
    """Reads a key that nobody writes."""

    def __init__(self, entry: Host) -> None:
        super().__init__(entry, "reader")

    def round(self, _number: int) -> None:
        outcome, value = self.call("GET", "constant")
        assert outcome != "ok" or value == b"1", self.name


class Worker(Client):
    """Takes jobs. It counts the pops that may have taken one without delivering it."""

    def __init__(self, entry: Host) -> None:
        super().__init__(entry, "worker")
        self.jobs: list[bytes] = []
        self.unknown = 0
        # On a node that is cut off, a pop in doubt waits for the end of the outage.
        self.connection.socket_timeout = None

    def round(self, _number: int) -> None:
        for _ in range(4):
            outcome, popped = self.call("BRPOP", "jobs", 1)
            self.unknown += outcome == "unknown"
            if not popped:
                return
            self.jobs.append(popped[1])


class NewWorker(Client):
    """Polls an empty queue once. No earlier pop of its own is in doubt, so it must not wait for the fault to end."""

    def __init__(self, entry: Host) -> None:
        super().__init__(entry, "new worker")
        self.stop.set()

    def round(self, _number: int) -> None:
        assert self.call("BRPOP", "empty", 1)[1] is None


def check_jobs(writers: list[Writer], workers: list[Worker], left: list[bytes]) -> None:
    """Each acknowledged job was delivered once or is `left`, and no refused one was."""
    pushed = {job: outcome for writer in writers for job, outcome in writer.jobs.items()}
    taken = collections.Counter(job for worker in workers for job in worker.jobs) + collections.Counter(left)
    assert [job for job, count in taken.items() if count > 1 or pushed[job] == "refused"] == []
    missing = [job for job, outcome in pushed.items() if outcome == "ok" and job not in taken]
    assert len(missing) <= sum(worker.unknown for worker in workers), missing
