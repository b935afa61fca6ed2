"""The site that `cargo xtask book` has built is complete, and works in a browser."""

import re
from pathlib import Path

import pytest
import tools
from playwright.sync_api import expect, sync_playwright
from site_links import broken_links

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = ROOT / "docs/SUMMARY.md"
MILLISECONDS = 60_000

expect.set_options(timeout=MILLISECONDS)


@pytest.fixture(scope="module")
def site():
    tools.require("mdbook")
    site = (ROOT / "target/book/html").resolve()
    assert (site / "index.html").is_file(), "the book is not built: run `cargo xtask book`"
    return site


@pytest.fixture
def page():
    chromium = tools.program("chromium")
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu"]).new_page()
        page.set_default_timeout(MILLISECONDS)
        yield page


def test_the_summary_lists_every_page():
    listed = {(SUMMARY.parent / link).resolve() for link in re.findall(r"\]\((.+)\)", SUMMARY.read_text())}
    pages = {page for pattern in ("*.md", "docs/**/*.md", "examples/*/README.md") for page in ROOT.glob(pattern)}
    missing = sorted(str(page.relative_to(ROOT)) for page in pages - listed)
    assert not missing, f"add these pages to docs/SUMMARY.md: {', '.join(missing)}"


def test_links_anchors_and_images_resolve(site):
    broken = broken_links(site)
    assert not broken, "\n".join(broken)


def test_only_broken_links_are_reported(tmp_path):
    site = tmp_path.resolve() / "site"
    (site / "docs").mkdir(parents=True)
    (tmp_path / "outside.txt").touch()
    (site / "docs/a b.svg").touch()
    (site / "docs/a.html").write_text('<h1 id="title"></h1><img src="a%20b.svg"><img src="b.svg">')
    working = ["docs/a.html", "docs/a.html#title", "#top", "https://example.com/a"]
    broken = ["docs/b.html", "docs/a.html#top", "#title", "docs", "../outside.txt"]
    (site / "index.html").write_text("".join(f'<a id="top" href="{link}"></a>' for link in working + broken))
    assert broken_links(site) == ["docs/a.html: b.svg"] + [f"index.html: {link}" for link in broken]


def test_search_leads_to_a_section(site, page):
    page.goto((site / "index.html").as_uri())
    page.locator("#mdbook-search-toggle").click()
    page.locator("#mdbook-searchbar").press_sequentially("hinted handoff")
    page.locator('#mdbook-searchresults a[href^="docs/leaderless.html"][href$="#hinted-handoff"]').click()
    expect(page.locator("h1#leaderless-mode")).to_be_visible()
    expect(page.locator("#hinted-handoff")).to_be_in_viewport()
