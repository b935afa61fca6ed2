"""Scripts on one node: atomicity, locking, durability, limits, BUSY and the sandbox."""

import concurrent.futures
import contextlib
import time

import pytest
import redis
from clusters import node, until
from harness.clients.raw_client import ask, send
from harness.features.scripts import LIBRARY, forced_exclusive_runs
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil
__all__ = ["node"]


CONCURRENT = """
redis.call('set', KEYS[1], ARGV[1]) redis.call('pexpire', KEYS[1], tonumber(ARGV[1]))
local a, n, b = KEYS[1], ARGV[1], KEYS[2] redis.call('mset', a, n, b, n)
for _, key in ipairs(KEYS) do redis.call('del', key) end
for i = 1, #KEYS do redis.call('rpush', KEYS[i], unpack(ARGV)) end
local t = {key = 1} t[1] = redis.call('time') redis.call('del', unpack(KEYS)) redis.call('publish', 'c', 'm')
return redis.call('get', KEYS[1] .. 'undeclared')
redis.call('del', KEYS[1]) return "redis.call('del', 'x')" -- redis.call('del', 'x')
"""

# The analysis must not take these for scripts that use only their declared keys.
UNDECLARED = """
redis.call('del', 'x')
redis.call('del', KEYS[1] .. 'x')
redis.call('del', KEYS[9] or 'x')
redis.call('del', KEYS[1], unpack(ARGV))
redis.call('mset', KEYS[1], unpack{1, 'x', 2})
redis.call('del', KEYS[1]) redis.call('get', 'x')
redis.call('select', 1) redis.call('del', KEYS[1])
redis.call('d' .. 'el', KEYS[1])
local call = redis.call call('del', 'x')
redis['call']('del', 'x')
_G['red' .. 'is'].call('del', 'x')
loadstring("redis.call('del', 'x')")()
KEYS[1] = 'x' redis.call('del', KEYS[1])
local a KEYS[1], a = 'x', 1 redis.call('del', KEYS[1])
table.insert(KEYS, 1, 'x') redis.call('del', KEYS[1])
local KEYS = ARGV redis.call('del', KEYS[1])
local function f(KEYS) redis.call('del', KEYS[1]) end f(ARGV)
local k = KEYS[1] k = k .. 'x' redis.call('del', k)
local k = KEYS[1]:upper() redis.call('del', k)
local k = KEYS[1] local t = {f = function() k = 'x' end} t.f() redis.call('del', k)
local k = KEYS[1] local function f(k) redis.call('del', k) end f('x')
local k = KEYS[1] for _, k in ipairs(ARGV) do redis.call('del', k) end
for k in ipairs(KEYS) do redis.call('del', k) end
local function unpack() return 'x' end redis.call('del', unpack(KEYS))
local _, t = ipairs(KEYS) t[1] = 'x' redis.call('del', KEYS[1])
while redis.call('del', KEYS[1]) > 0 do end
"""


def test_only_scripts_that_use_the_whole_keyspace_run_exclusively(start_server):
    # With one worker, a script never finds an undeclared key locked.
    client = start_server(threads=1).client()
    client.function_load(LIBRARY)
    client.fcall("add", 1, "n", 1)
    for line in CONCURRENT.strip().splitlines() + UNDECLARED.strip().splitlines():
        client.flushall()
        client.eval(line, 2, "a", "b", 1000)
        assert forced_exclusive_runs(client) == 0, line
    client.eval("redis.call('del', KEYS[1]) redis.call('dbsize')", 1, "a")
    assert client.info("stats")["exclusive_script_runs"] > 0


@pytest.mark.parametrize("line", UNDECLARED.strip().splitlines())
def test_a_script_with_undeclared_keys_can_be_restarted_after_a_write(client, line):
    """The numeric loop counts as bounded, so only `line` can make the script's writes tentative."""
    before = client.info("stats")["slow_script_restarts"]
    # The server checks the time only now and then, so the script goes on after the limit has passed.
    slow = "for i = #ARGV, 1e15 do if os.clock() > 0.06 then break end end for i = #ARGV, 1e6 do end"
    client.eval(f"redis.call('incr', KEYS[2]) {line} {slow}", 2, "a", "b", 1000)
    assert client.info("stats")["slow_script_restarts"] == before + 1


