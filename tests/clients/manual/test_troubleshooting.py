"""docs/troubleshooting.md covers the error codes, alerts and problems in the source, and quotes real messages."""

import functools
import re

import pytest
import yaml
from harness.manual.manual_anchors import anchors
from harness.manual.tables import alert_kinds, cause_severities, kebab
from tools import ROOT

pytestmark = pytest.mark.trefoil

PAGE = (ROOT / "docs/troubleshooting.md").read_text()

# The crates that write error replies for Redis clients.
REPLYING = ("admin", "commands", "migrate", "node", "replica", "server", "wire")
# Words in capitals that begin a message and are neither a command's name nor an error code of the Redis port.
NOT_CODES = {
    "BYFLOAT": "an option of INCREX",
    "BYRADIUS": "an option",
    "FROMMEMBER": "an option",
    "STORE": "an option",
    "RAM": "a metric's description",
    "TLS": "a log message",
    "ERROR": "the memcached protocol",
    "NOTDONE": "sent only between nodes",
}


@functools.cache
def source(*crates):
    """The code of these crates, without tests and comments, and with each string on one line."""
    files = [path for crate in crates for path in sorted((ROOT / "crates" / crate / "src").rglob("*.rs"))]
    texts = [path.read_text() for path in files if not re.search(r"test", str(path.relative_to(ROOT)))]
    code = "\n".join(re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", text)[0] for text in texts)
    return re.sub(r"\\\n\s*", "", re.sub(r"^\s*//.*", "", code, flags=re.MULTILINE))


def section(title):
    return PAGE.split(f"\n## {title}\n")[1].split("\n## ")[0]


def first_cells(text):
    """The code spans in the first column of the tables."""
    cells = re.findall(r"^\| (.*?) \|", text, re.MULTILINE)
    return {span for cell in cells for span in re.findall("`(.*?)`", cell)}


def error_codes():
    code = source(*REPLYING)
    # A code is followed by a sentence. In help texts, a word in capitals is followed by arguments.
    leading = re.findall(r'"-?([A-Z]{3,}) (?:[a-z{\']|[A-Z][a-z]|ACLs )', code)
    # The others are formatted into their messages.
    constants = re.findall(r'const \w+: &str = "([A-Z]{3,})";', code)
    chosen = [word for it in re.findall(r"let code = (.*?);", code, re.DOTALL) for word in re.findall('"([A-Z]+)"', it)]
    commands = re.findall(r"^\* `([A-Z]+)", (ROOT / "docs/COMMANDS.md").read_text(), re.MULTILINE)
    return {*leading, *constants, *chosen} - (set(commands) - {"READONLY"})


def test_every_error_code_is_explained():
    codes = error_codes()
    assert {"UNKNOWN", "MOVED", "READONLY", "INCOMPLETE", "TOOBIG"} <= codes
    documented = set(re.findall(r"`([A-Z]+)`", section("Errors")))
    assert codes - documented - NOT_CODES.keys() == set(), "add these to docs/troubleshooting.md, or to NOT_CODES"
    assert NOT_CODES.keys() - codes == set()
    assert {span for span in first_cells(section("Errors")) if re.fullmatch("[A-Z]+", span)} - codes == set()


def test_the_errors_of_an_outage_are_defined_in_one_place():
    """A text that is not in `wire::refusal` would be classified by its code alone."""
    outage = r'"-?((?:MASTERDOWN|NOQUORUM|NOREPLICAS|LOADING|TRYAGAIN|MISCONF|UNKNOWN|LOSTBRANCH) [^"]*)'
    assert len(re.findall(outage, source("wire"))) > 50
    elsewhere = re.findall(outage, source(*(crate for crate in REPLYING if crate != "wire")))
    # A metric's description, and `FeedError`.
    assert [text for text in elsewhere if not re.match(r"UNKNOWN replies:|\w+ \{0\}", text)] == []


def entries():
    """Each name in the table of alerts, with the anchors and the effects of its row."""
    rows = re.findall(r"^\| (<a .*?) \| (.*?) \|", section("Alerts"), re.MULTILINE)
    return {
        name: (re.findall('id="(.*?)"', names), effects.split(", "))
        for names, effects in rows
        for name in re.findall("`(.*?)`", names)
    }


def test_every_alert_and_problem_has_an_entry_with_its_name_as_anchor():
    kinds, severities = alert_kinds(), cause_severities()
    listed = {name: entry for name, entry in entries().items() if name.islower()}
    assert listed.keys() == kinds | severities.keys()
    on_page = anchors(ROOT / "docs/troubleshooting.md")
    for name, (in_row, effects) in listed.items():
        assert name in in_row and on_page.count(name) == 1
        assert name not in severities or kebab(severities[name]) in effects, name


def test_every_prometheus_rule_leads_to_its_entry():
    [group] = yaml.safe_load((ROOT / "packaging/monitoring/alerts.yml").read_text())["groups"]
    listed = {name: in_row for name, (in_row, _) in entries().items() if not name.islower()}
    assert listed.keys() == {rule["alert"] for rule in group["rules"]}
    for rule in group["rules"]:
        by_cause = ["{{ $labels.cause }}"] if rule["expr"].startswith("trefoil_problem{") else []
        targets = [f"docs/troubleshooting.md#{anchor}" for anchor in listed[rule["alert"]] + by_cause]
        assert rule["annotations"]["runbook"] in targets


@pytest.mark.parametrize("title", ["Errors", "A node does not start"])
def test_quoted_messages_exist(title):
    code = source(*REPLYING, "config", "log", "transport")
    quoted = [span for span in first_cells(section(title)) if " " in span]
    assert len(quoted) > 20
    assert [span for span in quoted if span.rpartition("... ")[2] not in code] == []
