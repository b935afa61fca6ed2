"""Every operator procedure under every ordinary condition, while an application runs.

The procedures are those of the manual. They and the conditions are in harness/procedures. Where a condition makes a
tool refuse, the run checks the refusal and applies its remedy. The application and two feed consumers run throughout.
They must lose nothing, and get only the errors that each step allows.
"""

import contextlib
import itertools
import os
from collections.abc import Callable
from typing import NamedTuple

import pytest
from harness.procedures.conditions import CACHE, DISK, HOMES, IDLE, LAG, PORTS, PROXY, TLS, USER, Condition
from harness.procedures.deployment import Site
from harness.procedures.maintenance import failover, move_home, rebalance, repair, resize, rotate, upgrade
from harness.procedures.relocation import abort, migrate, restore, restore_migrated
from harness.procedures.scenario import Scenario

pytestmark = pytest.mark.trefoil


class Run(NamedTuple):
    procedure: Callable[[Scenario], None]
    # The cluster's topology, and for a migration also the target's.
    topologies: str
    conditions: Condition

    def case(self):
        marks = [pytest.mark.needs("namespaces")] if DISK in self.conditions else []
        return pytest.param(self, id=f"{self.procedure.__name__}-{self.topologies}", marks=marks)


# Regions cannot be sharded. This run checks the refusal, so it covers no other condition.
REFUSED = Run(rebalance, "regions", HOMES)
RUNS = [
    Run(failover, "three", TLS | IDLE | CACHE | DISK),
    Run(failover, "large_region", PORTS | USER | LAG | HOMES | PROXY),
    Run(resize, "three", PORTS | USER | IDLE | LAG | DISK | PROXY),
    Run(resize, "regions", TLS | HOMES | CACHE),
    Run(resize, "leaderless", TLS | USER | IDLE | LAG),
    Run(rebalance, "lone", TLS | USER | LAG | DISK),
    Run(rebalance, "pair", PORTS | IDLE | CACHE | PROXY),
    REFUSED,
    Run(move_home, "regions", TLS | USER | HOMES | CACHE | PROXY),
    Run(move_home, "large_region", PORTS | IDLE | LAG | HOMES | DISK),
    Run(upgrade, "three", TLS | LAG | CACHE | DISK | PROXY),
    Run(upgrade, "large_region", PORTS | USER | IDLE | HOMES),
    Run(rotate, "three", PORTS | IDLE | CACHE | PROXY),
    Run(rotate, "regions", TLS | USER | LAG | HOMES | DISK),
    Run(repair, "three", PORTS | USER | LAG | CACHE | DISK),
    Run(repair, "large_region", TLS | IDLE | HOMES | PROXY),
    Run(restore, "pair", TLS | USER | IDLE | CACHE | DISK),
    Run(restore, "regions", PORTS | LAG | HOMES | PROXY),
    Run(migrate, "pair-regions", PORTS | IDLE | LAG | HOMES | PROXY),
    Run(migrate, "regions-lone", TLS | USER | HOMES | CACHE | DISK),
    Run(migrate, "lone-leaderless", USER | LAG | PROXY),
    Run(abort, "lone-regions", TLS | LAG | HOMES | DISK | PROXY),
    Run(abort, "pair-lone", PORTS | USER | IDLE | CACHE),
    Run(restore_migrated, "lone-lone", TLS | USER | IDLE | LAG | PROXY),
    Run(restore_migrated, "lone-regions", PORTS | HOMES | CACHE | DISK),
]


def test_the_runs_cover_every_pair_of_procedure_and_condition():
    procedures = {run.procedure for run in RUNS}
    covered = {(run.procedure, condition) for run in RUNS for condition in run.conditions}
    assert covered == set(itertools.product(procedures, Condition)) and len(covered) == 11 * 9
    for run in RUNS:
        assert (HOMES in run.conditions) == ("region" in run.topologies), run
        assert TLS | PORTS not in run.conditions, run


@pytest.mark.parametrize("run", [run.case() for run in RUNS])
def test_procedure(run, tmp_path, monkeypatch):
    # redis-py would parse the system's CA bundle for each TLS connection, which takes longer than all the rest.
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    with contextlib.ExitStack() as cleanup:
        scenario = Scenario(Site(tmp_path, run.conditions, cleanup), *run.topologies.split("-"))
        try:
            run.procedure(scenario)
            scenario.verify()
        finally:
            scenario.application.stopping.set()
