"""Checks a node's samples for unbounded growth and against the memory targets."""

import itertools
from collections.abc import Iterable
from dataclasses import dataclass

MB = 1 << 20
PARTS = 3
CYCLES_MIN = PARTS + 1
RISE_TOLERANCE = 0.05
# The rise between two parts of a run that is noise, however low the level is.
NOISE = {"rss": 3 * MB, "disk": 32 * MB, "descriptors": 4, "threads": 2}
# Partly used, spare and retained log segments, which a new node takes long to accumulate.
SEGMENTS_BYTES = 384 * MB
# Two snapshots, and the log between them.
DATA_COPIES = 4


@dataclass(frozen=True)
class Sample:
    """Sizes are in bytes. The last three fields are absent if the node did not answer."""

    seconds: float
    progress: float
    pid: int
    rss: int
    peak_rss: int
    disk: int
    descriptors: int
    threads: int
    used_memory: int | None = None
    evicted_keys: int | None = None
    latency_ms: float | None = None


def quantile(values: Iterable[float], fraction: float) -> float:
    ordered = sorted(values)
    return ordered[min(int(len(ordered) * fraction), len(ordered) - 1)] if ordered else float("nan")


def split(samples: list[Sample], progress: float) -> list[list[Sample]]:
    """The end of a run in parts of equally many whole cycles, after a warm-up. Empty if the run is too short."""
    cycles = int((progress - max(1, progress / 5)) / PARTS)
    bounds = [progress - cycles * before for before in range(PARTS, -1, -1)]
    parts = [[one for one in samples if start <= one.progress < end] for start, end in itertools.pairwise(bounds)]
    return parts if all(parts) else []


def growing(parts: list[list[Sample]], maxmemory: int) -> list[str]:
    """The resources whose median and 90th percentile both rise from each part to the next."""

    def rises(name: str, fraction: float) -> bool:
        levels = [quantile((getattr(one, name) for one in part), fraction) for part in parts]
        if name == "disk" and levels[-1] <= SEGMENTS_BYTES + DATA_COPIES * maxmemory:
            return False
        tolerance = max(NOISE[name], levels[0] * RISE_TOLERANCE)
        return all(later - earlier > tolerance for earlier, later in itertools.pairwise(levels))

    has_restarted = len({one.pid for part in parts for one in part}) > 1
    return [name for name in (["disk"] if has_restarted else NOISE) if rises(name, 0.5) and rises(name, 0.9)]


def settled_rss(samples: list[Sample]) -> float:
    """The upper quartile of the last third. The median would be lowered by the time after each mass delete."""
    return quantile((one.rss for one in samples[len(samples) * 2 // 3 :]), 0.75)


def settled_target(maxmemory: int) -> float:
    return 1.25 * maxmemory + 30 * MB


def peak_target(maxmemory: int, is_merging: bool) -> float:
    """The limit from which a node derives `maxmemory`. See crates/server/src/limits/memory.rs."""
    return maxmemory / (0.45 if is_merging else 0.70) + 32 * MB
