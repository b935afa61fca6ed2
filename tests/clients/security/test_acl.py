"""ACLs on one node: persistence, revocation, the ACL file, requirepass and secrets."""

import subprocess

import pytest
from clusters import node, until  # noqa: F401
from conftest import command_line, free_port
from harness.clients.acl_client import NO_KEY, OK, WRONGPASS, Client, login
from harness.processes.programs import trefoil

pytestmark = pytest.mark.trefoil

NOAUTH = "-NOAUTH Authentication required."


@pytest.mark.parametrize("last", ["PING", "SAVE"])
def test_users_survive_flushall_and_a_crash(start_server, last):
    server = start_server(fsync="always")
    admin = Client(server.port)
    admin("ACL SETUSER gone on")
    for line in ("MULTI", "SET k v", "ACL SETUSER app on >pw %R~a* +get (+set ~b)", "ACL DELUSER gone"):
        admin(line)
    assert admin("EXEC") == "*3 +OK +OK :1"
    before = admin("ACL LIST")
    assert admin("FLUSHALL") == OK and admin(last).startswith("+")
    server.kill()
    server.restart()
    assert Client(server.port)("ACL LIST") == before
    app = login(server.port, "app")
    assert (app("GET a"), app("SET b v"), app("GET b")) == ("$-1", OK, NO_KEY)


def test_changes_apply_to_open_connections(start_server):
    server = start_server(threads=2)
    admin = Client(server.port)
    admin("ACL SETUSER app on >pw ~* &* +@all")
    idle, kept, dropped, blocked, deleter = (login(server.port, "app") for _ in range(5))
    kept("SUBSCRIBE a")
    dropped("PSUBSCRIBE b*")
    blocked.send("BLPOP queue 0")
    until(lambda: server.client().info()["blocked_clients"] == 1)
    assert admin("CLIENT LIST USER app").count("user=app") == 5
    admin("ACL SETUSER app off resetkeys resetchannels &a")
    assert dropped.gets_closed() and blocked.read() == NO_KEY and idle("GET k") == NO_KEY
    assert admin("PUBLISH a m") == ":1" and not login(server.port, "app")
    assert deleter("ACL DELUSER app") == ":1"
    assert deleter.gets_closed() and idle.gets_closed()
    stats = server.client().info("stats")
    assert (stats["acl_access_denied_key"], stats["acl_access_denied_auth"]) == (2, 1)


def test_a_recreated_user_does_not_inherit_connections(server):
    admin = Client(server.port)
    admin("ACL SETUSER again on >pw")
    old = login(server.port, "again")
    for line in ("MULTI", "ACL DELUSER again", "ACL SETUSER again on >other +@all", "EXEC"):
        admin(line)
    assert old.gets_closed()


def test_a_denied_select_does_not_redirect_queued_writes(server):
    admin = Client(server.port)
    admin("ACL SETUSER mover on >pw ~* +@all")
    mover = login(server.port, "mover")
    for line in ("MULTI", "SELECT 1", "SET moved v"):
        mover(line)
    admin("ACL SETUSER mover -select")
    assert mover("EXEC").count("-NOPERM") == 2 and admin("EXISTS moved") == ":0"


def test_requirepass_applies_until_rules_set_a_password(start_server):
    port = start_server(requirepass="pw").port
    admin = login(port, "default")
    assert admin("ACL SETUSER default -flushall") == OK and Client(port)("PING") == NOAUTH
    assert admin("CONFIG SET requirepass second") == OK
    assert login(port, "default", "second") and not login(port, "default")
    assert admin("ACL SETUSER default >third") == OK
    assert login(port, "default", "second") and login(port, "default", "third")
    assert "use ACL SETUSER default" in admin("CONFIG SET requirepass fourth")
    assert admin("ACL SETUSER default nopass") == OK and Client(port)("PING") == "+PONG"


def test_the_acl_file_is_loaded_and_saved(start_server, tmp_path):
    file = tmp_path / "users.acl"
    base = "# Comment\nuser default off\nuser admin on >pw ~* &* +@all\n"
    file.write_text(base + "user old on >pw\n")
    server = start_server(aclfile=file)
    assert Client(server.port)("PING") == NOAUTH
    assert login(server.port, "admin")("ACL DELUSER old") == ":1"
    server.terminate()
    server.restart()
    assert not login(server.port, "old") and "in aclfile is ignored" in server.log.read_text()
    admin = login(server.port, "admin")
    admin("ACL SETUSER extra on >pw")
    extra, before = login(server.port, "extra"), admin("ACL LIST")
    for bad in ("user x hunter2", "user admin", "hunter2", "user x (+get"):
        file.write_text(base + bad)
        error = admin("ACL LOAD")
        assert "users.acl:4" in error and "hunter2" not in error and admin("ACL LIST") == before
    file.write_text(base + "user new on >pw (+get ~a)\n")
    assert admin("ACL LOAD") == OK and extra.gets_closed() and login(server.port, "new")("GET a") == "$-1"
    assert admin("ACL SAVE") == OK and ">pw" not in file.read_text() and file.stat().st_mode & 0o777 == 0o600
    assert login(start_server(aclfile=file).port, "admin")("ACL LIST") == admin("ACL LIST")


