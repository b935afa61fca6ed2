"""Turns the samples of a run into a summary table and a list of failures."""

from . import verdict
from .verdict import MB, Sample, quantile

COLUMNS = ["node", "settled MB", "peak MB", "used MB", "disk MB", "fds", "threads", "p50 ms", "p99 ms", "growth"]


class Report:
    def __init__(self, nodes: dict[str, list[Sample]], progress: float, maxmemory: int, is_merging: bool) -> None:
        self.targets = {
            "settled": verdict.settled_target(maxmemory),
            "peak": verdict.peak_target(maxmemory, is_merging),
        }
        self.maxmemory = maxmemory
        self.failures: list[str] = []
        self.missed_targets: list[str] = []
        self.is_too_short = False
        self.rows = [COLUMNS, ["target", *(f"{value / MB:.0f}" for value in [*self.targets.values(), maxmemory])]]
        self.rows += [self.check_node(name, samples, progress) for name, samples in nodes.items()]
        is_full = any((one.used_memory or 0) > 0.9 * maxmemory for samples in nodes.values() for one in samples)
        if not is_full and not self.is_too_short:
            self.failures.append("no node reached maxmemory: raise --rate or lower --maxmemory")

    def check_node(self, name: str, samples: list[Sample], progress: float) -> list[str]:
        """Records the node's failures, and returns its row."""

        def level(field: str, fraction: float = 1) -> float:
            return quantile((value for one in samples if (value := getattr(one, field)) is not None), fraction)

        measured = {"settled": verdict.settled_rss(samples), "peak": level("peak_rss")}
        for kind, value in measured.items():
            if value > (target := self.targets[kind]):
                self.missed_targets.append(f"{name}: {kind} RSS is {value / MB:.1f} MB, above {target / MB:.1f} MB")
        if parts := verdict.split(samples, progress):
            resources = verdict.growing(parts, self.maxmemory)
            self.failures += [f"{name}: unbounded growth of {resource}" for resource in resources]
            growth = ",".join(resources) or "none"
        else:
            self.is_too_short, growth = True, "unknown"
        sizes = [value / MB for value in (*measured.values(), level("used_memory"), level("disk"))]
        cells = [f"{value:.0f}" for value in (*sizes, level("descriptors"), level("threads"))]
        return [name, *cells, *(f"{level('latency_ms', fraction):.1f}" for fraction in (0.5, 0.99)), growth]

    def table(self) -> list[str]:
        return [" ".join([f"{name:<7}", *(f"{cell:>10}" for cell in cells)]) for name, *cells in self.rows]
