"""Relative links and cited code paths in the Markdown pages resolve, and the indexes list every page."""

import re

import pytest
from harness.manual.cited_paths import Repository, walk
from harness.manual.manual_anchors import anchors, prose
from tools import ROOT

pytestmark = pytest.mark.trefoil


def pages():
    return [path for path in walk(ROOT) if path.suffix == ".md"]


def links(page):
    """Yields the target file and the anchor of each relative link."""
    for link in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page))):
        if "://" not in link:
            path, _, anchor = link.partition("#")
            yield (page.parent / path).resolve() if path else page, anchor


def test_relative_links_resolve_inside_the_repository():
    found = [(page, target, anchor) for page in pages() for target, anchor in links(page)]
    assert len(found) > 100
    broken = [
        f"{page.relative_to(ROOT)}: {target}#{anchor}"
        for page, target, anchor in found
        if not (target.is_relative_to(ROOT) and target.exists()) or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)


def test_pages_named_in_code_messages_and_charts_exist():
    files = [*ROOT.glob("crates/*/src/**/*.rs"), *ROOT.glob("crates/server/console/*.js"), *walk(ROOT / "packaging")]
    text = "\n".join(path.read_text() for path in files if path.is_file())
    named = set(re.findall(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?", text))
    assert len(named) > 10
    assert [page for page, _ in named if not (ROOT / page).exists()] == []
    assert [(page, name) for page, name in named if name and name not in anchors(ROOT / page)] == []


@pytest.mark.parametrize(
    ("folder", "index"), [("docs/adr", "docs/SUMMARY.md"), ("docs/formats", "docs/formats/README.md")]
)
def test_the_index_lists_every_page(folder, index):
    index = ROOT / index
    listed = {target for target, _ in links(index)} | {index}
    assert set((ROOT / folder).glob("*.md")) - listed == set()


def test_cited_code_paths_exist():
    repository = Repository(ROOT)
    missing = [f"{page.relative_to(ROOT)}: {path}" for page in pages() for path in repository.missing(page.read_text())]
    assert not missing, "\n".join(missing)


@pytest.fixture
def sample(tmp_path):
    files = {
        "crates/log/src/lib.rs": "mod tail;\npub use tail::reader::Reader;\n",
        "crates/log/src/frame.rs": "pub fn encode() {}\npub enum Kind {\n    Note,\n}\n",
        "crates/log/src/tail/mod.rs": "mod reader;\n",
        "crates/log/src/tail/reader.rs": "pub struct Reader;\nimpl Reader {\n    pub fn next() {}\n}\n",
        "crates/log/tests/golden/wal.log": "",
        "crates/wire/src/lib.rs": "",
        "tests/test_log.py": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return Repository(tmp_path)


@pytest.mark.parametrize(
    ("markdown", "missing"),
    [
        ("`crates/log/src/frame.rs`, `crates/log/src/tail/`, `crates/log/frame.rs`", ["crates/log/frame.rs"]),
        ("`tests/golden`, `tests/test_*.py`, `crates/NAME/src`, `tests/check_*.py`", ["tests/check_*.py"]),
        ("`frame.rs`, `tail/mod.rs`, `src/tail`, `rame.rs`, `src/head`", ["rame.rs", "src/head"]),
        ("`pytest tests/test_log.py tests/test_wire.py`", ["tests/test_wire.py"]),
        ("```sh\npytest tests/test_log.py tests/test_wire.py\npython app.py\n```", ["tests/test_wire.py"]),
        ("| `log` | `frame.rs`, `tail/` |\n| `wire` | `frame.rs`, `tail/` |", ["frame.rs", "tail/"]),
        ("`log::tail::reader`, `trefoil_log::frame`, `log::reader`, `wire::frame`", ["log::reader", "wire::frame"]),
        ("`log::{frame, tail::reader, run}`, `{log, wire}`", ["log::run"]),
        ("`log::{frame, tail}::reader`", ["log::frame::reader"]),
        ("`log::frame::encode`, `log::Reader::next`, `log::frame::decode`", ["log::frame::decode"]),
        ("`tail::reader`, `crate::frame`, `std::fs`, `head::reader`", ["head::reader"]),
        ("`Reader::next()`, `Kind::Note`, `Reader::encode`, `Writer::next`", ["Reader::encode", "Writer::next"]),
        ("`/readyz`, `s3://a/b`, `east/a`, `[fe80::a]:1`, `::1`, `tests/node_modules`, crates/gone", []),
    ],
)
def test_only_wrong_citations_are_reported(sample, markdown, missing):
    assert sample.missing(markdown) == missing


@pytest.mark.parametrize(
    ("citation", "page", "definition"),
    [
        (r"\b(P1?\d)\b", "docs/guarantees.md", r"^### (P\d+)\. "),
        (r"\b[Rr]ules? (\d+)\b", "docs/safety-rules.md", r"^\| (\w+) \|"),
    ],
    ids=["guarantees", "rules"],
)
def test_numbers_cited_in_the_code_are_defined(citation, page, definition):
    cited = {number for source in ROOT.glob("crates/**/*.rs") for number in re.findall(citation, source.read_text())}
    defined = set(re.findall(definition, (ROOT / page).read_text(), flags=re.MULTILINE))
    assert cited
    assert cited - defined == set()
