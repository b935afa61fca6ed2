"""What the Python applications share: their environment and their journal. See matrix/running.py for both."""

import json
import os
import sys
from collections.abc import Callable

URLS = os.environ["REDIS_URLS"].split()
SETUPS = os.environ["SETUPS"].split()


def record(event: str, **fields: object) -> None:
    with open(os.environ["JOURNAL"], "a") as journal:
        journal.write(json.dumps({"event": event, "by": os.environ["PROGRAM"], **fields}) + "\n")


def seen(unit: int, outcome: str) -> None:
    record("seen", unit=unit, outcome=outcome)


def serve(submit: Callable[[int], list[str]]) -> None:
    """Calls `submit` for each unit on standard input. It returns the outcomes that must follow."""
    record("ready")
    for unit in map(int, sys.stdin):
        try:
            record("accepted", unit=unit, outcomes=submit(unit))
        except Exception as error:
            record("failed", unit=unit, error=f"{type(error).__name__}: {error}")
