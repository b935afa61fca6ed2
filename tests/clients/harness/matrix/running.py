"""One application while it runs: its processes, and the journal in which they record outcomes.

A program gets its nodes in REDIS_URLS, its own name in PROGRAM, and the cell's set-ups in SETUPS. A producer reads
the numbers of *units* of work from standard input. All programs append JSON lines to the file JOURNAL, so that no
outcome depends on the store under test:

| `event` | Fields | Meaning |
|---|---|---|
| `ready` | | The program has started. |
| `accepted` | `unit`, `outcomes` | The library took the unit, so each of these outcomes must follow once. |
| `failed` | `unit`, `error` | The library raised an error instead. |
| `seen` | `unit`, `outcome` | A job has run, or a message has arrived. |
| `allowed` | `unit`, `count`, `limit` | A rate limiter let so many requests pass. |
| `wrong` | `text` | Something happened that is never allowed. |
"""

import collections
import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import tools
from clusters import Node, until
from tools import APPS

from .cells import Cell, Verdict

PROGRAMS = APPS / "matrix"
WAIT_SECONDS = 90
QUOTED_LINES = 25


class Journal:
    """The events so far. It knows nothing about processes."""

    def __init__(self) -> None:
        self.ready: set[str] = set()
        self.accepted: dict[int, list[str]] = {}
        self.failed: dict[int, str] = {}
        # For each unit and outcome, the programs that saw it.
        self.seen: dict[int, dict[str, list[str]]] = collections.defaultdict(lambda: collections.defaultdict(list))
        self.allowed: dict[int, tuple[int, int]] = {}
        self.wrong: list[str] = []

    def add(self, event: dict[str, Any]) -> None:
        match event["event"]:
            case "ready":
                self.ready.add(event["by"])
            case "accepted":
                self.accepted[event["unit"]] = event["outcomes"]
            case "failed":
                self.failed[event["unit"]] = event["error"]
            case "seen":
                self.seen[event["unit"]][event["outcome"]].append(event["by"])
            case "allowed":
                self.allowed[event["unit"]] = (event["count"], event["limit"])
            case _:
                self.wrong.append(event["text"])

    def is_complete(self, unit: int) -> bool:
        return unit in self.accepted and all(self.seen[unit][outcome] for outcome in self.accepted[unit])

    def active(self, units: Iterable[int]) -> set[str]:
        """The programs that have seen an outcome of these units."""
        return {name for unit in units for names in self.seen[unit].values() for name in names}

    def repeated(self) -> list[int]:
        return [unit for unit, seen in self.seen.items() if any(len(names) > 1 for names in seen.values())]

    def missing(self, units: Iterable[int]) -> dict[int, list[str]]:
        """The outcomes that these units still lack, unless they have failed."""
        return {
            unit: [outcome for outcome in self.accepted.get(unit, ["accepted"]) if not self.seen[unit][outcome]]
            for unit in units
            if unit not in self.failed and not self.is_complete(unit)
        }

    def violations(self, cell: Cell, disturbed: range) -> list[str]:
        """What has gone wrong for good. Only the `disturbed` units can have been in flight at the kill."""
        excused = range(0) if cell.verdict is Verdict.EXACT else disturbed
        found = self.wrong + [f"unit {unit} failed: {why}" for unit, why in self.failed.items() if unit not in excused]
        repeated = self.repeated()
        # A job from before the kill is repeated if the kill came before its acknowledgement.
        if len(repeated) > cell.allowance.repeated or any(unit >= excused.stop for unit in repeated):
            found += [f"unit {unit} was repeated: {dict(self.seen[unit])}" for unit in repeated]
        for unit, (count, limit) in self.allowed.items():
            if count > limit or (count < limit and unit in self.accepted):
                found.append(f"unit {unit} allowed {count} requests with a limit of {limit}")
        return found

    def is_settled(self, cell: Cell, disturbed: range, units: range) -> bool:
        """Whether no more outcomes are missing than the cell may lose."""
        missing = self.missing(units)
        is_excused = all(unit in disturbed and unit in self.accepted for unit in missing)
        return is_excused and len(missing) <= cell.allowance.lost


