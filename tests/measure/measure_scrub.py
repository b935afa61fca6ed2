"""Measures what a scrub with the default settings costs a leader with one follower and a million keys.

    python3 tests/measure/measure_scrub.py target/dist/trefoil

Both servers run on the first core, and `trefoil bench` on the last.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import time
from pathlib import Path

from measure_json import CORES, Server, started

OFF, DEFAULT = "0", "86400"


def bench(server: Server, *options: object) -> bytes:
    words = [server.binary, "bench", "-p", server.port, "--keys", 1_000_000, *options]
    return subprocess.run(list(map(str, words)), check=True, capture_output=True).stdout


def cpu_percent(server: Server, seconds: int) -> float:
    def used() -> float:
        tasks = Path(f"/proc/{server.pid}/task").iterdir()
        return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9

    before = used()
    time.sleep(seconds)
    return (used() - before) / seconds * 100


def files_percent(server: Server) -> int:
    return int(re.search(rb"scrub_files:.*?percent=(\d+)", server.ask("INFO", "persistence"))[1])


def p99_us(server: Server) -> float:
    report = json.loads(bench(server, "--json", "--command", "get", "--rate", 10_000, "--seconds", 5))
    return float(report["latency_us"]["p99"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=9)
    args = parser.parse_args()
    os.sched_setaffinity(0, CORES[-1:])
    with started(args.binary) as leader, started(args.binary) as follower:

        def scrub_every(seconds: str) -> None:
            for server in (leader, follower):
                server.ask("CONFIG", "SET", "scrub-interval", seconds)

        scrub_every(OFF)
        follower.ask("REPLICAOF", "127.0.0.1", str(leader.port))
        bench(leader, "--preload", "--preload-only")
        leader.ask("SAVE")
        time.sleep(10)
        # The empty node has finished a pass, so the next one is not due for hours.
        scrub_every("1")
        while not files_percent(leader):
            time.sleep(0.1)
        # A minute includes one round of the comparison with the follower.
        for interval, seconds in ((OFF, 20), (DEFAULT, 60)):
            scrub_every(interval)
            print(f"scrub-interval {interval}: {cpu_percent(leader, seconds):.2f}% of a core when idle", flush=True)
        samples: dict[str, list[float]] = {OFF: [], DEFAULT: []}
        for interval in [OFF, DEFAULT] * args.rounds:
            scrub_every(interval)
            samples[interval].append(p99_us(leader))
        for interval, values in samples.items():
            print(f"scrub-interval {interval}: p99 of GET {statistics.median(values):.0f} us, from {sorted(values)}")
        assert files_percent(leader), "the pass has ended during the measurement"


if __name__ == "__main__":
    main()
