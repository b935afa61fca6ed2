"""A test that does not run is either listed under its group or fails the run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tools import ROOT

NEEDS_SIDEKIQ = """
@pytest.fixture(scope="module")
def ruby(): return tools.program("ruby")
@pytest.fixture
def unused(): raise AssertionError("the marker must act before fixtures")
@pytest.mark.needs("sidekiq")
def test_marker(unused): pass
def test_fixture(ruby): pass
def test_cached_fixture(ruby): pass
def test_look_up(): tools.program("sidekiq")
def test_core(): pass
"""


def run_pytest(folder: Path, source: str, *flags: str) -> tuple[int, str]:
    """Runs `source` as a test file, with `folder` as the only place for programs."""
    (folder / "test_sample.py").write_text(f"import os, pytest, tools\nos.environ['PATH'] = os.getcwd()\n{source}\n")
    variables = {"PYTHONPATH": str(ROOT / "tests/clients"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    words = [sys.executable, "-m", "pytest", "-p", "tools", f"--basetemp={folder / 'temp'}", *flags]
    ran = subprocess.run(words, cwd=folder, env=os.environ | variables, capture_output=True, text=True, timeout=120)
    return ran.returncode, ran.stdout + ran.stderr


def test_a_missing_group_is_listed_with_its_count_and_remedy(tmp_path):
    code, output = run_pytest(tmp_path, NEEDS_SIDEKIQ, "--skip-missing-tools", "-p", "xdist", "-n", "1")
    assert code == 0 and "1 passed, 4 skipped" in output, output
    assert "NOT RUN: sidekiq, 4 tests. Install Ruby and Sidekiq (Debian: ruby-sidekiq)." in output.splitlines()


def test_a_missing_group_fails_when_all_are_required(tmp_path):
    code, output = run_pytest(tmp_path, NEEDS_SIDEKIQ)
    assert code == 1 and "1 failed, 1 passed, 3 errors" in output and "the group sidekiq is missing" in output, output


@pytest.mark.parametrize(("probe_code", "result"), [(0, "1 passed"), (1, "1 skipped")])
def test_a_program_on_the_path_must_pass_its_probe(tmp_path, probe_code, result):
    (tmp_path / "psql").write_text(f"#!/bin/sh\nexit {probe_code}\n")
    (tmp_path / "psql").chmod(0o755)
    code, output = run_pytest(tmp_path, "def test(): tools.program('psql')", "--skip-missing-tools")
    assert code == 0 and result in output, output


@pytest.mark.parametrize(
    "source",
    [
        pytest.param("def test(): pytest.skip()", id="call"),
        pytest.param("@pytest.mark.skip\ndef test(): pass", id="marker"),
        pytest.param("@pytest.mark.xfail\ndef test(): assert False", id="xfail"),
        pytest.param("pytest.importorskip('absent_module')", id="module"),
    ],
)
def test_an_unexpected_skip_fails(tmp_path, source):
    code, output = run_pytest(tmp_path, source)
    assert code != 0 and "unexpected skip" in output, output