def test_a_new_user_in_the_acl_file_ends_a_lockout(start_server, tmp_path):
    server = start_server()
    assert Client(server.port)("ACL SETUSER default off") == OK
    server.terminate()
    server.options["aclfile"] = tmp_path / "users.acl"
    server.options["aclfile"].write_text("user rescue-1 on >pw +@all")
    server.restart()
    assert Client(server.port)("PING") == NOAUTH
    assert login(server.port, "rescue-1")("ACL SETUSER default on") == OK and Client(server.port)("PING") == "+PONG"


def test_an_invalid_acl_file_prevents_the_start(tmp_path):
    file = tmp_path / "users.acl"
    file.write_text("user default on hunter2\n")
    words = command_line(free_port(), tmp_path / "data", {"aclfile": file, "peer": "off"})
    done = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert done.returncode != 0 and "users.acl:1: Syntax error" in done.stderr and "hunter2" not in done.stderr


def test_passwords_are_not_recorded(start_server):
    server = start_server(slowlog_log_slower_than=0)
    admin, monitor = Client(server.port), Client(server.port)
    monitor("MONITOR")
    assert admin("ACL SETUSER app on >hunter2 +@all") == OK and admin("AUTH app hunter22") == WRONGPASS
    assert admin("SESSION USER app hunter2").startswith("-") and admin("ACL WHOAMI") == "$7 default"
    for line in ("ACL DRYRUN app AUTH hunter2", "HELLO 2 AUTH app hunter2", "SAVE", "ECHO end"):
        admin(line)
    seen = admin("SLOWLOG GET 100") + admin("ACL LOG") + server.log.read_text()
    while '"end"' not in seen:
        seen += monitor.read()
    assert "(redacted)" in seen and "hunter2" not in seen
    server.terminate()
    assert not any(b"hunter2" in path.read_bytes() for path in server.data.iterdir())


def test_data_categories_grant_no_administration(server):
    admin = Client(server.port)
    admin("ACL SETUSER data ~* +@read +@write +@keyspace +@connection")
    admin("ACL SETUSER most ~* +@all -@admin")
    calls = """KEYSPACE ALTER default acks sync; CONFLICT HANDLER DEL default; CONFLICT RESOLVE k v; CONFLICT LIST;
        REPLICATION VERIFY; REPLICATION REPAIR MEMBERS; REPLICATION STATUS;
        REPLICATION DIVERGED LIST; REPLICATION FORGET x; REPLICATION LAG; HINTS; FAILOVER;
        CLUSTER FORGET x; CLUSTER PROMOTE-VOTER x; ACL SETUSER x"""
    for call in calls.split(";"):
        for user in ("data", "most"):
            assert "has no permissions to run" in admin(f"ACL DRYRUN {user} {call}"), (user, call)


def test_the_operator_cli_logs_in_as_a_user(node):  # noqa: F811
    server = node()
    admin = Client(server.port)
    admin("ACL SETUSER operator on >pw +@all -@read -@write")
    admin("ACL SETUSER default off")
    assert trefoil("status", at=server).code != 0
    assert trefoil("status", "--user", "operator", at=server, TREFOIL_USERNAME="other", TREFOIL_PASSWORD="pw").code == 0
    assert trefoil("status", at=server, TREFOIL_USERNAME="operator", TREFOIL_PASSWORD="pw").code == 0


def test_conflict_commands_respect_key_patterns(start_server):
    run = start_server().client().execute_command
    run("ACL", "SETUSER", "app", "+conflict", "~own", "%R~shared")
    for call in ("SIBLINGS own", "SIBLINGS shared", "RESOLVE own value"):
        assert run("ACL", "DRYRUN", "app", "CONFLICT", *call.split()) == b"OK"
    for call in ("SIBLINGS other", "RESOLVE shared value"):
        assert b"no permissions to access" in run("ACL", "DRYRUN", "app", "CONFLICT", *call.split())
