"""Blocked readers of streams, and the replies that they expect."""

import contextlib

import redis
from clusters import until


@contextlib.contextmanager
def blocked(server, line, waits_at=None):
    """Sends a command, waits until it blocks, and yields a function that reads its reply."""
    with (waits_at or server).client() as observer:
        before = observer.info("clients")["blocked_clients"]
        connection = redis.Connection(port=server.port, protocol=2, decode_responses=True, socket_timeout=30)
        connection.send_command(*line.split())
        until(lambda: observer.info("clients")["blocked_clients"] > before, "a blocked client")
    try:
        yield connection.read_response
    finally:
        connection.disconnect()


def entries(key, *ids):
    return [[key, [[entry, ["f", "v"]] for entry in ids]]]
