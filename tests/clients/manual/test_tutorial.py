"""Each tutorial chapter works when followed from an empty directory, and prints what the chapter shows."""

import contextlib
from pathlib import Path

import pytest
from conftest import binary
from harness.manual.manual_examples import Terminal, parse
from tools import ROOT

pytestmark = pytest.mark.trefoil

TUTORIAL = ROOT / "docs/tutorial"
CHAPTERS = ["getting-started", "replication", "lost-writes", "conflicts", "homes", "quorums", "undo"]


@pytest.mark.parametrize("chapter", CHAPTERS)
def test_a_chapter_runs_and_cleans_up(tmp_path, chapter):
    examples = parse(TUTORIAL / f"{chapter}.md")
    assert examples
    with contextlib.closing(Terminal(tmp_path, Path(binary()).resolve())) as terminal:
        before = set(tmp_path.iterdir())
        for example in examples:
            is_silent = example.command.startswith(("kill ", "rm ", "QUIT")) or example.opened_port
            assert example.expected or is_silent, f"the chapter does not show the output of {example.command}"
            terminal.run(example)
        assert not terminal.jobs and not terminal.prompts
        assert set(tmp_path.iterdir()) - before == {tmp_path / "terminal.log"}
