"""A real Prometheus with the shipped rules, which finds its targets through the nodes' service discovery."""

import json
import signal
import subprocess
import urllib.request

import tools
from clusters import until
from conftest import free_port

from harness.clusters.status_api import api

from .site import Json, Member, Site

TARGETS = "targets?healthy=any"
# The alerts that each health raises, with their severities.
EXPECTED = {
    "healthy": set(),
    "degraded": {("TrefoilStatusDegraded", "warning")},
    "down": {("TrefoilStatusDegraded", "warning"), ("TrefoilStatusDown", "critical")},
}


class Prometheus:
    def __init__(self, site: Site) -> None:
        self.site, self.address = site, f"127.0.0.1:{free_port()}"
        self.file = site.folder / "prometheus.yml"
        self.write_configuration([])
        options = {"config.file": self.file, "storage.tsdb.path": site.folder / "tsdb"}
        options["web.listen-address"] = self.address
        words = [tools.program("prometheus"), *(f"--{name}={value}" for name, value in options.items())]
        with (site.folder / "prometheus.log").open("w") as log:
            self.process = site.cleanup.enter_context(subprocess.Popen(words, stderr=log))
        site.cleanup.callback(self.process.kill)
        until(lambda: self.get("rules")["groups"], "the rules in Prometheus")

    def write_configuration(self, sources: list[Member]) -> None:
        urls = [f"http://{node.options['http']}/api/{TARGETS}" for node in sources]
        job = {"job_name": "trefoil", "http_sd_configs": [{"url": url, "refresh_interval": "1s"} for url in urls]}
        configuration = {
            # The timeout cannot exceed the interval, and a scrape waits a second for a node that hangs.
            "global": {"scrape_interval": "2s", "evaluation_interval": "500ms"},
            "rule_files": [str(tools.ROOT / "packaging/monitoring/alerts.yml")],
            "scrape_configs": [job],
        }
        self.file.write_text(json.dumps(configuration))

    def get(self, path: str) -> Json:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.address}/api/v1/{path}", timeout=20) as response:
            return json.load(response)["data"]

    def discover_through(self, asked: Member) -> None:
        """Waits until only that node's targets are scraped. As the manual says, REPLICAOF nodes are listed too."""
        sources = [node for node in self.site.nodes if node is asked or node.is_unmanaged]
        sources = [node for node in sources if node.process.poll() is None]
        self.write_configuration(sources)
        self.process.send_signal(signal.SIGHUP)

        def has_targets() -> bool:
            listed = {target for node in sources for group in api(node, TARGETS) for target in group["targets"]}
            return listed == {it["labels"]["instance"] for it in self.get("targets")["activeTargets"]}

        until(has_targets, "the targets")

    def alerts(self) -> set[tuple[str, str]]:
        """Pending alerts count. alerts.test.yml checks that they fire once their time has passed."""
        return {(it["labels"]["alertname"], it["labels"]["severity"]) for it in self.get("alerts")["alerts"]}

    def await_alerts(self, asked: Member) -> None:
        """Asks for the status each time, because a failover can end an outage meanwhile."""

        def agrees() -> bool:
            return EXPECTED[self.site.await_status(asked, lambda _: None)["health"]] <= self.alerts()

        until(agrees, "the alerts for the cluster's health")

    def await_resolution(self) -> None:
        until(lambda: self.alerts().isdisjoint(EXPECTED["down"]), "the end of the alerts")
