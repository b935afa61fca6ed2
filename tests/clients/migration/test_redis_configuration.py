"""Configuration files written for Redis or Valkey, and the Sentinel port."""

import contextlib
import hashlib
import os
import pathlib
import signal
import socket
import subprocess
import tempfile

import pytest
import redis
from clusters import until
from conftest import binary, free_port
from harness.clusters.topologies import PresetCluster
from redis_servers import leader_first, program

pytestmark = pytest.mark.trefoil


class Configured:
    def __init__(self, folder):
        self.folder, self.file, self.port, self.process = folder, folder / "redis.conf", free_port(), None

    def command(self, text, flags):
        if text is not None:
            self.file.write_bytes(text if isinstance(text, bytes) else text.encode())
        return [binary(), "server", self.file, "--port", str(self.port), "--dir", "data", "--http", "off", *flags]

    def start(self, text, *flags, env=None, **client):
        self.stop()
        with (self.folder / "log").open("w") as log:
            words = self.command(text, flags)
            self.process = subprocess.Popen(words, cwd=self.folder, stdout=subprocess.PIPE, stderr=log, env=env)
        self.ready = self.process.stdout.readline().decode()
        assert self.ready.startswith("ready"), self.log()
        return redis.Redis(port=self.port, decode_responses=True, retry=None, **client)

    def run(self, text, *flags):
        self.stop()
        return subprocess.run(self.command(text, flags), cwd=self.folder, capture_output=True, text=True, timeout=60)

    def log(self):
        return (self.folder / "log").read_text()

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.communicate(timeout=60)
            self.process = None


@pytest.fixture
def node():
    # pytest's folders have names too long for a Unix socket.
    with tempfile.TemporaryDirectory() as folder:
        node = Configured(pathlib.Path(folder))
        yield node
        node.stop()


@pytest.mark.parametrize("peer", ["redis8", "valkey"])
def test_every_directive_of_a_real_server_is_accepted(node, peer):
    port = free_port()
    words = [program(peer), "--port", str(port), "--bind", "127.0.0.1"]
    with subprocess.Popen(words, cwd=node.folder, stdout=subprocess.DEVNULL) as process:
        try:
            source = redis.Redis(port=port, decode_responses=True)
            until(source.ping, "the peer")
            directives = source.config_get("*")
        finally:
            process.kill()
    client = node.start("".join(f'{name} "{value}"\n' for name, value in directives.items()))
    assert client.config_get("save") == {"save": directives["save"]}
    [notice] = [line for line in node.log().splitlines() if "have no effect" in line]
    assert "[appendonly] `fsync` sets" in notice and "`persistence no`" in notice


@pytest.mark.parametrize("ending", [b"\n", b"\r\n", b"\r"])
def test_encodings_and_line_endings(node, ending):
    lines = [b"\xef\xbb\xbftimeout 70", b"# caf\xe9", b'requirepass "two words"', b"appendonly no"]
    assert node.start(ending.join(lines), password="two words").config_rewrite()
    assert all(line in node.file.read_bytes() for line in lines[1:])
    assert node.start(None, password="two words").config_get("timeout") == {"timeout": "70"}


def test_all_errors_are_reported_with_their_lines_and_without_values(node):
    cases = {
        "maxmemroy 1gb": "did you mean `maxmemory`?",
        "requirepass hunter2 # prod": "a comment must be on its own line",
        "masterauth hunter2 more": "takes one value but has 2",
        "include redis.conf": "includes itself",
        "include missing.conf": "can't be read",
        "tls-protocols TLSv1.3": "always both enabled",
        "unixsocketgroup redis": "setgid",
        "loadmodule search.so": "not supported",
        "appendonly maybe": "'yes' or 'no'",
        "databases 17": "between 1 and 16",
    }
    ran = node.run("\n".join(cases))
    assert ran.returncode == 1 and "hunter2" not in ran.stderr and not (node.folder / "data").exists()
    for number, (line, reason) in enumerate(zip(ran.stderr.splitlines(), cases.values(), strict=True), 1):
        assert f"line {number}:" in line and reason in line


