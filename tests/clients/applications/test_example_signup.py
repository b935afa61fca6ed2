"""examples/signup in two regions, with default settings."""

import contextlib
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import tools
from clusters import until
from harness.clusters.local import client, fault, local_cluster
from harness.features.guestbooks import Browser
from ports import CLUSTER_PORT_OFFSETS, free_base_port, free_port

pytestmark = pytest.mark.trefoil

EXAMPLE = tools.ROOT / "examples/signup"


@contextlib.contextmanager
def flask(node_port, *words, **options):
    env = os.environ | {"TREFOIL_URL": f"redis://127.0.0.1:{node_port}"}
    command = [sys.executable, "-m", "flask", "--app", "signup", *map(str, words)]
    with subprocess.Popen(command, cwd=EXAMPLE, env=env, **options) as process:
        try:
            yield
            assert process.poll() is None, f"flask {words[0]} has exited"
        finally:
            process.kill()


@pytest.fixture
def sites(tmp_path):
    """The web ports of `us` and `eu`. Each region's worker writes to `PORT.out`."""
    base, ports = free_base_port(CLUSTER_PORT_OFFSETS), [free_port(), free_port()]
    with local_cluster(tmp_path, base, "--regions", "us,eu", "--round-trip", "150"), contextlib.ExitStack() as stack:
        for node, port in enumerate(ports, base):
            stack.enter_context(flask(node, "run", "--port", port))
            stack.enter_context(flask(node, "work", stdout=stack.enter_context((tmp_path / f"{port}.out").open("w"))))
        until(lambda: all(Browser().request(port, "GET", "/me").status == 401 for port in ports), "web processes")
        until(lambda: client(base).info("clients")["blocked_clients"] == 2, "both workers, waiting in the home")
        yield ports


def sign_up(port, name, browser=None):
    return (browser or Browser()).request(port, "POST", "/users", name=name).status


def user(port, browser):
    return json.loads(browser.request(port, "GET", "/me").text).get("name")


def test_names_and_jobs_are_exclusive_and_sessions_are_local(tmp_path, sites):
    us, eu = sites
    names, ada = [f"user_{number}" for number in range(4)], Browser()

    def await_welcomes(*names):
        def welcomed():
            return [re.findall(r"Welcome, (\w+)!", (tmp_path / f"{port}.out").read_text()) for port in sites]

        until(lambda: set(sum(welcomed(), [])) >= set(names), "all jobs")
        assert all(welcomed()) and sorted(sum(welcomed(), [])) == sorted(names)

    assert {sign_up(eu, name) for name in ("", "Ada", "ada\n", "a" * 33)} == {400}
    with ThreadPoolExecutor() as pool:
        for name in names:
            assert sorted(pool.map(sign_up, sites, [name, name])) == [201, 409]
    assert sign_up(eu, "ada", ada) == 201
    until(lambda: user(us, ada) == "ada", "the session in the other region")
    await_welcomes(*names, "ada")

    fault(tmp_path, "partition", "eu")
    # The home can still hand one of these jobs to the worker that is cut off.
    assert sign_up(us, "alan") == sign_up(us, "grace") == 201
    assert sign_up(eu, "grace") == 503
    assert user(eu, ada) == user(us, ada) == "ada"
    fault(tmp_path, "heal")
    until(lambda: sign_up(eu, "grace") == 409, "the home's answer")
    await_welcomes(*names, "ada", "alan", "grace")
