"""Measures the CPU that an open console costs, and how soon it shows a failover.

PYTHONPATH=tests/clients SERVER_UNDER_TEST=path/to/trefoil python tests/measure/measure_console.py
"""

import contextlib
import pathlib
import random
import shutil
import statistics
import tempfile
import time

from clusters import until
from deployments import Deployment, deploy
from playwright.sync_api import Browser, sync_playwright

SECONDS = 20
FAILOVERS = 8


def cpu_seconds(pids: list[int]) -> float:
    """CPU time of whole processes, from their POSIX CPU clocks (see clock_getcpuclockid)."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            total += time.clock_gettime(~pid << 3 | 2)
    return total


def percent_of_a_core(browser: Browser, world: Deployment) -> list[float]:
    """The CPU use of the entry node, of all nodes and of the browser."""
    processes = browser.new_browser_cdp_session().send("SystemInfo.getProcessInfo")["processInfo"]
    groups = [[world.entry.process.pid], [node.process.pid for node in world.nodes], [one["id"] for one in processes]]
    before = [cpu_seconds(pids) for pids in groups]
    time.sleep(SECONDS)
    return [100 * (cpu_seconds(pids) - start) / SECONDS for pids, start in zip(groups, before, strict=True)]


def measure_cpu(browser: Browser, world: Deployment, mode: str) -> None:
    with contextlib.closing(browser.new_page()) as page:
        time.sleep(5)
        closed = percent_of_a_core(browser, world)
        page.goto(f"http://{world.entry.options['http']}/")
        page.wait_for_selector("#overview h1")
        time.sleep(5)
        opened = percent_of_a_core(browser, world)
    for name, without, with_console in zip(("serving node", "all nodes", "browser"), closed, opened, strict=True):
        print(f"{mode}, {name}: {without:.2f}% of a core without the console, {with_console:.2f}% with it")


def failover_seconds(browser: Browser, world: Deployment) -> float:
    """The time from kill -9 of the leader until a follower's console lists the failover."""
    leader = until(lambda: next((node for node in world.nodes if node.info()["role"] == "master"), None))
    watched = random.choice([node for node in world.nodes if node is not leader])
    leader.ask("INCR", "failovers")
    with contextlib.closing(browser.new_page()) as page:
        page.goto(f"http://{watched.options['http']}/")
        page.wait_for_selector("#overview .health.good", timeout=60_000)
        known = page.locator("#failovers li").count()
        time.sleep(2 + random.random())
        start = time.monotonic()
        leader.kill()
        until(lambda: page.locator("#failovers li").count() > known, "a failover")
        seconds = time.monotonic() - start
    leader.restart()
    return seconds


def main() -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu"])
        for mode in ("follower", "sharded"):
            with tempfile.TemporaryDirectory() as folder, deploy(mode, pathlib.Path(folder)) as world:
                measure_cpu(browser, world, mode)
        unlimited = {"failover_per_minute_max": 0}
        with tempfile.TemporaryDirectory() as folder, deploy("follower", pathlib.Path(folder), **unlimited) as world:
            times = sorted(failover_seconds(browser, world) for _ in range(FAILOVERS))
        print(f"failover shown after {times[0]:.2f} to {times[-1]:.2f} s, median {statistics.median(times):.2f} s")


if __name__ == "__main__":
    main()
