"""The pytest fixture and `startCluster()` of the packages, and the parts of `trefoil cluster` behind them."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
import tools
import trefoil_server
from conftest import binary
from tools import ROOT
from trefoil_server import Cluster, ClusterError

pytestmark = pytest.mark.trefoil

TIMEOUT = 180
PYTEST = [sys.executable, "-m", "pytest", "-p", "trefoil_server.pytest_plugin", "-p", "no:cacheprovider"]
NODE_IMPORTS = 'import { test } from "node:test"; import { startCluster } from "trefoil-server";'


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch):
    """Lays the Python package out like an installed wheel whose script is not on PATH."""
    record = tmp_path / "site/trefoil_server-0.dist-info/RECORD"
    record.parent.mkdir(parents=True)
    record.write_text("../trefoil,,\n")
    (tmp_path / "trefoil").symlink_to(binary())
    monkeypatch.syspath_prepend(tmp_path / "site")
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}/site:{ROOT}/packaging/python")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    yield
    left = processes()
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert not left


def install_npm_packages():
    node = tools.program("node")
    shutil.copytree(ROOT / "packaging/npm", "node_modules/trefoil-server")
    platform = run(node, "-p", "`${process.platform}-${process.arch}`").strip()
    executable = Path(f"node_modules/trefoil-server-{platform}/bin/trefoil")
    executable.parent.mkdir(parents=True)
    executable.symlink_to(binary())
    Path("node_modules/ioredis").symlink_to(tools.NODE_MODULES / "ioredis")
    return node


def runner(language, python, javascript):
    """The command that runs one test with this body."""
    if language == "python":
        Path("test_it.py").write_text(f"import os, sys\ndef test_it(trefoil_cluster):\n    {python}\n")
        return [*PYTEST, "-s", "test_it.py"]
    Path("it.mjs").write_text(f'{NODE_IMPORTS} test("it", async (t) => {{ {javascript} }});')
    return [install_npm_packages(), "it.mjs"]


def run(*words, status=0):
    result = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT)
    assert result.returncode == status, result.stdout
    return result.stdout


def processes():
    """The supervisors and nodes of this test."""
    found = []
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if bytes(Path.cwd() / "trefoil-") in (path / "cmdline").read_bytes():
                found.append(int(path.name))
    return found


def wait_for(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def ask(node, *words):
    with redis.Redis.from_url(node.url, password="secret", socket_timeout=TIMEOUT) as client:
        return client.execute_command(*words)


def test_python_example():
    assert "3 passed" in run(*PYTEST, ROOT / "examples/testing")


@pytest.mark.parametrize(("names", "count"), [("bug", 1), ("fix|failover", 2)])
def test_javascript_example(names, count):
    for path in (ROOT / "examples/testing").glob("*.js"):
        shutil.copy(path, ".")
    output = run(install_npm_packages(), "--test-reporter=tap", f"--test-name-pattern={names}", "profiles.test.js")
    assert f"# pass {count}" in output


def replace_partitioned_leader(cluster):
    old = cluster.leader
    old.partition()
    assert cluster.leader != old and old in cluster.followers
    ask(cluster.leader, "SET", "key", "value")
    cluster.heal()
    cluster.wait_converged()
    for follower in cluster.followers:
        with pytest.raises(redis.ReadOnlyError):
            ask(follower, "SET", "key", "refused")
    return 3


def write_to_shards(cluster):
    assert [node.shard for node in cluster.leaders] == [0, 1]
    with pytest.raises(ClusterError, match="has 2 leaders"):
        _ = cluster.leader
    ask(cluster.nodes[0], "SET", "key", "value")
    return 1


def write_in_partitioned_region(cluster):
    cluster.partition("eu")
    assert [node.region for node in cluster.leaders] == ["us", "eu"]
    ask(cluster.nodes[0], "SET", "key", "value")
    with pytest.raises(ClusterError, match="timed out after 100ms.*\n.*node 1: cut off"):
        cluster.wait_converged(timeout=0.1)
    assert ask(cluster.nodes[1], "GET", "key") is None
    return 2


def write_without_one_replica(cluster):
    assert cluster.leaders == cluster.followers == []
    cluster.nodes[2].kill()
    cluster.nodes[1].delay(5)
    ask(cluster.nodes[0], "SET", "key", "value")
    cluster.nodes[2].start()
    return 3


# Each scenario writes one key, and returns the number of nodes that must then store it.
SCENARIOS = {
    replace_partitioned_leader: {"nodes": 3, "readonly_followers": True},
    write_to_shards: {"shards": 2, "nodes": 2},
    write_in_partitioned_region: {"regions": ["us", "eu"], "round_trip": 2},
    write_without_one_replica: {"leaderless": True},
}


@pytest.mark.timing
def test_four_topologies_run_at_once():
    def start(options):
        routing = {"shard-routing": "forward"} if "shards" in options else {}
        return stack.enter_context(Cluster(**options, parameters={"requirepass": "secret", **routing}))

    def play(scenario, cluster):
        copies = scenario(cluster)
        cluster.heal()
        cluster.wait_converged()
        assert sum("db0" in ask(node, "INFO", "keyspace") for node in cluster.nodes) == copies, cluster.logs()

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(4) as pool:
        clusters = list(pool.map(start, SCENARIOS.values()))
        assert len(processes()) == 4 + 10
        list(pool.map(play, SCENARIOS, clusters))
    assert not list(Path().glob("trefoil-*"))


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_killed_runner_leaves_no_process(language):
    words = runner(
        language,
        "a, b = trefoil_cluster(nodes=2).nodes; b.kill(); b.start(); a.pause_replication(); "
        "print('READY', flush=True); sys.stdin.read()",
        "const [a, b] = (await startCluster({ nodes: 2 })).nodes; await b.kill(); await b.start(); await b.delay(1); "
        "await a.partition(); console.log('READY'); await process.stdin.toArray();",
    )
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as process:
        assert any(line.endswith(b"READY\n") for line in process.stdout)
        assert len(processes()) == 3
        os.kill(int(next(Path().glob("trefoil-*/node-0/trefoil.pid")).read_text()), signal.SIGSTOP)
        os.killpg(process.pid, signal.SIGKILL)
    wait_for(lambda: not processes())


def test_forked_process_does_not_keep_cluster_alive():
    # The child lives until its parent has exited.
    script = "c = Cluster(nodes=1); r, w = os.pipe(); c.stop() if os.fork() else (os.close(w), os.read(r, 1))"
    assert run(sys.executable, "-c", f"import os; from trefoil_server import Cluster; {script}; os._exit(0)") == ""


def test_exit_of_forked_process_keeps_cluster_files():
    script = "c = Cluster(nodes=1); os.waitpid(os.fork() or sys.exit(), 0); print(c.leader.name); c.stop()"
    assert run(sys.executable, "-c", f"import os, sys; from trefoil_server import Cluster; {script}") == "node-0\n"


def test_input_closes_during_startup(tmp_path):
    words = [binary(), "cluster", "--base-port=auto", "--json", "--kill-on-eof", f"--data-dir={tmp_path}/trefoil-data"]
    # At this distance, the regions are still forming their cluster when the input closes.
    words += ["--regions=us,eu", "--round-trip=10000"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        wait_for(lambda: len(processes()) == 3)
        assert process.communicate(timeout=TIMEOUT)[0] == b""
    assert process.returncode == 0


def test_npm_command_prints_one_line_and_stops_on_sigterm(tmp_path):
    install_npm_packages()
    Path("link").symlink_to("node_modules/trefoil-server/bin/trefoil.bin")
    words = ["./link", "cluster", "--nodes=1", "--base-port=auto", "--json", f"--data-dir={tmp_path}/trefoil-data"]
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        ready, running = process.stdout.readline(), processes()
        process.terminate()
        assert process.stdout.read() == b""
    [node] = json.loads(ready)["nodes"]
    assert (node["role"], node["http"]) == ("leader", f"127.0.0.1:{node['port'] + 1000}")
    assert (set(running), process.returncode) == ({process.pid, node["pid"]}, 0)


@pytest.mark.parametrize("language", ["python", "javascript"])
def test_failed_test_shows_logs(language):
    words = runner(language, "trefoil_cluster(nodes=1); 1 / 0", "await startCluster({ nodes: 1, test: t }); throw 1;")
    output = run(*words, status=1)
    assert "node-0 (redis://" in output and "accepting connections" in output
    assert not list(Path().glob("trefoil-*"))


def test_forgotten_cluster_with_readonly_followers_ends_with_node():
    body = """const { rejects } = await import("node:assert"), { Redis } = await import("ioredis");
        const cluster = await startCluster({ nodes: 2, readonlyFollowers: true });
        const client = new Redis((await cluster.followers())[0].url);
        await rejects(client.set("key", "value").finally(() => client.disconnect()), /READONLY/);"""
    run(*runner("javascript", None, body))
    wait_for(lambda: not processes())


BAD_OPTIONS = {
    "invalid value '0' for '--nodes": {"nodes": 0},
    "not a multiple of --shards": {"nodes": 3, "shards": 2},
    "cannot be used with": {"regions": ["us", "eu"], "leaderless": True},
    "maxmemory": {"parameters": {"max-memory": 1}},
    "replicas": {"replicas": 2},
    "has no followers": {"leaderless": True, "readonly_followers": True},
    "sets follower-writes": {"readonly_followers": True, "parameters": {"follower-writes": "moved"}},
}


def test_bad_options_in_python():
    for message, options in BAD_OPTIONS.items():
        with pytest.raises((ClusterError, TypeError), match=message):
            Cluster(**options)
    assert not list(Path().glob("trefoil-*"))


def test_bad_options_in_javascript():
    cases = json.dumps(BAD_OPTIONS).replace("readonly_followers", "readonlyFollowers")
    body = f"""const {{ rejects }} = await import("node:assert");
        for (const [message, options] of Object.entries({cases}))
          await rejects(startCluster(options), new RegExp(message));"""
    run(*runner("javascript", None, body))
    assert not list(Path().glob("trefoil-*"))


def test_missing_executable(monkeypatch):
    on_alpine = 'fs.existsSync = (file) => file === "/etc/alpine-release"; require("trefoil-server").executable()'
    assert "needs glibc" in run(install_npm_packages(), "-e", on_alpine, status=1)
    shutil.rmtree(package := next(Path("node_modules").glob("trefoil-server-*")))
    assert f"install {package.name}" in run("sh", "node_modules/trefoil-server/bin/trefoil.bin", status=1)
    Path("trefoil").unlink()
    monkeypatch.setenv("PATH", "")
    with pytest.raises(ClusterError, match="reinstall"):
        trefoil_server.executable()
