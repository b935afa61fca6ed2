"""Keeps a Valkey or Redis server equal to a Trefoil cluster, by following the changes feed."""

import argparse
import itertools
import logging
import re
import sys
import time
from typing import Any

import redis
from batch import DATABASES, Batch, call_in
from redis.backoff import NoBackoff
from redis.retry import Retry

CURSOR_DB, CURSOR_KEY = 2 * DATABASES, "cursor"
BLOCK_MS = 1_000
ACK_SECONDS = 1
TEMPORARY = re.compile(
    r"(TRYAGAIN|MASTERDOWN|CLUSTERDOWN|NOQUORUM|NOREPLICAS|UNKNOWN|UNBLOCKED|BUSY) |.*Retry in a few seconds"
)

log = logging.getLogger("mirror")


def connect(address: str) -> redis.Redis:
    """Takes HOST:PORT or a redis:// URL. The client does not retry, which could apply a batch twice."""
    url = address if "://" in address else f"redis://{address}"
    return redis.Redis.from_url(url, protocol=3, socket_timeout=30, retry=Retry(NoBackoff(), 0))


class Source:
    """The Trefoil nodes, of which one is in use at a time."""

    def __init__(self, addresses: list[str]) -> None:
        self.nodes = itertools.cycle([connect(address) for address in addresses])
        self.node = next(self.nodes)

    def changes(self, *words: Any) -> Any:
        """Runs a CHANGES subcommand, trying the nodes in turn until one can serve it."""
        while True:
            try:
                return self.node.execute_command("CHANGES", *words)
            except redis.AuthenticationError:
                raise
            except (redis.ConnectionError, redis.TimeoutError, redis.ResponseError) as error:
                # redis-py moves the error codes that it knows out of the message.
                message = f"{error.status_code or ''} {error}".strip()
                if isinstance(error, redis.ResponseError) and not TEMPORARY.match(message):
                    raise
                log.warning("%s; trying the next node", message)
            self.node = next(self.nodes)
            time.sleep(0.2)


class Mirror:
    """The copy. Its cursor is stored with the data, and is empty while a snapshot is needed."""

    def __init__(self, source: Source, valkey: redis.Redis, slot: str) -> None:
        self.source, self.valkey, self.slot = source, valkey, slot
        self.cursor: bytes | None = call_in(valkey, CURSOR_DB, "GET", CURSOR_KEY)

    def commit(self, commands: list[tuple[Any, ...]], cursor: bytes) -> None:
        """Runs the commands and stores the cursor in one transaction, so that no event is applied twice."""
        with self.valkey.pipeline() as pipe:
            pipe.immediate_execute_command("SELECT", CURSOR_DB)
            pipe.watch(CURSOR_KEY)
            if pipe.get(CURSOR_KEY) != self.cursor:
                sys.exit("the stored cursor has changed: is another mirror using this Valkey?")
            pipe.multi()
            for words in [*commands, ("SELECT", CURSOR_DB), ("SET", CURSOR_KEY, cursor)]:
                pipe.execute_command(*words)
            try:
                pipe.execute()
            except redis.ResponseError:
                # Valkey does not roll back, so the copy can no longer be trusted.
                call_in(self.valkey, CURSOR_DB, "SET", CURSOR_KEY, b"")
                raise
        self.cursor = cursor

    def change_slot(self, action: str, *arguments: bytes) -> bool:
        """Returns whether the slot exists."""
        try:
            self.source.changes("SLOT", action, self.slot, *arguments)
        except redis.ResponseError as error:
            if not str(error).startswith("NOSLOT"):
                raise
            return False
        return True

    def start_over(self) -> None:
        log.info("starting from a snapshot")
        self.commit([("FLUSHALL",)], b"")
        self.change_slot("DROP")
        self.commit([], self.source.changes("SLOT", "CREATE", self.slot, "SNAPSHOT"))

    def follow(self) -> None:
        acknowledged_at = time.monotonic()
        while True:
            cursor, events, _ = self.source.changes("READ", self.cursor, "BLOCK", BLOCK_MS)
            batch = Batch(self.valkey)
            for event in events:
                batch.add({name.decode(): value for name, value in event.items()})
            self.commit(batch.commands, cursor)
            # The slot only makes the cluster keep its log. Reads resume from the cursor in Valkey.
            if time.monotonic() - acknowledged_at >= ACK_SECONDS:
                if not self.change_slot("ACK", cursor):
                    log.warning("this node has no slot %s, so it may discard log that the mirror needs", self.slot)
                acknowledged_at = time.monotonic()

    def run(self) -> None:
        if self.cursor is None and self.valkey.info("keyspace"):
            sys.exit("this Valkey is not empty, and the mirror would erase it; use an empty one")
        if not self.cursor:
            self.start_over()
        while True:
            try:
                self.follow()
            except redis.ResponseError as error:
                if not str(error).startswith(("GAP", "LOSTBRANCH")):
                    raise
                log.warning("%s", error)
                self.start_over()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trefoil", required=True, metavar="ADDRESS,...", help="nodes, as HOST:PORT or redis:// URLs")
    parser.add_argument("--valkey", required=True, metavar="ADDRESS", help="an empty server with `databases 33`")
    parser.add_argument("--slot", default="mirror", help="the slot to create and use (default: mirror)")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    valkey = connect(options.valkey)
    if int(valkey.config_get("databases")["databases"] or 0) <= CURSOR_DB:
        sys.exit(f"start Valkey with --databases {CURSOR_DB + 1}")
    Mirror(Source(options.trefoil.split(",")), valkey, options.slot).run()


if __name__ == "__main__":
    main()
