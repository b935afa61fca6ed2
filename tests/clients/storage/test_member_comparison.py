"""The continuous comparison between members that agree. test_repair.py has those that differ."""

import contextlib
import itertools
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import SlowLink, hang_up, node, pairs, until  # noqa: F401
from conftest import free_port
from harness.clusters.founding import wait_linked
from harness.clusters.home_rules import set_default
from harness.clusters.member_checks import compare_members, member_check

pytestmark = pytest.mark.trefoil


class DistantLink(SlowLink):
    """A link with a round trip of 150 ms."""

    def __init__(self):
        super().__init__(0)
        self.target = free_port()

    def pump(self, source, sink, _slow):
        in_flight = queue.SimpleQueue()

        def deliver():
            with contextlib.suppress(OSError):
                for due, data in iter(in_flight.get, None):
                    time.sleep(max(0, due - time.monotonic()))
                    sink.sendall(data)
            hang_up(source, sink)

        threading.Thread(target=deliver, daemon=True).start()
        with contextlib.suppress(OSError):
            while data := source.recv(64 << 10):
                in_flight.put((time.monotonic() + 0.075, data))
        in_flight.put(None)


@pytest.fixture
def regions(node):
    with contextlib.closing(DistantLink()) as eu, contextlib.closing(DistantLink()) as us:
        shared = {"regions": f"eu=127.0.0.1:{eu.port},us=127.0.0.1:{us.port}", "scrub_interval": 0}
        nodes = [node(region=name, peer=f"127.0.0.1:{it.target}", **shared) for name, it in [("eu", eu), ("us", us)]]
        wait_linked(nodes)
        set_default(nodes, "LOCAL")
        yield nodes


def write(nodes, stop):
    """Keeps one stripe busy with increments, deletes and expiries in both regions."""
    clients = itertools.cycle([one.one() for one in nodes])
    for turn in itertools.takewhile(lambda _: not stop.wait(0.02), itertools.count()):
        batch = next(clients).pipeline(transaction=False).incr(f"{{tag}}{turn % 499}")
        batch.set(f"{{tag}}brief{turn}", 1, px=100).delete(f"{{tag}}{500 + turn}").execute()


def test_distant_regions_are_verified_during_writes_but_not_while_one_lags(regions):
    eu, us = regions
    eu.one().mset({"long": "x" * 200_000, **{f"{{tag}}{at}": at for at in range(3_000)}})
    us.one().sadd("large", *range(3_000))
    until(lambda: all(one.one().dbsize() == 3_002 for one in regions), "replication")
    assert member_check(eu)["state"] == "pending"

    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        writer, verify = pool.submit(write, regions, stop), pool.submit(eu.ask, "REPLICATION", "VERIFY")
        try:
            until(lambda: int(us.one().get("{tag}20")) > 20, "the first writes")
            checks = compare_members(eu, us)
        finally:
            stop.set()
        writer.result()
    assert [check["state"] for check in checks] == ["verified"] * 2, checks
    row = pairs(verify.result()[0])
    assert row["same-stripes"] + row["busy-stripes"] == 1_024 and row["busy-stripes"] <= 3, row

    us.ask("CLIENT", "PAUSE", 240_000, "WRITE")
    eu.one(db=7).set("new", 1)
    (check,) = compare_members(eu)
    assert check["unverified"].startswith('not fully compared with "us"'), check
    assert (check["found"], check["verified-at-ms"]) == (0, checks[0]["verified-at-ms"])
    us.ask("CLIENT", "UNPAUSE")
    eu.ask("CONFIG", "SET", "scrub-interval", 1)
    until(lambda: member_check(eu)["state"] == "verified", "a scheduled pass")
