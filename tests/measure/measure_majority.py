"""Measures the round trips and the pauses of a home that a majority elects.

PYTHONPATH=tests/clients SERVER_UNDER_TEST=path/to/trefoil python tests/measure/measure_majority.py [NODES_PER_REGION]
"""

import pathlib
import statistics
import sys
import tempfile
import time

from harness.clients.raw_client import Client
from harness.matrix.lost_regions import NAMES, PREFERRED, Regions, drawing, three_regions
from measure_homes import milliseconds

COMMANDS = {"INCR": ["INCR n"], "failed SETNX": ["SETNX n 1"], "50 INCR": ["INCR n"] * 50, "SET": ["SET k v"]}


def latencies(regions: Regions) -> None:
    for name in NAMES:
        with Client(regions.entry(name)) as client:
            medians = {
                title: statistics.median(milliseconds(client, *lines) for _ in range(15))
                for title, lines in COMMANDS.items()
            }
        print(f"from {name}:", ", ".join(f"{title} {median:.0f} ms" for title, median in medians.items()))


def pauses(regions: Regions) -> None:
    with drawing(regions) as clients:
        for fault in (regions.powered_off, regions.cut_off, regions.evacuated):
            for lost in NAMES:
                others, since = tuple(it for it in NAMES if it != lost), time.monotonic()
                with fault(lost):
                    clients.await_ids(others)
                    time.sleep(6)
                    pause, since = clients.longest_pause(others, since), time.monotonic()
                regions.await_home(PREFERRED)
                clients.await_ids()
                back = clients.longest_pause(others, since)
                print(f"{lost} {fault.__name__}: the others pause {pause:.1f} s, and {back:.1f} s on its return")


if __name__ == "__main__":
    size = int(sys.argv[1]) if len(sys.argv) > 1 else 3
    with tempfile.TemporaryDirectory() as folder, three_regions(pathlib.Path(folder), size) as started:
        latencies(started)
        pauses(started)
