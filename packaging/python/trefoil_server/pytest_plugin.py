"""The `trefoil_cluster` fixture. pytest loads this module through the wheel's entry point."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from . import Cluster, ClusterFactory

_clusters: dict[pytest.Item, list[Cluster]] = {}


@pytest.fixture
def trefoil_cluster(request: pytest.FixtureRequest) -> Iterator[ClusterFactory]:
    """A function that starts a local Trefoil cluster, which ends with the test. See `trefoil_server.Cluster`."""
    clusters = _clusters[request.node] = []
    with contextlib.ExitStack() as cleanup:

        def start(**options: Any) -> Cluster:
            cluster = cleanup.enter_context(Cluster(**options))
            clusters.append(cluster)
            return cluster

        yield start
        del _clusters[request.node]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Adds the nodes' logs to the report of a failed test."""
    if call.excinfo:
        for cluster in _clusters.get(item, ()):
            item.add_report_section(call.when, "Trefoil log", cluster.logs())
