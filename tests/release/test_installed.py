"""The README's failover example works with an installed binary.

`cargo xtask release-check` sets INSTALLED_FROM_GIT, the binary that `cargo install --git` wrote, and DEBIAN_PACKAGE.
"""

import contextlib
import os
import re
import subprocess
from pathlib import Path

import pytest
from manual_examples import Terminal, parse

README = Path(__file__).parents[2] / "README.md"


def output_of(*words):
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout.strip()


@pytest.fixture(scope="module")
def package():
    return Path(os.environ["DEBIAN_PACKAGE"]).resolve(strict=True)


@pytest.fixture(scope="module")
def from_package(package, tmp_path_factory):
    root = tmp_path_factory.mktemp("package")
    output_of("dpkg-deb", "--extract", package, root)
    return root / "usr/bin/trefoil"


@pytest.fixture
def from_git():
    return Path(os.environ["INSTALLED_FROM_GIT"]).resolve(strict=True)


@pytest.mark.parametrize("installed", ["from_git", "from_package"])
def test_the_failover_example_runs(installed, request, tmp_path):
    (section,) = re.findall(r"^## See a failover\n(.*?)^## ", README.read_text(), flags=re.MULTILINE | re.DOTALL)
    (tmp_path / "section.md").write_text(section)
    examples = parse(tmp_path / "section.md")
    assert any(example.command.startswith("kill -9") for example in examples)
    with contextlib.closing(Terminal(tmp_path, request.getfixturevalue(installed))) as terminal:
        for example in examples:
            terminal.run(example)


def test_the_package_has_the_version_of_its_binary(package, from_package):
    # A Debian version ends with the revision of the packaging, as in 0.4.0-1.
    version, _revision = output_of("dpkg-deb", "--field", package, "Version").rsplit("-", 1)
    assert output_of(from_package, "--version") == f"trefoil {version}"
