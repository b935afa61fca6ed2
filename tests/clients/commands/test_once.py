"""ONCE on one node: what it repeats, refuses and keeps from other users."""

import hashlib
import re

import pytest
from clusters import node, until
from harness.clients.raw_client import Client
from harness.features.scripts import SCRIPTS
from harness.workloads.concurrent_writes import race
from redis_servers import start_redis

__all__ = ["node", "start_redis"]
pytestmark = pytest.mark.trefoil


@pytest.fixture
def ask(server):
    return Client(server, "FLUSHALL", "SCRIPT FLUSH")


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    "command",
    [
        "INCR n", "SET n 2 GET", "GETDEL n", "LPOP list 2", "LPOP absent", "LMOVE list other LEFT LEFT", "MSET a 1 b 2",
        "ZPOPMIN zset 1", "ZINCRBY zset 0.5 a", "XADD stream 9-* f v", "XGROUP CREATE stream more $", "MOVE n 1",
        "XREADGROUP GROUP g c STREAMS stream >", "LMPOP 2 absent list LEFT", "COPY n m DB 2", "RENAME n m", "INCR list",
    ],
)  # fmt: skip
def test_a_repeat_returns_the_reply_of_a_single_run(ask, protocol, command):
    def run(*lines):
        ask(f"HELLO {protocol}", "FLUSHALL", "SET n 1", "RPUSH list a b c d", "ZADD zset 1 a 2 b")
        ask("XADD stream 1-1 f v", "XGROUP CREATE stream g 0")
        return [ask(line) for line in lines], ask("MGET n m a", "LRANGE list 0 -1", "ZSCORE zset a", "XLEN stream")

    (reply,), data = run(command)
    assert run(*[f"ONCE id {command}"] * 3) == ([reply] * 3, data)


def test_an_id_belongs_to_one_command_on_a_key(ask):
    assert ask("ONCE id INCR n", "once id incr n", "ONCE other INCR n") == ":1|:1|:2"
    for command in ("DECR n", "INCRBY n 1", "DEL n"):
        assert ask(f"ONCE id {command}").startswith("-ONCEREUSED")
    assert ask("ONCE id INCRBY m 5", "SELECT 1", "ONCE id INCRBY n 7", "SELECT 0", "GET n") == ":5|+OK|:7|+OK|$1 2"
    assert ask("ONCE split RPUSH l ab c", "ONCE split RPUSH l a bc").startswith(":2|-ONCEREUSED")


def test_racing_repeats_run_once(start_server):
    server = start_server(threads=2)
    clients = [server.client() for _ in range(4)]
    replies = race(clients, lambda it: [it.execute_command("ONCE", at, "INCR", "n") for at in range(200)])
    assert replies == [list(range(1, 201))] * 4


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("id GET k", "only reads"), ("id EVAL_RO 'return 1' 1 k", "only reads"), ("id BLPOP k 0", "can block"),
        ("id XREADGROUP GROUP g c BLOCK 1 STREAMS k >", "can block"), ("id FLUSHALL", "names no key"),
        ("id EVAL 'return 1' 0", "names no key"), ("id PUBLISH c m", "write keys"), ("id EXEC", "write keys"),
        ("id ONCE id INCR k", "write keys"), ("id SORT k STORE d", "not confined"),
        ("id MIGRATE 127.0.0.1 0 k 0 1", "not confined"), ("id NOPE k", "unknown command"),
        ("id INCR", "arguments for 'incr'"), ("id", "arguments for 'once'"), ("'' INCR k", "1 to 256"),
        ("x" * 257 + " INCR k", "1 to 256"),
    ],
)  # fmt: skip
def test_unsupported_calls_are_refused(ask, command, reason):
    assert reason in ask(f"ONCE {command}")
    _, queued, executed = ask("MULTI", f"ONCE {command}", "EXEC").split("|")
    assert reason in queued and executed.startswith("-EXECABORT")
    assert ask("DBSIZE") == ":0"


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_script_runs_once_under_its_source_and_its_digest(ask, script):
    by_digest = f"ONCE id EVALSHA {hashlib.sha1(script.encode()).hexdigest()} 1 n"
    assert ask(by_digest).startswith("-NOSCRIPT")
    assert ask(f'ONCE id EVAL "{script}" 1 n', by_digest, "GET n") == ":1|:1|$1 1"
    assert ask(f'ONCE id EVAL "{script} " 1 n').startswith("-ONCEREUSED")


