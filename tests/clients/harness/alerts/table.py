"""The rows of the table, and the checks that they all get.

A walk starts one cluster and takes it through its states. A state is a generator: it causes a fault, and yields the
node to ask. It is resumed with the expected alerts, checks their claims, and follows their advice.
"""

import dataclasses
import re
from collections.abc import Callable, Generator

import pytest
from clusters import until

from .prometheus import Prometheus
from .site import PASSWORD, Json, Member, Site

# redis-cli prints an error reply like any other, and exits with 0.
ERROR_REPLY = re.compile(r"\A(?!OK\b)[A-Z]{3,} [A-Za-z][a-z]")

Steps = Generator[Member, list[Json], None]


@dataclasses.dataclass(frozen=True)
class Alert:
    """A kind or a cause (or `one|other`), with patterns for its text and for the output of its command."""

    name: str
    text: str
    output: str
    # For a node's problem that status explains from the cluster's view: the kind of that alert.
    shown_as: str = ""

    def find(self, status: Json) -> Json | None:
        names = set(f"{self.name}|{self.shown_as}".split("|"))
        named = (it for it in status["alerts"] if names & {it["kind"], it["cause"]})
        return next((it for it in named if re.search(self.text, it["text"])), None)


@dataclasses.dataclass(frozen=True)
class State:
    steps: Callable[[Site], Steps]
    alerts: tuple[Alert, ...]
    # The number of incidents, apart from notes.
    incidents: int = 1
    # Whether the alerts record an event, and so outlast the remedy.
    lasts: bool = False
    # Whether the state exists only with TLS or a password.
    is_secure_only: bool = False

    def lacks(self, status: Json) -> list[str]:
        missing = [alert.name for alert in self.alerts if not alert.find(status)]
        count = sum(it["health"] != "healthy" for it in status["incidents"])
        return missing + [f"{self.incidents} incidents"] * (count != self.incidents)

    def check(self, site: Site, status: Json) -> None:
        alerts, incidents = status["alerts"], status["incidents"]
        assert sorted(at for it in incidents for at in it["alerts"]) == list(range(len(alerts)))
        assert all(it["cause"] and it["advice"] for it in incidents if it["health"] != "healthy"), incidents
        outputs = {line: site.paste(line) for line in sorted({it["command"] for it in alerts + incidents})}
        for line, output in outputs.items():
            assert PASSWORD.split()[-1] not in line
            assert not ("redis-cli" in line and ERROR_REPLY.search(output)), f"{line}\n{output}"
        for alert in self.alerts:
            line = alert.find(status)["command"]
            assert re.search(alert.output, outputs[line]), f"{alert}\n{line}\n{outputs[line]}"

    def run(self, site: Site, prometheus: Prometheus | None) -> None:
        if self.is_secure_only and not site.is_secure:
            return
        print("state:", self.steps.__name__)
        site.errors.clear()
        steps = self.steps(site)
        asked = next(steps)
        for alert in self.alerts:
            if alert.shown_as:
                until(lambda it=alert: any(node.has_problem(it.name) for node in site.nodes), alert.name)
        status = site.await_status(asked, self.lacks)
        self.check(site, status)
        if prometheus and status["health"] != "healthy":
            prometheus.discover_through(asked)
            prometheus.await_alerts(asked)
        with pytest.raises(StopIteration):
            steps.send([with_incident(status, alert.find(status)) for alert in self.alerts])
        for effect in (effect for it in status["incidents"] for effect in it["effects"] if " get " in effect):
            codes = set(re.findall("[A-Z]{3,}", effect))
            assert not codes or codes & site.errors, (effect, site.errors)
        site.await_health()
        if prometheus:
            prometheus.await_resolution()
        if not self.lasts:
            site.await_status(site.nodes[0], lambda it: [alert.name for alert in self.alerts if alert.find(it)])


class Walk:
    """Decorates the function that starts a walk's cluster."""

    def __init__(self, start: Callable[[Site], None]) -> None:
        self.start, self.name = start, start.__name__
        self.states: list[State] = []

    def state(self, *alerts: Alert, **options: int) -> Callable[..., None]:
        return lambda steps: self.states.append(State(steps, alerts, **options))

    def run(self, site: Site) -> None:
        # The alerts do not depend on TLS or passwords, so one of the two runs is enough.
        prometheus = None if site.is_secure else Prometheus(site)
        self.start(site)
        site.await_health()
        for state in self.states:
            state.run(site, prometheus)


def with_incident(status: Json, alert: Json) -> Json:
    index = status["alerts"].index(alert)
    return alert | {"incident": next(it for it in status["incidents"] if index in it["alerts"])}


def follow_advice(site: Site, alert: Json, subcommand: str, **placeholders: str) -> None:
    """Runs a command from the next step of the alert's incident, as it is printed."""
    found = re.search(f"trefoil {subcommand}[^`]*", alert["incident"]["advice"])
    assert found, alert
    site.paste(re.sub(r"\b[A-Z]+\b", lambda word: placeholders.get(word[0], word[0]), found[0]))


def advised(alert: Json, words: str) -> str:
    """Returns the words, which the alert must advise."""
    assert words in " ".join([alert["advice"], *alert["remedies"]]), alert
    return words