def test_includes_apply_in_order_and_survive_a_rewrite(node):
    (node.folder / "1.part").write_text("timeout 11\nsave 900 1\nmasterauth hunter2\n")
    (node.folder / "2.part").write_text("timeout 22\n")
    client = node.start("timeout 5\ninclude ?.part\nsave 300 10\n")
    assert client.config_get("timeout", "save") == {"timeout": "22", "save": "900 1 300 10"}
    assert client.config_set("timeout", 0) and client.config_rewrite()
    assert "hunter2" not in node.file.read_text()
    assert node.start(None).config_get("timeout", "save") == {"timeout": "0", "save": "900 1 300 10"}
    assert node.start(None, "--save", "60", "1", "--save", "30 2").config_get("save") == {"save": "60 1 30 2"}


def test_users(node):
    digest = hashlib.sha256(b"pw").hexdigest()
    client = node.start(f"user default off\nuser app on #{digest} ~app:* +@all", username="app", password="pw")
    assert client.set("app:1", 1)
    with pytest.raises(redis.exceptions.NoPermissionError):
        client.get("other")
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(port=node.port, retry=None).ping()
    assert "line 2" in node.run("user a on\nuser b +nonsense").stderr
    assert "aclfile" in node.run("user a on\naclfile users.acl").stderr


def test_renamed_and_disabled_commands(node):
    hidden = "b840fc02d524045429941cc15f59e41cb7be6c52"
    client = node.start(f'rename-command FLUSHALL ""\nrename-command config {hidden}\nrename-command GET fetch')
    assert client.set("k", "v") and client.execute_command("FETCH", "k") == "v"
    assert client.execute_command(hidden, "SET", "timeout", 9) == "OK"
    for words in (["flushall"], ["GET", "k"], ["CONFIG", "GET", "*"], ["EVAL", "redis.call('flushall')", 0]):
        with pytest.raises(redis.ResponseError, match="(?i)unknown"):
            client.execute_command(*words)
    assert "already a command" in node.run("rename-command get set").stderr


def test_debug_can_be_disabled(node):
    client = node.start("enable-debug-command no")
    with pytest.raises(redis.ResponseError, match="enable-debug-command"):
        client.execute_command("DEBUG", "SLEEP", 0)
    with pytest.raises(redis.ResponseError, match="enable-debug-command"):
        client.pipeline().execute_command("DEBUG", "SLEEP", 0).execute()
    assert node.start("enable-debug-command local").execute_command("DEBUG", "SLEEP", 0)


def test_fewer_databases(node):
    client = node.start("databases 2")
    assert client.set("k", 1) and client.copy("k", "k", destination_db=1)
    script = ["EVAL", "redis.call('select', 2)", 0]
    for words in (["SELECT", 2], ["MOVE", "k", 2], ["COPY", "k", "k", "DB", 2], ["SWAPDB", 0, 2], script):
        with pytest.raises(redis.ResponseError, match="out of range"):
            client.execute_command(*words)
    assert client.pipeline().select(2).incr("k").execute(raise_on_error=False)[1] == 2
    assert "database 1 has keys" in node.run("databases 1").stderr


@pytest.mark.needs("redis-cli")
def test_a_unix_socket_can_replace_the_port(node):
    path = node.folder / "redis.sock"
    for _ in range(2):
        client = node.start(f"unixsocket {path}\nunixsocketperm 770", "--port", "0", unix_socket_path=str(path))
        assert node.ready.split() == ["ready", f"unix://{path}"]
        assert path.stat().st_mode & 0o777 == 0o770
        assert client.set("k", "v" * 1_000_000) and len(client.get("k")) == 1_000_000
        assert "U" in client.client_info()["flags"]
        assert client.config_get("peer") == {"peer": "off"}
        subprocess.run(["redis-cli", "-s", path, "--rdb", node.folder / "copy.rdb"], check=True, timeout=60)
        assert "in use" in Configured(node.folder).run(None).stderr
        node.process.kill()
    node.start(None)
    node.stop()
    assert not path.exists()
    assert "not a socket" in node.run("unixsocket redis.conf").stderr and node.file.exists()


def test_daemonize_returns_when_ready_or_reports_the_failure(node):
    pidfile = node.folder / "redis.pid"
    assert node.run(f"daemonize yes\npidfile {pidfile}").returncode == 0
    pid = int(pidfile.read_text())
    try:
        assert redis.Redis(port=node.port).info()["process_id"] == pid == os.getsid(pid)
        second = node.run(None)
        assert second.returncode == 1 and "in use" in second.stderr and pidfile.exists()
    finally:
        os.kill(pid, signal.SIGTERM)
    until(lambda: not pidfile.exists(), "a clean stop")


