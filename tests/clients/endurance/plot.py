"""Writes the samples of a run as CSV and as an SVG plot."""

import csv
import dataclasses
import itertools
from pathlib import Path

from .verdict import MB, Sample

PANELS = [
    ("rss", "Anonymous RSS, MB", MB),
    ("used_memory", "used_memory, MB", MB),
    ("disk", "Data directory, MB", MB),
    ("descriptors", "File descriptors", 1),
    ("threads", "Threads", 1),
    ("latency_ms", "Latency of SET and GET, ms", 1),
]
COLORS = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"]
WIDTH, HEIGHT, MARGIN, TICKS = 900, 140, 60, 4


def write_csv(path: Path, nodes: dict[str, list[Sample]]) -> None:
    with path.open("w", newline="") as file:
        rows = csv.writer(file)
        rows.writerow(["node", *(field.name for field in dataclasses.fields(Sample))])
        rows.writerows([name, *dataclasses.astuple(one)] for name, samples in nodes.items() for one in samples)


def label(x: float, y: float, text: str, anchor: str = "start", color: str = "black") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{color}">{text}</text>'


def line(points: list[tuple[float, float]], color: str, dashes: str = "none") -> str:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{color}" stroke-dasharray="{dashes}"/>'


def panel(series: list[list[tuple[float, float]]], marks: dict[str, float], end: float, unit: int) -> list[str]:
    top = 1.1 * max([unit, *marks.values(), *(value for points in series for _, value in points)])
    shapes = []
    for share in (tick / TICKS for tick in range(TICKS + 1)):
        y = HEIGHT * (1 - share)
        shapes += [line([(0, y), (WIDTH, y)], "#ddd"), label(-6, y + 4, f"{top * share / unit:.0f}", "end")]
        shapes.append(label(WIDTH * share, HEIGHT + 16, f"{end * share:.0f} s", "middle"))
    for name, value in marks.items():
        y = HEIGHT * (1 - value / top)
        shapes += [line([(0, y), (WIDTH, y)], "black", "6"), label(WIDTH + 6, y + 4, name)]
    for points, color in zip(series, itertools.cycle(COLORS)):
        shapes.append(line([(WIDTH * at / end, HEIGHT * (1 - value / top)) for at, value in points], color))
    return shapes


def write_svg(
    path: Path, nodes: dict[str, list[Sample]], marks: dict[str, dict[str, float]], restarts: list[float]
) -> None:
    """`marks` has the named horizontal lines for each field of the samples."""
    end = max([1, *(one.seconds for samples in nodes.values() for one in samples)])
    size = f'width="{WIDTH + 3 * MARGIN}" height="{len(PANELS) * (HEIGHT + MARGIN) + MARGIN}"'
    shapes = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">']
    shapes += [f'<rect {size} fill="white"/>', label(MARGIN + WIDTH, 20, "Dotted lines are restarts", "end")]
    shapes += [label(MARGIN + 80 * at, 20, name, color=COLORS[at % len(COLORS)]) for at, name in enumerate(nodes)]
    for row, (field, title, unit) in enumerate(PANELS):
        series = [
            [(one.seconds, getattr(one, field)) for one in samples if getattr(one, field) is not None]
            for samples in nodes.values()
        ]
        shapes += [f'<g transform="translate({MARGIN},{MARGIN + row * (HEIGHT + MARGIN)})">', label(0, -8, title)]
        shapes += [line([(WIDTH * at / end, 0), (WIDTH * at / end, HEIGHT)], "gray", "2") for at in restarts]
        shapes += [*panel(series, marks.get(field, {}), end, unit), "</g>"]
    path.write_text("\n".join([*shapes, "</svg>\n"]))