def test_concurrent_scripts_are_atomic_and_durable(start_server):
    server = start_server(threads=4, fsync="always")
    move = "redis.call('set', T[1], redis.call('get', T[1]) - 1) redis.call('incr', T[2]) return 0"
    total = "local sum = 0 for i = 0, 4 do sum = sum + redis.call('get', i) end return sum"
    server.client().mset(dict.fromkeys(range(5), 0))

    def work(number):
        client = server.client(socket_timeout=60)
        for batch in range(20):
            pipe = client.pipeline(transaction=batch % 5 == 0)
            for step in range(10):
                table, key_count = ("KEYS", 2) if (number + batch) % 2 else ("ARGV", 0)
                pipe.eval(move.replace("T", table), key_count, (number + step) % 5, batch % 3)
                pipe.eval(total, 0).incrby("plain", 0)
            assert pipe.execute() == [0] * 30

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))
    expected = [b"240", b"240", b"160", b"-320", b"-320"]
    assert server.client().mget(range(5)) == expected
    server.kill()
    server.restart()
    assert server.client().mget(range(5)) == expected


def test_a_script_is_one_record_even_if_it_fails(node):
    server = node()
    before = server.end()
    with pytest.raises(redis.ResponseError, match="late"):
        server.one().eval("for i = 1, 100 do redis.call('set', i, i) end error('late')", 0)
    assert (server.end() - before, server.one().dbsize()) == (1, 100)


@pytest.mark.parametrize("key", ["KEYS[1]", "'queue'"])
def test_scripts_wake_blocked_clients_when_they_end(client, server, key):
    with RawConnection(server.port) as blocked:
        send(blocked, "BLPOP", "queue", 0)
        until(lambda: client.info("clients")["blocked_clients"] == 1)
        assert client.eval(f"redis.call('rpush', {key}, 'a', 'b') return redis.call('lpop', {key})", 1, "queue") == b"a"
        assert blocked.reply().endswith(b"\r\nb\r\n")


def test_a_restarted_script_publishes_once(client, server):
    with RawConnection(server.port) as subscriber:
        ask(subscriber, "SUBSCRIBE", "c")
        before = client.info("stats")
        client.eval("redis.call('publish', 'c', 'first') while os.clock() < 0.1 do end", 0)
        after = client.info("stats")
        assert [after[name] - before[name] for name in ("exclusive_script_runs", "slow_script_restarts")] == [1, 1]
        client.publish("c", "second")
        assert b"first" in subscriber.reply() and b"second" in subscriber.reply()


def test_time_stands_still_during_a_script_and_moves_on_after_it(client):
    slow = "redis.call('set', 'a', 1, 'px', 10) while os.clock() < 0.1 do end return redis.call('get', 'a')"
    assert client.pipeline(transaction=False).eval(slow, 0).get("a").execute() == [b"1", None]


def test_monitor_notifications_and_watch_see_a_script(start_server):
    server = start_server(notify_keyspace_events="KEA")
    with (
        RawConnection(server.port) as monitor,
        RawConnection(server.port) as events,
        RawConnection(server.port) as watcher,
    ):
        ask(events, "SUBSCRIBE", "__keyspace@0__:k")
        ask(watcher, "WATCH", "k")
        ask(monitor, "MONITOR")
        ask(watcher, "EVAL", "redis.call('incr', KEYS[1])", 1, "k")
        until(lambda: b'"EVAL"' in monitor.reply())
        assert b'[0 lua] "incr" "k"' in monitor.reply()
        assert b"incrby" in events.reply()
        assert watcher.ask([[b"MULTI"], [b"EXEC"]])[1] == b"*-1\r\n"


def test_the_lock_of_redis_py(client):
    with client.lock("lock", timeout=60) as lock:
        assert lock.extend(60) and not client.lock("lock").acquire(blocking=False)
    assert not client.exists("lock")


ENDLESS = [
    "while true do end",
    "while true do pcall(function() while true do redis.call('get', KEYS[1]) end end) end",
    "local function spin() while true do end end while true do xpcall(spin, spin) end",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "table.sort({1, 2}, function() while true do end end)",
    "tostring(setmetatable({}, {__tostring = tostring}))",
]


