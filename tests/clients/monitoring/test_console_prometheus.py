"""The alert rules and the Grafana dashboard, checked with promtool and against real nodes' metrics."""

import json
import re
import subprocess

import pytest
import tools
from clusters import until
from deployments import deploy, http_get
from tools import ROOT

pytestmark = pytest.mark.trefoil

MONITORING = ROOT / "packaging/monitoring"
RULES = (MONITORING / "alerts.yml").read_text()
DASHBOARD = (MONITORING / "grafana-dashboard.json").read_text()


def promtool(*words, text=None):
    program = tools.program("promtool")
    ran = subprocess.run([program, *words], input=text, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_every_alert_fires_and_resolves():
    promtool("check", "rules", MONITORING / "alerts.yml")
    promtool("test", "rules", MONITORING / "alerts.test.yml")
    alerts = set(re.findall(r"- alert: (\w+)", RULES))
    tests = (MONITORING / "alerts.test.yml").read_text()
    assert alerts
    assert set(re.findall(r"alertname: (\w+)\s+exp_alerts:\s+- exp_labels", tests)) == alerts
    assert set(re.findall(r"alertname: (\w+), exp_alerts: \[\]", tests)) == alerts


def test_the_dashboard_queries_are_valid_promql(tmp_path):
    queries = [target["expr"] for panel in json.loads(DASHBOARD)["panels"] for target in panel.get("targets", [])]
    assert queries
    rules = [{"record": f"q{at}", "expr": query.replace("$__rate_interval", "1m")} for at, query in enumerate(queries)]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", tmp_path / "rules.yml")


def test_real_nodes_export_every_metric_in_use(tmp_path):
    used = set(re.findall(r"\b(?:trefoil|process)_\w+", RULES + DASHBOARD))
    # Only a growing node exports this one; test_health.py checks it.
    used.remove("trefoil_capacity_left_seconds")
    # The label values that the expressions select.
    selected = ['role="leader"', 'state="detached"', 'state="lost"', 'state="at-risk"', 'state="stalled"']
    with deploy("region-follower", tmp_path, max_lag_ms=5000, backup_to=tmp_path / "backups") as world:
        until(lambda: world.origin.ask("CHANGES", "SLOT", "CREATE", "search"), "a slot")
        until(lambda: world.origin.ask("HOME", "SET", "lock:", "n0"), "a home")

        def scrape():
            return [http_get(node, "/metrics")[1] for node in world.nodes]

        def missing():
            return used - set(re.findall(r"^\w+", "".join(scrape()), flags=re.MULTILINE))

        try:
            until(lambda: not missing(), "all metrics", 60)
        except AssertionError:
            pytest.fail(f"no node exports {sorted(missing())}")
        pages = scrape()
    assert len(used) > 20
    assert all(label in pages[0] for label in selected)
    for page in pages:
        promtool("check", "metrics", text=page)
