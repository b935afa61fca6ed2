"""No subcommand reports success after a wrong address, port, login, permission or flag."""

import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from clusters import Node, caught_up, node, until  # noqa: F401
from conftest import binary, free_port
from harness.processes.certificates import localhost_tls

pytestmark = pytest.mark.trefoil

PASSWORD = "sesame@/1"
LOGIN = f"-a {PASSWORD}"
USAGE, UNKNOWN = 2, 3

# The arguments that each connecting command needs. One that is missing here fails with a usage error.
ARGUMENTS = {
    "key": "name",
    "backup create": "--to more-backups",
    "backup undo": "--from backups --match * --overwrite",
    "bench": "-n 10 -c 1",
    "cluster demote-voter": "db-0",
    "cluster drain": "db-0",
    "cluster promote-voter": "db-0",
    "cluster remove": "db-0",
    "cluster remove-shard": "0",
    "cluster replace": "db-0",
    "cluster replace-shard": "0",
    "cluster scale": "--prefix db- --nodes 1",
    "config get": "timeout",
    "config set": "timeout 7",
    "diverged apply": "1",
    "diverged drop": "1",
    "diverged show": "1",
    "export": "more.rdb",
    "home of": "key",
    "home remove": "key",
    "home set": "key eu",
    "import": "dump.rdb --replace",
    "keyspace alter": "default fsync=always",
    "region evacuate": "eu",
    "region fail": "eu",
    "region resume": "eu",
}

# For each of the other commands, a wrong address or directory. None if it takes neither.
WRONG_PLACES = {
    "": "--port {taken} --http off --peer off",
    "server": "--port {taken} --http off --peer off --data-dir server",
    "witness": "--port {taken} --http off --peer 127.0.0.1:{taken} --join 127.0.0.1:{closed}",
    "proxy": "--port {taken} --cluster 127.0.0.1:{closed}",
    "memcached": "--port {taken}",
    "healthcheck": "127.0.0.1:{taken}",
    "cluster": "--base-port {taken} --data-dir cluster",
    "cluster recover": "--data-dir {place} --force",
    "cluster delay": "0 1s --data-dir {place}",
    "cluster throttle": "0 1mb --data-dir {place}",
    "cluster wait": "leaders --data-dir {place}",
    **{f"cluster {it}": "0 --data-dir {place}" for it in ("partition", "pause-replication", "kill", "start")},
    **{f"cluster {it}": "--data-dir {place}" for it in ("heal", "faults")},
    **{f"log {it}": "--data-dir {place}" for it in ("show", "verify", "repair")},
    **{f"backup {it}": "--from {place}" for it in ("list", "verify", "rekey", "log")},
    "backup prune": "--from {place} --keep 1d --yes",
    "backup choose": "--from {place} --branch a",
    "backup restore": "--from {place} --data-dir restored",
    "convert": "--data-dir {place} --to converted --region eu",
    "generate man": "dump.rdb/pages",
    **{f"generate {it}": None for it in ("completions", "config-reference", "cli-reference")},
}