@pytest.mark.needs("namespaces")
def test_daemonize_works_where_the_session_leader_is_in_another_pid_namespace(node):
    # The namespace, and the daemon with it, ends with the foreground process.
    words = ["unshare", "--user", "--map-root-user", "--pid", "--fork", *node.command("daemonize yes", ())]
    ran = subprocess.run(words, cwd=node.folder, capture_output=True, text=True, timeout=60)
    assert ran.returncode == 0 and ran.stdout.startswith("ready"), ran.stderr


def test_a_supervised_node_stays_in_the_foreground(node):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(node.folder / "notify"))
        manager.settimeout(30)
        client = node.start("supervised auto\ndaemonize yes", env={"NOTIFY_SOCKET": manager.getsockname()})
        until(lambda: manager.recv(1000) == b"READY=1", "readiness")
        assert client.info()["process_id"] == node.process.pid


def test_the_sentinel_port_of_a_lone_node(node):
    port = free_port()
    node.start(f"sentinel-port {port}\nrequirepass pw")
    sentinel = redis.Redis(port=port, password="pw", decode_responses=True)
    assert sentinel.sentinel_master("mymaster")["port"] == node.port
    assert sentinel.info()["redis_mode"] == "sentinel" and sentinel.role() == ["sentinel", ["mymaster"]]
    for words in (["GET", "k"], ["PUBLISH", "a", "b"], ["RESET"], ["CONFIG", "GET", "*"]):
        with pytest.raises(redis.ResponseError, match="unknown command"):
            sentinel.execute_command(*words)
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(port=port, retry=None).sentinel_masters()


def test_the_sentinel_port_carries_only_failovers(tmp_path):
    cluster, ports = PresetCluster(tmp_path, "cluster"), [free_port() for _ in range(3)]
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.kill)
        leader, *_ = nodes = leader_first(cluster.start(lambda at: cluster.flags(at) | {"sentinel-port": ports[at]}))
        ports = [member.options["sentinel-port"] for member in nodes]
        sentinel = redis.Redis(port=ports[2], decode_responses=True)
        until(lambda: {it["port"] for it in sentinel.sentinel_sentinels("mymaster")} == set(ports[:2]), "sentinels")
        events = sentinel.pubsub()
        events.psubscribe("*")
        assert events.get_message(timeout=30)["type"] == "psubscribe"
        for member in cluster.nodes:
            assert member.ask("PUBLISH", "news", "x") == member.ask("PUBLISH", "+switch-master", "forged") == 0
        leader.kill()
        event = events.get_message(timeout=30)
        assert event["channel"] == "+switch-master" and event["data"].split()[2] == str(leader.port)
        master = redis.Sentinel([("127.0.0.1", port) for port in ports[1:]]).master_for("mymaster")
        until(lambda: master.set("k", "v"), "a write on the new leader")


def test_obsolete_directives_and_database_rules(node):
    lines = ["list-max-ziplist-entries 512", "list-max-ziplist-value 64", "user ann on nopass ~* alldbs +get (alldbs)"]
    assert node.start("\n".join(lines), username="ann", password="any").get("key") is None
    cases = {
        "db=0,1": "cannot be limited to some databases. Use key patterns, or 'alldbs' (rule 'db=0,1')",
        "resetdbs": "(rule 'resetdbs')",
        "+nosuch": "(rule '+nosuch')",
        "hunter2": "Syntax error (rule 2 after the user's name)",
        "(~a hunter2)": "Syntax error (rule 2 after the user's name)",
    }
    for rule, error in cases.items():
        ran = node.run(f"user ann on {rule}")
        assert ran.returncode == 1 and error in ran.stderr and "hunter2" not in ran.stderr, ran.stderr


class WithoutDir(Configured):
    def command(self, text, flags):
        return [word for word in super().command(text, flags) if word not in ("--dir", "data")]


def test_a_file_without_dir_finds_the_data_where_redis_left_it(tmp_path):
    (tmp_path / "appendonly.aof").write_bytes(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n")
    node = WithoutDir(tmp_path)
    try:
        assert node.start("peer off").incr("n") == 2
        (tmp_path / "appendonly.aof").rename(tmp_path / "moved")
        assert node.start(None).get("n") == "2"
        assert not (tmp_path / "trefoil-data").exists()
        (tmp_path / "moved").rename(tmp_path / "appendonly.aof")
        node.start(None, "--data-dir", "trefoil-data")
        assert node.start(None).get("n") is None
        assert "appendonly.aof is ignored" in node.log()
    finally:
        node.stop()
