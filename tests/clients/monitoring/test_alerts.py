"""Every alert of `trefoil status` is raised in real processes. Its command must run as printed, and its text be true.
Prometheus must alert too, and critically if the cluster is down.

The states are in the package `alerts`.

One fault must give one incident, whose advice ends the alert. The walks run in plaintext, and with a password and
TLS. Status reports `deposed`, `script-busy`, `stamps-ahead` and `syncing` under another kind here, so they are also
checked in `trefoil_problem`.
"""

import contextlib
import os

import pytest
from harness.alerts import lone, merging, migrations, single_leader
from harness.alerts.site import Site
from harness.alerts.table import Walk
from harness.manual.tables import alert_kinds, cause_severities
from harness.processes.faults import library, preloaded

__all__ = ["library", "preloaded"]

pytestmark = pytest.mark.trefoil

MODULES = (lone, single_leader, merging, migrations)
WALKS = [it for module in MODULES for it in vars(module).values() if isinstance(it, Walk)]
NOT_RAISED = {
    "replication-blocked": "needs a router that drops large packets, as in test_half_failures.py",
    "scrub-overdue": "needs an hour of CLOCK_BOOTTIME, which a node reads without libc, so libfaketime has no effect",
}


def cases():
    for number, walk in enumerate(WALKS):
        marks = [pytest.mark.data_mismatch] if walk is single_leader.mismatch else []
        yield pytest.param(walk, "plain", id=f"{walk.name}-plain", marks=marks)
        yield pytest.param(walk, "tls_variable" if number % 2 else "tls_file", id=f"{walk.name}-tls", marks=marks)


def test_every_kind_and_cause_has_a_row():
    raised = {alert.name for walk in WALKS for state in walk.states for alert in state.alerts if "|" not in alert.name}
    assert sorted([*raised, *NOT_RAISED]) == sorted(alert_kinds() | cause_severities().keys())


@pytest.mark.needs("redis-cli")
@pytest.mark.parametrize(("walk", "access"), list(cases()))
def test_walk(walk, access, tmp_path, monkeypatch):
    # Otherwise redis-py parses the system's CAs for each connection.
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    with contextlib.ExitStack() as cleanup:
        walk.run(Site(tmp_path, access, cleanup))
