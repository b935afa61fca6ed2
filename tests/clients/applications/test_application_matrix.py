"""Real applications in every topology, with a node killed under load. The package `matrix` defines and runs the cells.

The second tier has a sample with every application but those in Java and Go, and the third tier has the rest.
The selected cells of a topology share one cluster and one kill, which the first of their tests runs.

The applications run before and during the kill, without the node, and after its return. Only work that starts between
the last burst before the kill and the application's recovery may fail or be lost, and only in cells that are not
"Exact".
"""

import json
import re

import pytest
import rq
import tools
from clusters import node, until  # noqa: F401
from harness import tiers
from harness.clusters.home_rules import set_default
from harness.clusters.regions import Regions
from harness.clusters.topologies import cli
from harness.matrix.cells import (
    APPLICATIONS,
    CLUSTER_CLIENTS,
    JAVA_AND_GO,
    LOCK,
    QUEUES,
    RQ,
    Allowance,
    Cell,
    Setup,
    Verdict,
    cell_of,
)
from harness.matrix.running import PROGRAMS, Journal, Running
from harness.matrix.scenarios import ROUND_UNITS, run_kill, run_outage
from harness.matrix.topologies import BASELINE, OUTAGES, TOPOLOGIES

pytestmark = pytest.mark.trefoil

MANUAL = (tools.ROOT / "docs/applications.md").read_text()


def case(*values):
    marks = [pytest.mark.timing, pytest.mark.needs(*values[-1].needs)]
    return pytest.param(*values, id="-".join(value.name for value in values), marks=marks)


def cases(topologies, applications):
    return [case(topology, application) for topology in topologies for application in applications]


@pytest.fixture(scope="module")
def runs():
    return {}


@pytest.fixture
def verify(request, runs, tmp_path_factory, topology, application):
    """`verify(scenario)` fails unless the test's application has passed the scenario in the test's topology."""

    def run(scenario):
        tests = (item.callspec.params for item in request.session.items if item.function is request.function)
        selected = (test["application"] for test in tests if test["topology"] is topology)
        available = [it for it in selected if all(map(tools.is_available, it.needs))]
        return scenario(topology, available, tmp_path_factory.mktemp(topology.name))

    def check(scenario):
        key = (scenario, topology.name)
        if key not in runs:
            runs[key] = None
            runs[key] = run(scenario)
        assert runs[key], "the cluster has failed; see the first test of this topology"
        result = runs[key][application.name]
        print(result.summary)
        if result.failure:
            pytest.fail(result.failure, pytrace=False)

    return check


def kill_cases():
    for topology in TOPOLOGIES:
        yield from cases([topology], APPLICATIONS)
        if topology.name in ("follower", "shards"):
            yield from cases([topology], CLUSTER_CLIENTS)


@pytest.mark.parametrize(("topology", "application"), list(kill_cases()))
def test_kill(verify):
    verify(run_kill)


@pytest.mark.parametrize(("topology", "application"), cases(OUTAGES, QUEUES))
def test_outage(verify):
    verify(run_outage)


@pytest.fixture
def running(application, tmp_path):
    """The application without a set-up. Its test expects violations, and checks only what it waits for."""
    started = Running(Cell(application), tmp_path / "application")
    yield started
    started.stop()


@pytest.mark.parametrize("application", [case(RQ), case(LOCK)])
def test_consumers_of_local_keys_raise_an_alert(node, application, running):
    regions = Regions(node, {"threads": 2}, count=2)
    set_default(regions.nodes, "LOCAL")
    if application is LOCK:
        regions.sever(0)
        running.launch_producer(regions.nodes)
        running.submit(ROUND_UNITS)
        until(lambda: len(running.read().accepted) == ROUND_UNITS and running.journal.wrong, "two holders")
    else:
        running.launch_producer(regions.nodes[:1])
        running.submit(ROUND_UNITS)
        until(lambda: len(running.read().accepted) == ROUND_UNITS, "accepted jobs")
        regions.agree()
        regions.sever(0)
        running.launch_workers(regions.nodes)
        until(lambda: len(running.read().repeated()) == ROUND_UNITS, "jobs that run twice")
    regions.mend()

    def names_the_key():
        alerts = json.loads(cli(regions.nodes[0], "status", "--json"))["alerts"]
        kind, key = ("duplicate-lock", "{jobs}:lock") if application is LOCK else ("duplicate-pop", "rq:queue:default")
        return any(alert["kind"] == kind and key in json.dumps(alert) for alert in alerts)

    until(names_the_key, "an alert that names the key")