@pytest.mark.parametrize("threads", [1, 3])
def test_a_busy_script_can_be_killed_from_any_connection(start_server, threads):
    server = start_server(threads=threads, busy_reply_threshold=10)
    with contextlib.ExitStack() as stack:
        runner, *others = [stack.enter_context(RawConnection(server.port)) for _ in range(len(ENDLESS) + 1)]
        for script, killer in zip(ENDLESS, others, strict=True):
            send(runner, "EVAL", script, 1, "k")
            send(runner, "ECHO", "next")
            until(lambda killer=killer: ask(killer, "GET", "k").startswith(b"-BUSY"))
            with RawConnection(server.port) as late:
                assert all(ask(other, "PING").startswith(b"-BUSY") for other in [*others, late])
            assert ask(killer, "SCRIPT", "KILL") == b"+OK\r\n"
            assert runner.reply().startswith(b"-ERR Script killed by user with SCRIPT KILL")
            assert runner.reply() == b"$4\r\nnext\r\n"
            assert ask(killer, "EVAL", "return redis.call('set', 'k', 1)", 0) == b"+OK\r\n"


def test_a_function_in_a_transaction_can_be_killed_after_its_client_has_gone(start_server):
    server = start_server(threads=1, busy_reply_threshold=10)
    with RawConnection(server.port) as other:
        ask(
            other, "FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('spin', function() while true do end end)"
        )
        with RawConnection(server.port) as runner:
            runner.ask([[b"MULTI"], [b"FCALL", b"spin", b"0"]])
            send(runner, "EXEC")
            until(lambda: b"FUNCTION KILL" in ask(other, "PING"))
        assert b"spin" in ask(other, "FUNCTION", "STATS")
        assert ask(other, "SCRIPT", "KILL").startswith(b"-BUSY")
        assert ask(other, "FUNCTION", "KILL") == b"+OK\r\n"
        until(lambda: b"connected_clients:1\r" in ask(other, "INFO", "clients"))


@pytest.mark.parametrize("threads", [1, 2])
def test_shutdown_discards_the_writes_of_an_unkillable_script(start_server, threads):
    server = start_server(threads=threads, busy_reply_threshold=10)
    with RawConnection(server.port) as runner, RawConnection(server.port) as other:
        ask(runner, "SET", "k", "before")
        send(runner, "EVAL", "redis.call('set', KEYS[1], 'during') while true do end", 1, "k")
        until(lambda: ask(other, "PING").startswith(b"-BUSY"))
        assert ask(other, "SCRIPT", "KILL").startswith(b"-UNKILLABLE")
        assert ask(other, "SHUTDOWN").startswith(b"-BUSY")
        send(other, "SHUTDOWN", "NOSAVE")
        assert server.process.wait(timeout=30) == 0
    server.restart()
    assert server.client().get("k") == b"before"


SHARED = "local t = {('x'):rep(9999)} for i = 1, 14 do t = {t, t, t, t} end "
REFUSED = {
    "local t = {} for i = 1, 1e9 do t[i] = {i} end": "lua-memory-limit",
    "return ('x'):rep(1e9)": "lua-memory-limit",
    SHARED + "return t": "lua-memory-limit",
    SHARED + "return cjson.encode(t)": "lua-memory-limit",
    SHARED + "return cmsgpack.pack(t)": "lua-memory-limit",
    "local m = ('x'):rep(1e5) while true do redis.call('publish', 'c', m) end": "lua-memory-limit",
    "local t = {} t[1] = t return t": "stack limit",
    "local t = {} t.map = {t} return t": "stack limit",
    "local t = {} t.k = t return cjson.encode(t)": "nesting",
    "local t = {} for i = 1, 2e4 do t['k' .. i] = 1 end t.a = t return cjson.encode(t)": "memory-limit",
    "cmsgpack.unpack(('\\145'):rep(1e6))": "nested",
    "cmsgpack.unpack(('\\1'):rep(1e6))": "too many results",
    "local function f() return 1 + f() end f()": "stack overflow",
    "local g = string.gsub local function f() return g('a', '.', f) end f()": "stack overflow",
    "local function f() coroutine.wrap(f)() end f()": "stack overflow",
    "local t = {table.sort} t[2] = t table.sort(t, table.sort)": "stack overflow",
    "return " + "(" * 100_000: "syntax levels",
    " " * (5 << 20): "limit is",
    "\x1bLJ\x02": "compiling",
    "assert(loadstring('#\\n\\27LJ\\2'))": "unexpected symbol",
    "rawset(_G, 'x', 1)": "readonly",
    "setmetatable(_G, nil)": "readonly",
    "table.insert(redis, 1)": "readonly",
    "getmetatable(_G).__index = {}": "readonly",
    "getmetatable('').__index.len = nil": "readonly",
    "local _, t = pairs(redis) t.call = nil": "readonly",
    "string.dump(function() end)": "nil value",
    "os.getenv('HOME')": "nil value",
    **{
        f"return {name}": "nonexistent global"
        for name in [
            "io",
            "ffi",
            "jit",
            "debug",
            "package",
            "require",
            "dofile",
            "loadfile",
            "getfenv",
            "setfenv",
            "newproxy",
            "print",
        ]
    },
}