class Running:
    def __init__(self, cell: Cell, folder: Path) -> None:
        self.cell, self.folder = cell, folder
        self.environment = cell.application.environment | cell.application.build()
        self.journal = Journal()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.producers: list[str] = []
        self.submitted = 0
        self.disturbed = range(0)
        folder.mkdir()
        self.file = (folder / "journal").open("a+b", buffering=0)
        self.unread = b""
        self.last_activity = time.monotonic()

    @property
    def workers(self) -> set[str]:
        return self.processes.keys() - self.producers

    def launch(self, name: str, words: Sequence[str], nodes: Sequence[Node]) -> None:
        variables = {
            "REDIS_URLS": " ".join(f"redis://127.0.0.1:{node.port}/{self.cell.application.database}" for node in nodes),
            "PROGRAM": name,
            "SETUPS": " ".join(setup.name.lower() for setup in self.cell.setups),
            "JOURNAL": self.file.name,
            "NODE_PATH": str(tools.NODE_MODULES),
        }
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [word % {"name": name} for word in words],
                cwd=PROGRAMS,
                env=os.environ | variables | self.environment,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                bufsize=0,
                # Celery and RQ fork.
                process_group=0,
            )

    def launch_producer(self, nodes: Sequence[Node]) -> None:
        name = f"producer-{len(self.producers)}"
        self.launch(name, self.cell.application.producer, nodes)
        self.producers.append(name)

    def launch_workers(self, nodes: Sequence[Node]) -> None:
        for number, node in enumerate(nodes):
            self.launch(f"worker-{number}", self.cell.application.worker, [node])

    def stop(self) -> None:
        while self.processes:
            with self.processes.popitem()[1] as process, contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        self.file.close()

    def submit(self, count: int) -> range:
        """Gives each producer an equal run of consecutive units, because a unit's number selects the kind of job."""
        units = range(self.submitted, self.submitted + count)
        self.submitted += count
        self.last_activity = time.monotonic()
        for at, unit in enumerate(units):
            pipe = self.processes[self.producers[at * len(self.producers) // count]].stdin
            assert pipe
            # `check` reports a producer that has exited.
            with contextlib.suppress(BrokenPipeError):
                pipe.write(b"%d\n" % unit)
        return units

    def read(self) -> Journal:
        *lines, self.unread = (self.unread + self.file.read()).split(b"\n")
        for line in lines:
            self.journal.add(json.loads(line))
            self.last_activity = time.monotonic()
        return self.journal

    def check(self) -> None:
        exits = [f"{name} has exited" for name, process in self.processes.items() if process.poll() is not None]
        found = exits + self.read().violations(self.cell, self.disturbed)
        assert not found, "\n".join(found[:QUOTED_LINES])

    def wait(self, condition: Callable[[], object], what: str) -> None:
        """Waits for the condition, and fails as soon as a program exits or the journal shows a violation."""

        def holds() -> object:
            self.check()
            return condition()

        until(holds, what, WAIT_SECONDS)

    def await_ready(self) -> None:
        self.wait(lambda: self.journal.ready == self.processes.keys(), "the start of all programs")

    def await_outcomes(self) -> None:
        units = range(self.submitted)
        self.wait(lambda: self.journal.is_settled(self.cell, self.disturbed, units), "every outcome")

    def keep_loaded(self, count: int, pause: float, workers: set[str] | None = None) -> None:
        """Submits rounds of `count` units until one is complete and the `workers`, by default all, have had work.

        An incomplete round holds up the next until the journal has been silent for `pause` seconds. So a slow
        machine builds up no backlog.
        """
        first, rounds = self.submitted, [self.submit(count)]

        def has_worked() -> bool:
            complete = [all(map(self.journal.is_complete, units)) for units in rounds]
            if any(complete) and (workers or self.workers) <= self.journal.active(range(first, self.submitted)):
                return True
            if complete[-1] or time.monotonic() > self.last_activity + pause:
                rounds.append(self.submit(count))
            return False

        self.wait(has_worked, "a complete round, and work on every worker")

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def summary(self) -> str:
        journal = self.journal
        lost, repeated = len(journal.missing(range(self.submitted))), len(journal.repeated())
        text = f"{self.submitted} units: {len(journal.failed)} failed, {lost} without an outcome, {repeated} repeated"
        shares = collections.Counter(name for unit in range(self.submitted) for name in journal.active([unit]))
        return text + "".join(f", {shares[name]} on {name}" for name in sorted(self.workers))

    def details(self) -> str:
        missing = list(self.journal.missing(range(self.submitted)).items())[:QUOTED_LINES]
        lines = [f"Disturbed units: {self.disturbed}", f"Missing: {dict(missing)}", f"Files: {self.folder.parent}"]
        for name in self.processes:
            lines += [f"--- End of {name}.log", *self.log(name).splitlines()[-QUOTED_LINES:]]
        return "\n".join(lines)
