"""Reads the manual's tables, and the lists in the source that they must match."""

import re

from tools import ROOT

ROWS = [
    (part.partition("\n")[0], name, meaning)
    for part in (ROOT / "docs/info.md").read_text().split("\n## ")[1:]
    for cell, meaning in re.findall(r"^\| (`.*?) \| (.*) \|$", part, re.MULTILINE)
    for name in re.findall("`(.*?)`", cell)
]


def fields_of(one):
    """Returns all fields by name, after checking that the page lists each in its section."""
    client = one.one()
    client.response_callbacks.clear()
    fields, title = {}, None
    for line in filter(None, client.execute_command("INFO", "everything").decode().splitlines()):
        if line.startswith("# "):
            title = line[2:]
            continue
        name, _, fields[name] = line.partition(":")
        patterns = [it.replace("<N>", r"\d+").replace("<NAME>", ".+") for part, it, _ in ROWS if part == title]
        assert any(re.fullmatch(it, name) for it in patterns), f"add {name} to section {title} of docs/info.md"
    return fields


def kebab(name):
    return re.sub(r"\B([A-Z])", r"-\1", name).lower()


def alert_kinds():
    variants = re.search(r"enum Kind \{(.*?)\}", (ROOT / "crates/status/src/cluster/alerts.rs").read_text(), re.DOTALL)
    return {kebab(name) for name in re.findall(r"^ +(\w+),$", variants[1], re.MULTILINE)}


def cause_severities():
    declared = (ROOT / "crates/replica/src/health/cause.rs").read_text()
    return dict(re.findall(r'^ +\w+\(\s*"([a-z-]+)",\s*(\w+),', declared, re.MULTILINE))


def rows():
    """The examples of concurrent writes: commands, and what a last one says."""
    text = "".join((ROOT / page).read_text() for page in ("docs/regions.md", "docs/merge-examples.md"))
    found = re.findall(r"^\| `(.+?)` \| `(.+?)` \| `(.+?)` \| `(.+?)` says `(.+?)` \|$", text, re.MULTILINE)
    assert len(found) > 10
    return found