class NodeFromFile(Node):
    """Starts like redis-server: without a subcommand, and with a file as its first argument."""

    def words(self, options):
        (self.folder / "redis.conf").write_text("maxmemory 1.5GiB\n")
        return [binary(), "redis.conf", *super().words(options)[2:]]

    def run(self, line, **environment):
        """Runs a tool in the node's folder, and returns its exit code and output."""
        # A tool that ignores its address must find nothing at the default one.
        defaults = {"TREFOIL_PORT": str(self.closed), "TREFOIL_HTTP": f"127.0.0.1:{self.closed}"}
        ran = subprocess.run(
            [binary(), *shlex.split(line)],
            cwd=self.folder,
            env=os.environ | defaults | environment,
            input="",
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert "sesame" not in ran.stdout + ran.stderr, line
        return ran.returncode, ran.stdout + ran.stderr

    def expect(self, cases):
        """Runs rows of a command line, its possible exit codes and a pattern for its output."""
        with ThreadPoolExecutor(6) as pool:
            results = pool.map(self.run, [line for line, _, _ in cases])
        wrong = [
            f"trefoil {line}: exit code {code}: {output[:400]}"
            for (line, codes, pattern), (code, output) in zip(cases, results, strict=True)
            if code not in codes or not re.search(pattern, output)
        ]
        assert not wrong, "\n".join(wrong)


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    folder = tmp_path_factory.mktemp("db")
    options = {"requirepass": PASSWORD, "node_name": "db-0", "http": f"127.0.0.1:{free_port()}"}
    server = NodeFromFile(folder, options | localhost_tls(folder))
    server.closed = free_port()
    yield server
    server.kill()


def commands(db, name=""):
    """Yields the name and the help of each command, at every level."""
    code, text = db.run(f"{name} -h")
    assert code == 0 and "Usage:" in text, name
    yield name, text
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for child in re.findall(r"^  (?!help )(\S+)", listed, re.MULTILINE):
        yield from commands(db, f"{name} {child}".strip())


def connection_mistakes(db, name):
    failed = [UNKNOWN if name in ("status", "key", "repair", "scrub") else 1]
    address = f"127.0.0.1:{db.port}"
    for place, login, pattern in [
        (f"127.0.0.1:{db.closed}", LOGIN, "refused"),
        (db.options["http"], LOGIN, "HTTP|RESP"),
        (f"127.0.0.1:{db.peer_port}", LOGIN, "closed|reset"),
        (address, "", "NOAUTH"),
        (address, "-a sesame-2", "WRONGPASS"),
        (address, f"--user stranger {LOGIN}", "WRONGPASS"),
        (address, f"--user guest {LOGIN}", "NOPERM"),
    ]:
        where = f"--from {place} --to {place}" if name == "migrate" else f"-h {place}"
        yield f"{name} {where} {login} {ARGUMENTS.get(name, '')}", failed, pattern
    yield f"{name} -u redis://:sesame@127.0.0.1:99999", [USAGE], "invalid address"


def test_no_command_succeeds_after_a_mistake(db):
    db.ask("SET", "key", "value")
    db.ask("ACL", "SETUSER", "guest", "on", f">{PASSWORD}", "+@connection", "-@dangerous", "+info", "+role")
    db.expect([(f"{it} -p {db.port} {LOGIN}", [0], "") for it in ("export dump.rdb", "backup create --to backups")])
    (db.folder / "empty").mkdir()
    cases, texts = [], dict(commands(db))
    assert {*ARGUMENTS, *WRONG_PLACES} <= set(texts)
    for name, text in texts.items():
        connects = "--password <" in text
        target = f"-p {db.port} {LOGIN}" if connects and name != "migrate" else ""
        cases.append((f"{name} {target} --no-such-flag 1", [1, USAGE], "(unexpected|unknown) .*no-such-flag"))
        cases.append((f"{name} -h 127.0.0.1:port", [USAGE], "invalid address|-h takes no value"))
        if connects:
            cases += connection_mistakes(db, name)
        elif "<COMMAND>" in re.search("Usage: .*", text)[0]:
            cases.append((name, [USAGE], "Usage:"))
        elif wrong := WRONG_PLACES[name]:
            lines = {wrong.format(taken=db.port, closed=db.closed, place=it) for it in ("missing", "empty")}
            cases += [(f"{name} {line}", [1], "trefoil: ") for line in lines]
    db.expect(cases)


def test_near_misses_work_or_name_the_right_form(db):
    assert db.info("memory")["maxmemory"] == 3 << 29
    address, http = f"127.0.0.1:{db.port}", db.options["http"]
    secure = f"rediss://default:sesame%40%2F1@localhost:{db.options['tls_port']}"
    db.expect(
        [
            (f"keyspace list -h localhost -p {db.port} {LOGIN}", [0], "default"),
            (f"keyspace list {address} {LOGIN}", [0], "default"),
            (f"keyspace list -u {secure} --tls --tls-ca-cert-file cert.pem", [0], "default"),
            (f"bench -u redis://{PASSWORD}@{address}/1 -n 10 -c 1 LRANGE list 0 -1", [0], "requests"),
            (f"healthcheck --live {http}", [0], "^ok"),
            (f"status {http}", [UNKNOWN], "speaks HTTP.*client port"),
            (f"status {secure}", [UNKNOWN], "--tls-ca-cert-file"),
            (f"status {db.port}", [USAGE], "-p PORT"),
            ("status -a --sesame", [USAGE], "--password=VALUE"),
            ("backup create -h --to backups", [USAGE], "-h needs a host"),
            (f"failover {address}", [USAGE], "ambiguous; put --to"),
            (f"--port {db.port} status", [USAGE], "options follow the whole command"),
            (f"--port {db.port} --maxmemory 1,5gb", [1], "such as 512mb"),
            ("cert.pem", [USAGE], "trefoil server --config FILE"),
            (secure, [USAGE], r"rediss://\*\*\*@localhost"),
            (f"bench {secure}", [USAGE], "--tls"),
            (f"migrate --from {secure} --to {address}", [USAGE], "not a URL"),
        ]
    )
    assert db.run(f"keyspace list {secure}", SSL_CERT_FILE="cert.pem")[0] == 0


def test_status_is_unknown_if_any_node_withholds_its_report(db, node):  # noqa: F811
    def expect_unknown(line, pattern):
        db.expect([(f"status {line} {mode}", [UNKNOWN], pattern) for mode in ("", "--json", "--wait --timeout 0")])

    # The production guide's user for applications.
    db.ask("ACL", "SETUSER", "app", "on", f">{PASSWORD}", "~*", "&*", "+@all", "-@dangerous", "+info", "+role")
    as_app = f"-p {db.port} --user app {LOGIN}"
    expect_unknown(as_app, r"ACL SETUSER app '\+replication\|status'")
    db.ask("ACL", "SETUSER", "app", "+replication|status")
    until(lambda: db.run(f"status {as_app}")[0] == 0, "a healthy status")
    db.expect([(f"{it} {as_app}", [1], "NOPERM") for it in ("receipts", "diverged list", "diverged show 1")])

    leader = node(peer_secret="cluster")
    follower = node(peer_secret="cluster", join=f"127.0.0.1:{leader.peer_port}", requirepass=PASSWORD)
    caught_up(leader, follower)
    expect_unknown(f"-p {leader.port}", f"cannot query all nodes: 127.0.0.1:{follower.port} replied: NOAUTH")
