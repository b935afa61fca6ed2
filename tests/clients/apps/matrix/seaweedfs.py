"""SeaweedFS, a Go program that keeps its file tree in Redis through go-redis. Usage: seaweedfs.py plain|cluster

Each node has its own filer. In a unit, every filer writes two files into one new folder and deletes one of them. All
filers must then list and read exactly the remaining files. Files this small are stored in Redis with their metadata.
"""

import contextlib
import http.client
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import tools
from journal import URLS, seen, serve
from ports import BLOCKS, claim_blocks, is_free

POLL_SECONDS = 0.2
# SeaweedFS expects a server's gRPC port at this distance from its HTTP port.
GRPC_OFFSET = 10_000
# Both kinds of client can run on one cluster at the same time.
ROOT = f"/{sys.argv[1]}"
STORES = {
    "plain": '[redis2]\nenabled = true\naddress = "{}"\n',
    "cluster": '[redis_cluster2]\nenabled = true\naddresses = ["{}"]\n',
}


def http_ports() -> Iterator[int]:
    """Free ports whose gRPC ports are claimed too."""
    for block in claim_blocks(range(BLOCKS.start, BLOCKS.stop - GRPC_OFFSET, BLOCKS.step)):
        # Another process may have the second block.
        with contextlib.suppress(RuntimeError):
            next(claim_blocks(range(block.start + GRPC_OFFSET, block.stop + GRPC_OFFSET, BLOCKS.step)))
            yield from (port for port in block if is_free(port) and is_free(port + GRPC_OFFSET))


ports = http_ports()


class Filer:
    def __init__(self, name: str, url: str) -> None:
        self.name, self.port = name, next(ports)
        folder = Path(os.environ["JOURNAL"]).with_name(name)
        folder.mkdir()
        (folder / "filer.toml").write_text(STORES[sys.argv[1]].format(urlsplit(url).netloc))
        words = [tools.program("weed"), "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
        words += [f"-master.port={next(ports)}", "-master.telemetry=false", "-master.peers=none", "-volume=false"]
        words += ["-filer", f"-filer.port={self.port}", "-filer.localSocket=filer.sock", "-filer.saveToFilerLimit=1024"]
        self.process = subprocess.Popen(words, cwd=folder, env={"HOME": str(folder)}, stdin=subprocess.DEVNULL)

    def request(self, method: str, path: str, body: str | None = None) -> str:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request(method, path, body, {"Accept": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise OSError(f"{method} {path} on {self.name}: {response.status} {text}")
        return text

    def is_ready(self) -> bool:
        assert self.process.poll() is None, f"{self.name} has exited"
        return bool(self.request("GET", "/"))

    def write(self, unit: int) -> None:
        path = f"{ROOT}/{unit}/{self.name}"
        self.request("PUT", f"{path}.tmp", "temporary")
        self.request("PUT", path, self.name)
        self.request("DELETE", f"{path}.tmp")

    def read(self, unit: int) -> list[str]:
        entries = json.loads(self.request("GET", f"{ROOT}/{unit}/"))["Entries"] or []
        return [self.request("GET", entry["FullPath"]) for entry in entries]


def poll(condition: Callable[[], bool]) -> None:
    while True:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(POLL_SECONDS)


def watch(unit: int) -> None:
    poll(lambda: all(filer.read(unit) == [it.name for it in filers] for filer in filers))
    seen(unit, "listed")


def submit(unit: int) -> list[str]:
    with ThreadPoolExecutor(len(filers)) as pool:
        list(pool.map(lambda filer: filer.write(unit), filers))
    threading.Thread(target=watch, args=(unit,), daemon=True).start()
    return ["listed"]


filers = [Filer(f"filer-{number}", url) for number, url in enumerate(URLS)]
poll(lambda: all(filer.is_ready() for filer in filers))
serve(submit)
