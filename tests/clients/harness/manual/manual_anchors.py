"""The anchors of the manual's pages. Run this file at a release to add them to released_anchors.txt."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
RELEASED = Path(__file__).with_name("released_anchors.txt")


def prose(page: Path) -> str:
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> list[str]:
    """One anchor for each heading, and one for each `<a id="NAME"></a>`."""
    text = prose(page)
    headings = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    explicit = re.findall(r'<a id="([^"]+)"></a>', text)
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings] + explicit


def released() -> dict[str, set[str]]:
    """The pages of all released manuals, each with its anchors."""
    return {page: set(names) for page, *names in map(str.split, RELEASED.read_text().splitlines())}


def record(root: Path) -> None:
    pages = released()
    for link in re.findall(r"\]\((.+)\)", (root / "docs/SUMMARY.md").read_text()):
        page = (root / "docs" / link).resolve()
        pages.setdefault(str(page.relative_to(root)), set()).update(anchors(page))
    RELEASED.write_text("".join(f"{page} {' '.join(sorted(names))}\n" for page, names in sorted(pages.items())))


if __name__ == "__main__":
    record(ROOT)