def test_scripts_that_fail_restart_or_change_the_database(ask):
    failing = """ONCE a EVAL "redis.call('incr', KEYS[1]) error('late')" 1 n"""
    first = ask(failing)
    assert "late" in first and ask(failing, "GET n") == f"{first}|$1 1"
    selecting = """ONCE b EVAL "redis.call('select', 1) return redis.call('incr', 'n')" 1 n"""
    assert ask(selecting, selecting) == ":1|:1"
    slow_reader = """ONCE c EVAL "repeat until os.clock() > 0.06 return redis.call('get', KEYS[1])" 1 n"""
    assert ask(slow_reader, "INCR n", slow_reader) == "$1 1|:2|$1 1"
    assert "not allowed from script" in ask("""EVAL "return redis.call('once', 'id', 'incr', 'n')" 0""")
    library = "#!lua name=once\nredis.register_function('f', function(keys) return redis.call('incr', keys[1]) end)"
    ask(f'FUNCTION LOAD REPLACE "{library}"')
    assert ask("ONCE d FCALL f 1 n", "ONCE d FCALL f 1 n") == ":3|:3"


@pytest.mark.parametrize("last", ["INCR n", f'EVAL "{SCRIPTS[0]}" 1 n'])
def test_a_transaction_can_be_repeated(ask, last):
    lines = ["MULTI", "ONCE a MSET x 1 y 2 z 3", "ONCE b INCR n", f"ONCE c {last}", "EXEC"]
    for _ in range(2):
        assert ask(*lines).endswith("|*3 +OK :1 :2")
    assert ask("ONCE b INCR n", "GET n") == ":1|$1 2"


def test_a_blocked_client_gets_one_element(server, ask):
    waiter = Client(server)
    waiter.socket.sendall(b"BLPOP jobs 0\r\n")
    until(lambda: "blocked_clients:1" in ask("INFO clients"))
    assert ask("ONCE id RPUSH jobs a", "ONCE id RPUSH jobs a", "LLEN jobs") == ":1|:1|:0"
    assert waiter.reply().endswith(b"a\r\n")


def test_a_reply_that_cannot_be_repeated_does_not_run_again(server, ask):
    client = server.client()
    client.rpush("list", b"x" * (2 << 20), "second", "third")
    assert len(client.execute_command("ONCE", "large", "LPOP", "list")) == 2 << 20
    assert ask("ONCE large LPOP list").startswith("-ONCEDONE")
    assert ask("ONCE array LPOP list 1", "ONCE integer INCR n") == "*1 $6 second|:1"
    ask("HELLO 3")
    assert ask("ONCE array LPOP list 1").startswith("-ONCEDONE")
    assert ask("ONCE integer INCR n", "LLEN list") == ":1|:1"


def test_a_reply_above_the_output_limit_does_not_run_again(start_server):
    server = start_server(client_output_buffer_limit="normal 10kb 0 0")
    call = """ONCE id EVAL "redis.call('incr', KEYS[1]) return ('x'):rep(20000)" 1 n"""
    assert Client(server)(call).startswith("-ERR")
    assert Client(server)(call, "GET n").startswith("-ONCEDONE")
    assert server.client().get("n") == b"1"


def test_replies_are_keys_that_expire(start_server):
    ask = Client(start_server())
    assert ask("ONCE id INCR n", "DEL n", "ONCE id INCR n", "DBSIZE") == ":1|:1|:1|:1"
    name = ask("KEYS *").split()[-1]
    assert name.startswith("trefoil:once:") and 0 < int(ask(f"PTTL {name}")[1:]) <= 300_000
    assert ask("FLUSHALL", "CONFIG SET once-ttl 1", "ONCE id INCRBY n 2") == "+OK|+OK|:2"
    until(lambda: ask("ONCE id INCRBY n 2") == ":4", "an expired id")


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random", "volatile-ttl"])
def test_replies_are_not_evicted(start_server, policy):
    ask = Client(start_server(maxmemory_policy=policy))
    calls = [f"ONCE {at} INCR n" for at in range(20)] + [f'ONCE script EVAL "{SCRIPTS[0]}" 1 n']
    replies = ask(*calls)
    ask(*(f"SET k{at} v EX 9999" for at in range(100)), "CONFIG SET maxmemory 1")
    until(lambda: ask("SET k v EX 9999").startswith("-OOM") and ask("KEYS k*") == "*0", "eviction")
    assert ask(*calls) == replies
    assert ask("ONCE new INCR n").startswith("-OOM")


