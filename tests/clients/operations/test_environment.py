"""Parameters from `TREFOIL_` environment variables, for each command that serves clients."""

import contextlib
import os
import re
import subprocess

import pytest
import redis
from conftest import binary
from crashes import SCRUB_VARIABLE
from harness.clients.memcached_client import Text
from harness.clusters.local import local_cluster
from ports import CLUSTER_PORT_OFFSETS, free_base_port, free_port

pytestmark = pytest.mark.trefoil


def environment(variables):
    return os.environ | {f"TREFOIL_{name}": str(value) for name, value in variables.items()}


@contextlib.contextmanager
def running(folder, *words, **variables):
    """Yields the addresses of a process once it is ready. Its log is `folder`/server.log."""
    log = folder / "server.log"
    options = {"cwd": folder, "env": environment(variables), "stdout": subprocess.PIPE, "text": True}
    with log.open("ab") as errors, subprocess.Popen([binary(), *words], stderr=errors, **options) as process:
        try:
            ready = process.stdout.readline().split()
            assert ready[:1] == ["ready"], log.read_text()
            yield ready[1:]
        finally:
            process.kill()


def run(folder, *words, **variables):
    return subprocess.run(
        [binary(), *words], cwd=folder, env=environment(variables), capture_output=True, text=True, timeout=60
    )


def node(**variables):
    return {"PORT": free_port(), "PEER": f"127.0.0.1:{free_port()}", "HTTP": "off"} | variables


def connect(port, **options):
    return redis.Redis(port=port, decode_responses=True, socket_timeout=60, **options)


def test_a_node_and_its_tools_need_no_flags(tmp_path, monkeypatch):
    # CONFIG REWRITE would save the interval of the tests.
    monkeypatch.delenv(SCRUB_VARIABLE)
    config, password = tmp_path / "trefoil.conf", tmp_path / "password"
    config.write_text("timeout 100\nhz 11\nmaxclients 11\n")
    password.write_text("sesame\n")
    variables = node(CONFIG=config, DIR="here", HZ=12, MAXCLIENTS=12, REQUIREPASS_FILE=password, PASSWORD="sesame")
    with running(tmp_path, "server", "--maxclients", "13", MAX_MEMORY="1gb", **variables):
        client = connect(variables["PORT"], password="sesame")
        assert client.config_get("timeout", "hz", "maxclients") == {"timeout": "100", "hz": "12", "maxclients": "13"}
        assert (tmp_path / "here").is_dir()
        assert run(tmp_path, "status", **variables).stdout.startswith("HEALTHY")
        assert client.config_rewrite()
    assert config.read_text() == "timeout 100\nhz 11\nmaxclients 13\n"
    log = (tmp_path / "server.log").read_text()
    assert "TREFOIL_DIR, TREFOIL_HTTP, TREFOIL_HZ, TREFOIL_PEER" in log
    assert "did you mean TREFOIL_MAXMEMORY?" in log and log.count("is ignored") == 1


def test_the_file_overrides_the_variable_of_a_password(tmp_path):
    (tmp_path / "trefoil.conf").write_text("requirepass file\n")
    variables = node(CONFIG="trefoil.conf", REQUIREPASS="variable")
    with running(tmp_path, **variables):
        assert connect(variables["PORT"], password="file").ping()


@pytest.mark.parametrize(("name", "value"), [("MAXMEMORY", "lots"), ("CONFIG", "missing.conf"), ("JOIN", "a:b:c")])
def test_an_error_names_the_variable(tmp_path, name, value):
    ran = run(tmp_path, "server", **node(**{name: value}))
    assert ran.returncode == 1 and f"TREFOIL_{name}" in ran.stderr.splitlines()[-1], ran.stderr


def test_a_node_starts_beside_a_service_named_trefoil(tmp_path):
    port, url = free_port(), f"tcp://127.0.0.1:{free_port()}"
    (tmp_path / "trefoil.conf").write_text(f"port {port}\nhttp off\npeer off\n")
    links = {"PORT": url, "SENTINEL_PORT": url, "PORT_6379_TCP": url, "SERVICE_HOST": "127.0.0.1", "SERVICE_PORT": 1}
    with running(tmp_path, "server", "trefoil.conf", **links):
        assert connect(port).ping()
    assert set(re.findall(r"TREFOIL_\w+", (tmp_path / "server.log").read_text())) == {"TREFOIL_CGROUP_LIMITS"}


def test_a_witness_and_a_proxy_share_the_variables_of_a_node(tmp_path):
    first = node(DATA_DIR="node")
    witness = node(DATA_DIR="witness", JOIN=first["PEER"])
    proxy = node(DATA_DIR="proxy", CLUSTER=f"127.0.0.1:{first['PORT']}")
    with running(tmp_path, **first), running(tmp_path, "proxy", **proxy):
        assert connect(proxy["PORT"]).set("key", "value")
        assert connect(first["PORT"]).get("key") == "value"
        with running(tmp_path, "witness", **witness):
            assert connect(witness["PORT"]).config_get("member-kind") == {"member-kind": "witness"}
    assert {path.name for path in tmp_path.iterdir()} == {"node", "witness", "server.log"}
    assert "[TREFOIL_DATA_DIR, TREFOIL_HTTP, TREFOIL_PEER]" in (tmp_path / "server.log").read_text()


def test_variables_override_the_defaults_of_memcached_but_not_its_flags(tmp_path):
    port = free_port()
    with running(tmp_path, "memcached", "-t", "1", MEMCACHE=f"127.0.0.1:{port}", MAXMEMORY="3mb", THREADS=2):
        expected = {"maxbytes": str(3 << 20), "num_threads": "1", "maxconns": "1024"}
        assert expected.items() <= Text(port).stats("settings").items()


def test_the_local_cluster_keeps_the_variables_from_its_nodes(tmp_path, monkeypatch):
    for name, value in {"MAXMEMORY": "5mb", "CONFIG": "missing.conf", "REQUIREPASS_FILE": "missing"}.items():
        monkeypatch.setenv(f"TREFOIL_{name}", value)
    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, "--nodes", "1"):
        assert connect(port).config_get("maxmemory") != {"maxmemory": str(5 << 20)}
