"""redis-py's Lock. In a unit, a thread on each node takes the lock once, and all ask for it at the same time."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from journal import URLS, record, seen, serve
from redis import Redis

# After a request with an unknown outcome, the lock can be held by nobody for this long.
TTL_SECONDS = 10
HOLD_SECONDS = 0.02

clients = [Redis.from_url(url) for url in URLS]
held = threading.Lock()


def hold(unit: int, node: int, start: threading.Barrier) -> str:
    start.wait()
    # The tag puts the lock on the node that is killed.
    with clients[node].lock("{jobs}:lock", timeout=TTL_SECONDS, sleep=HOLD_SECONDS):
        if held.acquire(blocking=False):
            time.sleep(HOLD_SECONDS)
            held.release()
        else:
            record("wrong", text=f"the lock has two holders in unit {unit}")
    seen(unit, f"held on node {node}")
    return f"held on node {node}"


def submit(unit: int) -> list[str]:
    start = threading.Barrier(len(clients))
    with ThreadPoolExecutor(len(clients)) as pool:
        return list(pool.map(lambda node: hold(unit, node, start), range(len(clients))))


serve(submit)