def test_limits_and_the_sandbox_refuse_and_leave_the_vm_usable(start_server):
    with RawConnection(start_server(threads=1, lua_memory_limit="8mb").port) as connection:
        for script, error in REFUSED.items():
            reply = ask(connection, "EVAL", script, 0)
            assert reply.startswith(b"-ERR") and error.encode() in reply, script[:100]
            assert ask(connection, "EVAL", "return (redis.call('echo', 'x')):rep(1e6):len()", 0) == b":1000000\r\n"
        # The limit is processor time, which a busy machine stretches.
        connection.socket.settimeout(120)
        assert b"timeout" in ask(connection, "FUNCTION", "LOAD", "#!lua name=l\nwhile true do end")
        slow_steps = "#!lua name=l\nlocal s = ('x'):rep(1e5) while true do s:upper() end"
        assert b"timeout" in ask(connection, "FUNCTION", "LOAD", slow_steps)


def test_a_library_loads_although_its_node_gets_no_processor_for_a_while(node):
    server = node(threads=1)
    slow = "redis.log(redis.LOG_WARNING, 'has begun') for i = 1, 500 do ('x'):rep(1e5):upper() end"
    with RawConnection(server.port) as connection, concurrent.futures.ThreadPoolExecutor() as pool:
        reply = pool.submit(ask, connection, "FUNCTION", "LOAD", LIBRARY + slow)
        until(lambda: server.says("has begun"), "a running library")
        with server.frozen():
            time.sleep(2.1)  # Longer than the limit.
        assert reply.result() == b"$3\r\nlib\r\n"


def test_maxmemory_refuses_only_a_first_write(start_server):
    client = start_server().client()
    client.set("k", "x" * 10_000)
    client.config_set("maxmemory", 1)
    for script in ("redis.call('set', 'a', 1)", "redis.call('set', KEYS[1], 1)", "#!lua\nreturn 1"):
        with pytest.raises(redis.OutOfMemoryError):
            client.eval(script, 1, "a")
    assert client.eval("return redis.call('strlen', 'k')", 0) == 10_000
    assert client.eval("redis.call('del', 'a') return redis.call('incr', 'a')", 0) == 1
    assert client.eval("#!lua flags=allow-oom\nreturn redis.call('incr', 'a')", 0) == 2


def test_only_scripts_from_eval_are_evicted(server):
    client = server.client()
    client.script_flush()
    loaded = client.script_load("return 'kept'")
    assert [client.eval(f"return {number}", 0) for number in range(600)] == list(range(600))
    assert client.info("memory")["number_of_cached_scripts"] == 501
    assert client.evalsha(loaded, 0) == b"kept"


def test_serialized_tables_have_sorted_keys(client):
    assert client.eval("return cjson.encode{c = 1, a = 2, b = 3, [7] = 4}", 0) == b'{"7":4,"a":2,"b":3,"c":1}'


@pytest.mark.parametrize("snapshot", [False, True])
def test_functions_survive_a_crash(start_server, snapshot):
    server = start_server(fsync="always")
    server.client().function_load(LIBRARY)
    if snapshot:
        server.client().save()
    server.kill()
    server.restart()
    assert server.client().fcall("add", 1, "n", 2) == 2
