"""The files that ship with the binary: reference pages, man pages, completions and default configuration."""

import os
import re
import subprocess

import pytest
from conftest import binary
from tools import ROOT

pytestmark = pytest.mark.trefoil


def generate(*words):
    environment = {name: value for name, value in os.environ.items() if name != "TREFOIL_PORT"}
    return subprocess.check_output([binary(), "generate", *words], text=True, timeout=60, env=environment)


def test_the_configuration_reference_is_current():
    page = (ROOT / "docs/configuration.md").read_text()
    assert page == generate("config-reference"), "run: cargo run -- generate config-reference > docs/configuration.md"


def test_the_command_line_reference_is_current():
    page = (ROOT / "docs/cli.md").read_text()
    assert page == generate("cli-reference"), "run: cargo run -- generate cli-reference > docs/cli.md"


def test_the_command_line_reference_has_every_command_and_no_parameters(tmp_path):
    generate("man", tmp_path)
    page = generate("cli-reference")
    headings = {name.replace(" ", "-") for name in re.findall(r"^#+ `(.*)`$", page, re.MULTILINE)}
    assert headings == {path.stem for path in tmp_path.iterdir()} - {"trefoil"}
    assert page.count("* `--tls-key-file") == 1
    assert "--tcp-backlog" not in page


def test_only_connection_options_are_under_their_heading():
    text = subprocess.check_output([binary(), "status", "--help"], text=True, timeout=60)
    own, connection = text.split("Connection:\n")
    assert "--watch" in own and "--host" not in own
    assert "--host" in connection


def test_the_reference_lists_every_parameter(server):
    first_cells = " ".join(re.findall(r"^\| (`.*?) \|", generate("config-reference"), re.MULTILINE))
    assert set(re.findall("`(.*?)`", first_cells)) == set(server.client(decode_responses=True).config_get("*"))


def test_man_pages_cover_subcommands_and_parameters(tmp_path):
    generate("man", tmp_path)
    assert {"trefoil.1", "trefoil-status.1", "trefoil-log-repair.1"} <= {path.name for path in tmp_path.iterdir()}
    assert r"\-\-peer\-secret" in (tmp_path / "trefoil-server.1").read_text()


@pytest.mark.parametrize(("typed", "expected"), [("server --logl", "--loglevel"), ("server --fsync ev", "everysec")])
def test_bash_completes_parameters_and_their_values(typed, expected):
    words = typed.split()
    call = f"COMP_WORDS=(trefoil {typed}); COMP_CWORD={len(words)}; _trefoil trefoil {words[-1]} {words[-2]}"
    script = "\n".join([generate("completions", "bash"), call, 'echo "${COMPREPLY[@]}"'])
    assert subprocess.check_output(["bash"], input=script, text=True).split() == [expected]


def test_the_packaged_configuration_loads_and_listens_on_loopback(start_server):
    path = ROOT / "packaging/trefoil.conf"
    assert re.findall(r"^(?:bind|peer|http) ([^:\n]+)", path.read_text(), re.MULTILINE) == ["127.0.0.1"] * 3
    assert start_server(config=path, peer="off").client().set("key", "value")