@pytest.mark.parametrize("application", [RQ], ids=["rq"])
def test_rq_needs_its_retries_on_valkey_too(running, tmp_path):
    with BASELINE.started(tmp_path) as cluster:
        running.launch_workers(cluster.entries[:1])
        rq.Queue(connection=cluster.victim.client()).enqueue("os.kill", cluster.victim.process.pid, 9)
        until(lambda: running.processes["worker-0"].poll() is not None, "the worker's exit")
    assert "found an unhandled exception, quitting" in running.log("worker-0")


def journal_of(*lines):
    """Units 0 to 3 are accepted, and have each run once unless a line says `lost`."""
    journal = Journal()
    for unit in range(4):
        if f"failed {unit}" in lines:
            journal.add({"event": "failed", "unit": unit, "error": "refused"})
        else:
            journal.add({"event": "accepted", "unit": unit, "outcomes": ["job"]})
        for _ in range(1 + (f"repeated {unit}" in lines) - (f"lost {unit}" in lines)):
            journal.add({"event": "seen", "unit": unit, "outcome": "job", "by": "worker-0"})
    for count in (int(line.split()[1]) for line in lines if line.startswith("allowed")):
        journal.add({"event": "allowed", "unit": 1, "count": count, "limit": 3})
    return journal


@pytest.mark.parametrize(
    ("lines", "passing"),
    [
        (["allowed 3"], {Verdict.EXACT, Verdict.AS_REDIS}),
        (["failed 1"], {Verdict.AS_REDIS}),
        (["lost 1", "repeated 2"], {Verdict.AS_REDIS}),
        *(([line], set()) for line in ("failed 0", "failed 3", "lost 0", "lost 3", "repeated 3")),
        *(([line], set()) for line in ("allowed 2", "allowed 4")),
        (["lost 1", "lost 2"], set()),
        (["repeated 1", "repeated 2"], set()),
    ],
    ids=lambda value: ", ".join(sorted(map(str, value))) or "none",
)
def test_the_checker_excuses_only_work_in_flight(lines, passing):
    journal, disturbed = journal_of(*lines), range(1, 3)
    cells = [Cell(RQ), Cell(RQ, Verdict.AS_REDIS, allowance=Allowance(1, 1))]
    settled = (cell for cell in cells if journal.is_settled(cell, disturbed, range(4)))
    assert {cell.verdict for cell in settled if not journal.violations(cell, disturbed)} == passing


def test_the_sample_has_every_application_but_java_and_go():
    kill = "applications/test_application_matrix.py::test_kill"
    for application in APPLICATIONS:
        cells = (f"{kill}[{it.name}-{application.name}]" for it in TOPOLOGIES)
        is_sampled = "second" in {tiers.tier_of(cell, tiers.ENTRIES) for cell in cells}
        assert is_sampled == (application not in JAVA_AND_GO), application.name


def joined(lines):
    """Joins the rows or columns that differ only in their title, which is their first cell."""
    titles = {}
    for title, *cells in lines:
        titles.setdefault(tuple(cells), []).append(title)
    return [["<br>".join(names), *cells] for cells, names in titles.items()]


def test_the_manual_shows_the_matrix():
    rows = [["Topology", *(it.title for it in APPLICATIONS)]]
    rows += [[topology.title, *(cell_of(it, topology).text() for it in APPLICATIONS)] for topology in TOPOLOGIES]
    rows = joined(zip(*joined(zip(*rows, strict=True)), strict=True))
    rows.insert(1, ["---"] * len(rows[0]))
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    assert f"\n\n{table}\n" in MANUAL, f"docs/applications.md needs this table:\n{table}"
    assert all(f"\n| {verdict.value} | " in MANUAL for verdict in Verdict)


@pytest.mark.parametrize("setup", Setup, ids=lambda setup: setup.name.lower())
def test_the_manual_quotes_the_tested_setup(setup):
    sections = {text.partition("\n")[0].lower().replace(" ", "-"): text for text in re.split(r"\n#+ ", MANUAL)}
    section = sections[re.search(r"#([\w-]+)", setup.value)[1]]
    tested = {line.strip() for path in PROGRAMS.glob("*.*") for line in path.read_text().splitlines()}
    quoted = {line.strip() for block in re.findall(r"```\w+\n(.*?)```", section, re.S) for line in block.splitlines()}
    assert quoted and quoted <= tested
