"""Relative links in the Markdown pages resolve, and the indexes list every page."""

import os
import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.trefoil

ROOT = Path(__file__).resolve().parents[2]


def pages():
    for folder, subfolders, files in os.walk(ROOT):
        subfolders[:] = [name for name in subfolders if name not in ("target", "node_modules") and name[0] != "."]
        yield from (Path(folder, name) for name in files if name.endswith(".md"))


def prose(page):
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def links(page):
    """Yields the target file and the anchor of each relative link."""
    for link in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page))):
        if "://" not in link:
            path, _, anchor = link.partition("#")
            yield (page.parent / path).resolve() if path else page, anchor


def anchors(page):
    headings = re.findall(r"^#+ (.+)$", prose(page), flags=re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_relative_links_resolve_inside_the_repository():
    found = [(page, target, anchor) for page in pages() for target, anchor in links(page)]
    assert len(found) > 100
    broken = [
        f"{page.relative_to(ROOT)}: {target}#{anchor}"
        for page, target, anchor in found
        if not (target.is_relative_to(ROOT) and target.exists()) or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(("index", "folder"), [("README.md", "docs"), ("docs/adr/README.md", "docs/adr")])
def test_the_index_lists_every_page(index, folder):
    listed = {target for target, _ in links(ROOT / index)} | {ROOT / index}
    assert set((ROOT / folder).glob("*.md")) - listed == set()


@pytest.mark.parametrize(
    ("citation", "page"),
    [(r"\b(P1?\d)\b", "docs/guarantees.md"), (r"\b[Rr]ules? (\d+)\b", "docs/safety-rules.md")],
    ids=["guarantees", "rules"],
)
def test_numbers_cited_in_the_code_are_defined(citation, page):
    cited = {number for source in ROOT.glob("crates/**/*.rs") for number in re.findall(citation, source.read_text())}
    defined = set(re.findall(r"^\| (\w+) \|", (ROOT / page).read_text(), flags=re.MULTILINE))
    assert cited
    assert cited - defined == set()
