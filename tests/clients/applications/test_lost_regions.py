"""Celery, BullMQ, locks and ids in three distant regions of three nodes, of which each is lost in turn.

Nobody intervenes: a majority elects the default home. `matrix.lost_regions` has the cluster and the checks.
"""

import dataclasses

import pytest
from harness.matrix.cells import BULLMQ, CELERY, Cell, Verdict
from harness.matrix.lost_regions import NAMES, PREFERRED, drawing, three_regions
from harness.matrix.scenarios import ROUND_SECONDS, ROUND_UNITS, launched, recover, start_burst, work

pytestmark = [pytest.mark.trefoil, pytest.mark.timing]


def lose(regions, clients, fault, lost, folder):
    """Only a failure may cost a library what it loses or repeats on one Redis server whose connections break."""
    at, others = NAMES.index(lost), tuple(name for name in NAMES if name != lost)
    queues = [dataclasses.replace(queue, database=at) for queue in (CELERY, BULLMQ)]
    cells = [Cell(it) if fault == "evacuated" else Cell(it, Verdict.AS_REDIS, (), it.allowance) for it in queues]

    def launch(running, _):
        running.launch_workers([regions.entry(name) for name in NAMES])
        for name in others:
            running.launch_producer([regions.entry(name)])

    folder.mkdir()
    with launched(cells, None, folder, launch) as group:
        group.each("Before", work)
        group.each("Before", start_burst)
        with getattr(regions, fault)(lost):
            clients.await_ids(others)
            workers = {f"worker-{NAMES.index(name)}" for name in others}
            group.each("Without the region", lambda it: it.keep_loaded(ROUND_UNITS, ROUND_SECONDS, workers))
        regions.await_home(PREFERRED)
        clients.await_ids()
        group.each("After its return", recover)
        group.each("After its return", work)
    for name, result in sorted(group.results.items()):
        print(f"{lost}, {name}: {result.summary}")
        assert not result.failure, f"{lost}, {name}: {result.failure}"
    assert len(group.results) == len(queues)


@pytest.mark.needs("node")
@pytest.mark.parametrize("fault", ["powered_off", "cut_off", "evacuated"])
def test_applications_outlast_the_loss_of_each_region(tmp_path, fault):
    with three_regions(tmp_path, 3) as regions, drawing(regions) as clients:
        for lost in NAMES:
            lose(regions, clients, fault, lost, tmp_path / lost)
    assert fault != "evacuated" or clients.errors() == []
