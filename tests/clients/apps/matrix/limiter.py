"""Fixed-window rate limiters, with a thread on each node. Usage: limiter.py script|counter

In a unit, all threads use up one user's limit at once. Then one thread clears another user's count while the others
add to it, and that count must still end with its window.
"""

import contextlib
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import limits
import redis
from journal import URLS, record, seen, serve

LIMIT, ATTEMPTS = 3, 5
LONG_SECONDS, SHORT_SECONDS = 3_600, 1


class ScriptLimiter:
    """The `limits` package, which Flask-Limiter and SlowAPI use."""

    def __init__(self, url: str) -> None:
        self.storage = limits.storage.RedisStorage(url)
        self.strategy = limits.strategies.FixedWindowRateLimiter(self.storage)

    def hit(self, user: str, seconds: int) -> bool:
        return self.strategy.hit(limits.RateLimitItemPerSecond(LIMIT, seconds), user)

    def count(self, user: str, seconds: int) -> int:
        return self.storage.get(limits.RateLimitItemPerSecond(LIMIT, seconds).key_for(user))

    def clear(self, user: str, seconds: int) -> None:
        self.strategy.clear(limits.RateLimitItemPerSecond(LIMIT, seconds), user)


class CounterLimiter:
    """The usual hand-written limiter."""

    def __init__(self, url: str) -> None:
        self.client = redis.Redis.from_url(url)

    def hit(self, user: str, seconds: int) -> bool:
        count = self.client.incr(f"hits:{seconds}:{user}")
        if count == 1:
            self.client.expire(f"hits:{seconds}:{user}", seconds)
        return count <= LIMIT

    def count(self, user: str, seconds: int) -> int:
        return int(self.client.get(f"hits:{seconds}:{user}") or 0)

    def clear(self, user: str, seconds: int) -> None:
        self.client.delete(f"hits:{seconds}:{user}")


Limiter = ScriptLimiter | CounterLimiter
limiters = [{"script": ScriptLimiter, "counter": CounterLimiter}[sys.argv[1]](url) for url in URLS]


def race(action: Callable[[Limiter], object]) -> None:
    start = threading.Barrier(len(limiters))

    def run(limiter: Limiter) -> None:
        start.wait()
        action(limiter)

    with ThreadPoolExecutor(len(limiters)) as pool:
        list(pool.map(run, limiters))


def watch(unit: int, outcome: str, seconds: int, count: int) -> None:
    """Records the outcome once all nodes have this count for the unit's user."""
    while True:
        time.sleep(SHORT_SECONDS)
        with contextlib.suppress(redis.RedisError):
            if all(limiter.count(str(unit), seconds) == count for limiter in limiters):
                return seen(unit, outcome)


def use_up(unit: int) -> None:
    answers: list[bool] = []
    try:
        race(lambda limiter: answers.extend(limiter.hit(str(unit), LONG_SECONDS) for _ in range(ATTEMPTS)))
    finally:
        record("allowed", unit=unit, count=sum(answers), limit=LIMIT)


def submit(unit: int) -> list[str]:
    use_up(unit)
    user, first = str(unit), limiters[0]
    first.hit(user, SHORT_SECONDS)
    # The race needs a count that the other nodes have.
    deadline = time.monotonic() + SHORT_SECONDS
    while not all(limiter.count(user, SHORT_SECONDS) for limiter in limiters) and time.monotonic() < deadline:
        time.sleep(0.005)
    race(lambda limiter: (limiter.clear if limiter is first else limiter.hit)(user, SHORT_SECONDS))
    for watched in (("counted", LONG_SECONDS, ATTEMPTS * len(limiters)), ("reset", SHORT_SECONDS, 0)):
        threading.Thread(target=watch, args=(unit, *watched), daemon=True).start()
    return ["counted", "reset"]


serve(submit)
