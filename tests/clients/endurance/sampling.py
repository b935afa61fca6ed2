"""Measures one node from /proc, its data directory and a client's connection."""

import contextlib
import dataclasses
import os
import re
import time
from pathlib import Path

from clusters import Node
from raw_resp import Closed

from .nodes import Connection
from .verdict import Sample


def numbers(text: str) -> dict[str, int]:
    """The numeric fields of INFO or of /proc/PID/status."""
    return {name: int(value) for name, value in re.findall(r"^(\w+):[ \t]*(\d+)", text, re.MULTILINE)}


def allocated_bytes(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total


class Sampler:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.samples: list[Sample] = []
        # The most file-backed memory of each process, which the kernel's high-water mark includes.
        self.mapped_kb: dict[int, int] = {}

    def take(self, seconds: float, progress: float) -> None:
        pid = self.node.process.pid
        try:
            status = numbers(Path(f"/proc/{pid}/status").read_text())
            descriptors = len(os.listdir(f"/proc/{pid}/fd"))
            rss = status["RssAnon"] << 10
        except (OSError, KeyError):
            # The process has exited. The driver knows whether it should have.
            return
        self.mapped_kb[pid] = max(self.mapped_kb.get(pid, 0), status["RssFile"] + status["RssShmem"])
        peak = max(rss, (status["VmHWM"] - self.mapped_kb[pid]) << 10)
        disk = allocated_bytes(self.node.data)
        sample = Sample(round(seconds, 2), round(progress, 4), pid, rss, peak, disk, descriptors, status["Threads"])
        with contextlib.suppress(OSError, Closed):
            sample = self.probe(sample)
        self.samples.append(sample)

    def probe(self, sample: Sample) -> Sample:
        """Uses a new connection each time, to reach every worker."""
        with contextlib.closing(Connection(self.node)) as connection:
            info = numbers(connection.pipeline([("INFO", "memory", "stats")])[0].decode())
            key, begun = f"probe:{self.node.folder.name}", time.monotonic()
            replies = connection.pipeline([("SET", key, 1), ("GET", key)])
            latency_ms = round((time.monotonic() - begun) * 1_000, 2)
        return dataclasses.replace(
            sample,
            used_memory=info.get("used_memory"),
            evicted_keys=info.get("evicted_keys"),
            latency_ms=None if any(reply.startswith(b"-") for reply in replies) else latency_ms,
        )
