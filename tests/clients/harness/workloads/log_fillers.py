"""Writes enough data to fill segments of a node's log, or to make it drop the first ones."""

import random

from clusters import until


def outgrow_the_log(server):
    """Writes more than one log segment and takes a snapshot, after which only a slot keeps that segment."""
    with server.one() as client:
        for _ in range(70):
            client.set("ballast", random.randbytes(1 << 20))
    until(lambda: server.ask("SAVE"), "a snapshot")


def write_filler(one, megabytes, key="filler"):
    with one.one() as client:
        for _ in range(megabytes):
            client.set(key, bytes(1 << 20))


def drop_early_log(leader):
    first = leader.files("wal-")[0]
    for _ in range(70):
        leader.ask("SET", "filler", bytes(1 << 20))
    leader.ask("DEL", "filler")
    until(lambda: leader.ask("SAVE") and first not in leader.files("wal-"), "a log that begins later")


def fill_until_the_log_is_gone(leader, count):
    """Writes values of 256 KiB that can't be made shorter, more than a file of the log, and takes a snapshot."""
    rng = random.Random(4)
    client = leader.one()
    first = leader.files("wal-")[0]
    for _ in range(1 + 300 // count):
        for at in range(count):
            client.set(f"random:{at}", rng.randbytes(256 << 10))
    client.bgsave()
    until(lambda: leader.info("persistence")["rdb_bgsave_in_progress"] == 0)
    until(lambda: first not in leader.files("wal-"), "a log that begins later")