def test_permissions_and_replies_are_per_user(start_server):
    server = start_server()
    admin = Client(server, "SET app:secret hunter2")
    rules = {"ann": "~app:* +@write -del", "bob": "~* +@all", "eve": "~* +incr"}
    admin(*(f"ACL SETUSER {name} on nopass {rule}" for name, rule in rules.items()))
    ann, bob, eve = (Client(server, f"AUTH {name} x") for name in rules)
    take = "ONCE id GETDEL app:secret"
    assert ann(take, take) == "$7 hunter2|$7 hunter2"
    assert bob(take) == "$-1"
    stored = server.client().mget(server.client().keys())
    assert len(stored) == 2 and not any(b"hunter2" in value for value in stored)

    assert "the 'once' command" in eve("ONCE id INCR n")
    assert "the 'del' command" in ann("ONCE id DEL app:k")
    assert "access a key" in ann("ONCE id MSET app:k 1 other 2")
    assert "'other' key" in admin("ACL DRYRUN ann ONCE id MSET app:k 1 other 2")
    assert "write keys" in ann("ONCE id " * 5_000 + "DEL other")
    admin("ACL SETUSER ann -getdel")
    assert ann(take).startswith("-NOPERM")


def test_only_the_first_run_raises_notifications(start_server):
    server = start_server(notify_keyspace_events="KA")
    subscriber = Client(server)
    subscriber("PSUBSCRIBE *")
    Client(server)("ONCE id INCR n", "ONCE id INCR n", "PUBLISH c end")
    assert [subscriber.reply().split()[-1] for _ in range(2)] == [b"incrby", b"end"]


def test_command_getkeys_finds_the_keys(ask):
    assert ask("COMMAND GETKEYS ONCE id MSET a 1 b 2") == "*2 $1 a $1 b"
    assert ask("COMMAND GETKEYSANDFLAGS ONCE id DEL a") == ask("COMMAND GETKEYSANDFLAGS DEL a")
    assert "no key arguments" in ask("COMMAND GETKEYS ONCE id NOPE a")


def test_replies_survive_a_crash_with_and_without_a_snapshot(node):
    server = node()
    assert Client(server)("ONCE a INCR n", "SAVE", "ONCE b INCR n") == ":1|+OK|:2"
    server.kill()
    server.restart()
    assert Client(server)("ONCE a INCR n", "ONCE b INCR n", "GET n") == ":1|:2|$1 2"


def test_xadd_idmp_adds_the_same_entries_as_redis(ask, start_redis):
    many_fields = " ".join(f"f{at} v" for at in range(2_000))
    lines = [
        "XADD s IDMP p 1 * a b", "XADD s IDMP p 1 * c d", "XADD s IDMP q 1 * a b", "XADD t IDMP p 1 * a b", "XLEN s",
        "XADD s IDMPAUTO p * a b c d", "XADD s idmpauto p * c d a b", "XADD s IDMPAUTO p * a d c b", "XLEN s",
        *[f"XADD s IDMP p many * {many_fields}"] * 2, "XADD s MAXLEN 0 IDMP p 1 * a b", "XLEN s",
        "XTRIM s MAXLEN 0", "XADD s IDMP p 1 * a b", "XLEN s",
        "DEL s", "XADD s NOMKSTREAM IDMP p 1 * a b", "XADD s 1-1 a b", "XADD s IDMP p 1 * a b", "XADD s IDMP q 1 * a b",
        "XADD s IDMP p 2 9-* a b", "XADD s IDMP p 2 IDMPAUTO p * a b", "XADD s IDMP p 2 *", "XADD s IDMP p 2", "XLEN s",
        "SET text v", "XADD text IDMP p 1 * a b",
    ]  # fmt: skip

    def replies(client):
        return re.sub(r"\$\d+ \d+-\d+", "id", client(*lines)).split("|")

    assert replies(ask) == replies(Client(start_redis("redis8")))
    first, second = ask("XADD u IDMP p 1 * a b", "XADD u IDMP p 1 * c d").split("|")
    assert first == second
    assert "must not be empty" in ask("XADD u IDMP p '' * a b")


def test_xadd_idmp_forgets_a_message_after_its_duration(start_server):
    ask = Client(start_server(stream_idmp_duration=1))
    until(lambda: ask("XADD s IDMP p 1 * a b", "XLEN s").endswith(":2"), "a second entry")
