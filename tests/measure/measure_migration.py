"""Measures the pause of a cutover with a million keys, as a client of a proxy sees it.

PYTHONPATH=tests/clients SERVER_UNDER_TEST=path/to/trefoil python tests/measure/measure_migration.py
"""

import concurrent.futures
import contextlib
import pathlib
import random
import subprocess
import tempfile
import threading
import time

from clusters import Node
from conftest import binary
from deployments import deploy
from harness.clusters.proxies import Proxy

KEYS = 1_000_000


def longest_write_ms(proxy: Node, stop: threading.Event) -> float:
    client, longest = proxy.one(), 0.0
    while not stop.wait(0.01):
        pipeline = client.pipeline(transaction=False)
        for _ in range(20):
            pipeline.incr(f"counter:{random.randrange(100_000)}")
        begun = time.monotonic()
        pipeline.execute()
        longest = max(longest, time.monotonic() - begun)
    return longest * 1_000


def main(stack: contextlib.ExitStack) -> None:
    def folder() -> pathlib.Path:
        return pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))

    def start(mode: str) -> list[Node]:
        return stack.enter_context(deploy(mode, folder(), scrub_interval=86_400)).nodes

    old = start("follower")
    preload = ["bench", "--port", str(old[0].port), "--preload", "--preload-only", "--keys", str(KEYS)]
    subprocess.run([binary(), *preload], check=True, capture_output=True)
    proxy = Proxy(folder(), {"cluster": f"127.0.0.1:{old[0].port}"})
    stack.callback(proxy.kill)
    for mode in ("regions", "leaderless", "follower"):
        new, stop = start(mode), threading.Event()
        stack.callback(stop.set)
        longest = concurrent.futures.ThreadPoolExecutor(1).submit(longest_write_ms, proxy, stop)
        begun = time.monotonic()
        addresses = ["--from", f"127.0.0.1:{old[0].port}", "--to", f"127.0.0.1:{new[0].port}"]
        subprocess.run([binary(), "migrate", *addresses, "--cutover"], check=True)
        took = time.monotonic() - begun
        time.sleep(1)
        stop.set()
        print(f"{mode}: {new[0].ask('DBSIZE')} keys in {took:.0f} s, longest write {longest.result():.0f} ms")
        for node in old:
            node.kill()
        old = new


if __name__ == "__main__":
    with contextlib.ExitStack() as exits:
        main(exits)
