"""Scripts and functions return the same bytes as on Valkey, in both protocols."""

import itertools
import json
import random
import re

import pytest
from clusters import until
from harness.reference.valkey import valkey
from raw_resp import RawConnection

pytestmark = pytest.mark.trefoil
__all__ = ["valkey"]

# One script per line. Each runs with KEYS = {"a", "b"} and ARGV = {"1", "two"}.
CONVERSIONS = r"""
return
return {KEYS, ARGV, #KEYS}
return {1.9, -1.9, 2^53, true, false, 'x', {}, {{}}, nil, 5}
return {ok = 'fine\r\nreally'}
return {err = 'CODE some text'}
return {err = 'word'}
return {1, {err = 'ERR inner'}, {ok = 'x'}, type}
return {{double = 3.5}, {double = 1/0}, {big_number = '123'}, {map = {a = 1}}, {set = {a = true}}}
return {verbatim_string = {format = 'txt', string = 'hello'}}
return setmetatable({}, {__index = function() return 1 end})
redis.setresp(3) return {true, false}
return {redis.call('set', 'a', 1), redis.call('incr', 'a'), redis.call('get', 'b') == false}
for _, n in ipairs{0.1, 1e15, 2^53, -7, 1/3, 1e100, 1/0} do redis.call('rpush', 'b', n) end
return redis.call('lrange', 'b', 0, -1)
redis.call('hset', 'h', 'f', 'v') redis.setresp(3) return {redis.call('hgetall', 'h'), redis.call('get', 'no') == nil}
redis.call('zadd', 'z', 1.5, 'm') redis.setresp(3) return redis.call('zrange', 'z', 0, -1, 'withscores')
redis.call('sadd', 's', 'm') redis.setresp(3) return redis.call('smembers', 's')
return {redis.call('blpop', 'no', 0), redis.call('ping'), #redis.call('time'), redis.call('publish', 'c', 'm')}
redis.call('select', 1) redis.call('set', 'a', 'other') return redis.call('keys', '*')
return {redis.call('get', 'a'), redis.call('dbsize')}
redis.call('set', 'big', ('x'):rep(500000)) return #redis.call('mget', 'big', 'big')[2]
return {redis.sha1hex(''), server.sha1hex('abc'), redis.replicate_commands(), redis.REPL_ALL, redis.LOG_WARNING}
return {redis.status_reply('A'), redis.error_reply('A'), redis.error_reply('A b'), redis.error_reply('-A b')}
return redis.acl_check_cmd('set', 'a', 'b')
"""

ERRORS = r"""
return return
return 1LL
return missing
leaked = 1
redis.call = nil
string.len = nil
error('text')
error({err = 'MINE text'})
error({})
return error('text')
return assert(false, 'text')
local t = nil; return t.x
return 1 + {}
return redis.call()
return redis.call('nope')
return redis.call('get')
return redis.call('get', {})
return redis.call('multi')
return redis.call('eval', 'return 1', 0)
redis.call('set', 'a', 'x') return redis.call('incr', 'a')
return redis.call('lpush', 'a', 1)
return redis.pcall('lpush', 'a', 1)
return {redis.pcall('nope').err, redis.pcall('incr', 'a').err}
return {pcall(redis.call, 'incr', 'a')}
return {pcall(function() error('x') end)}
return {xpcall(function() error('x') end, function(e) return 'got ' .. e end)}
redis.setresp(4)
redis.log(9, 'x')
redis.log(1)
redis.set_repl(9)
redis.sha1hex()
return redis.error_reply()
return redis.acl_check_cmd('nope')
"""

LANGUAGE = r"""
return {_VERSION, '\.\-\x41\65\z', ('a.b'):gsub('%.', '\_'), [[\.]]}
return {tostring(1e15), tostring(2^53), tostring(0.1), 1700000000000 * 4096 .. '', tostring(-7 % 3)}
return {('%d %5.2f %s %x'):format(1700000000000 * 4096, 1.234, 3, 255), ('%d'):format(3.9), ('%.0f'):format(2^60)}
return {tonumber('0x10'), tonumber(' 5 '), tonumber('1e3'), tonumber('z', 36), tonumber('') == nil, '10' + 1}
return {table.getn({1, 2}), table.maxn({[5] = 1}), math.mod(7, 3), math.pow(2, 5), string.gfind('ab', '.')()}
local t = {3, 1} table.insert(t, 2) table.insert(t, 1, 9) table.sort(t) return {table.remove(t), unpack(t)}
local t = {} for i = 1, 7000 do t[i] = i end return redis.call('rpush', 'a', unpack(t))
math.randomseed(42) return {math.random(1000), math.random(5, 500), tostring(math.random())}
return {bit.band(1700000000000, 0xfff), bit.tohex(-1, 4), bit.lshift(1, 31), bit.bxor('5', 3), bit.bswap(1)}
return coroutine.wrap(function(x) coroutine.yield(x + redis.call('incr', 'b')) end)(1)
return {loadstring('return KEYS[1]')(), type(os.clock()), type(rawget(_G, 'redis')), rawget(_G, 'no') == nil}
return {('a'):rep(3, ','), tostring(math.log(8, 2))}
local function f(...) return assert(...) end return {f(1, 2, 3)}
local function error(text) return nil, text end return select(2, (function() return error('x') end)())
local goto, continue, const = 1, 2, 3 return goto + continue + const
"""

VARARGS = r"""
local function f(...) return {arg.n, arg[1], #arg} end return {f(), f(1, 2), f(1, nil, 3), f(1, nil)}
local function f(a, ...) return (function() return arg.n + a end)() end return f(10, 2, 3)
local function f(...) local first = ... return type(arg) end return f(1)
local function f(...) local function g(...) return ... end return g(unpack(arg)) end return {f(1, 2)}
local function f(...) local function g(...) return arg[1] end return g(5) + arg[1] end return f(1)
local function f(arg, ...) return type(arg) end return f(1)
local t = {} function t:f(...) (type)(1) for _, arg in ipairs(arg) do self[arg] = arg end return arg end return t:f(1)
local arg = 7 local function f() return arg end return f()
return arg
return loadstring('return function(...) return arg.n end')()(nil, nil)
local function f(...) return select('#', unpack({...})) end return {f(), f(1, nil, 3), f(nil, nil, 3), f(1, nil)}
local function f(...) return #{...} + #{0; ...,} end return {f(nil, 2, nil, 4, nil), f(1, nil, 3, nil), f(1, 2, nil, 4)}
local function f(...) return select('#', unpack{...}) end return f(1, nil, 3)
local function f() return 1, nil, 3 end return {#{f()}, #{pcall(f)}, #{(f())}, #{f(), f()}, table.getn({f''})}
local n, x = nil, 1 return {#{1, nil, 3}, #{nil, 2, nil, 4, nil}, #{'a', x, n, 'b', 'c', 'd'}, #{{n, x}, n, {}}}
local t = {} for i = 1, 7000 do t[i] = i end t[2] = nil return #{unpack(t, 1, 7000)}
local x = 1 local t = {x, n = 2, x, [5] = x} return {t.n, t[2], t[5]}
local x = 1 local t = {x, x} (function() t[1] = 5 end)() return t
local x = 1 return {x, function() local y = x; return y, x end == nil, x}
local x = 1 return {x,, x}
"""

CODECS = r"""
return cjson.encode{1, 0.1, 1e14, 1e-5, 2^53, -1/3, 'a/"\0\127\200', true, cjson.null}
return cjson.encode{{}, {k = {}}, {[3] = 1}, {[1.5] = 1}}
return cjson.encode({[100] = 1})
return cjson.encode(1/0)
return cjson.encode(type)
return cjson.encode({[true] = 1})
local t = {} t[1] = t return cjson.encode(t)
return cjson.decode(('['):rep(100000))
return {cjson.decode('null') == cjson.null, cjson.decode('[0x1f, +1, 01, 1., "\\ud83d\\ude00"]')}
return tostring(cjson.decode('-inf'))
return {cjson.encode_sparse_array()}
cjson.encode_number_precision(3) local text = cjson.encode{1234, 1.2345} cjson.encode_number_precision(14) return text
return cmsgpack.pack(nil, 127, 128, 256, 65536, 2^32, -32, -33, -128, -129, -32769, -2^31 - 1)
return cmsgpack.pack(0.5, 0.1, 1/0, {}, {[2] = 1})
return cmsgpack.pack(('x'):rep(31), ('x'):rep(32), ('x'):rep(256), ('x'):rep(65536))
local t = {} t[1] = t return cmsgpack.pack(t)
return {{cmsgpack.unpack_one('\1\2\3', 1)}, {cmsgpack.unpack_limit('\1\2\3', 5, 1)}, {cmsgpack.unpack('\1\2')}}
local t = cmsgpack.unpack('\147\1\192\3') return {t[1], t[2] == nil, t[3]}
cmsgpack.unpack('\221\255\255\255\255')
cmsgpack.unpack('\193')
cmsgpack.unpack_one('\1', 5)
return struct.pack('>bHi3<lfd x c2 c0 s !4 b i', -1, 513, -2, 2^40, 1.5, 0.1, 'abc', 'de', 'f', 1, 2)
return {struct.unpack('>hBc0s<I2', '\255\254\2abcd\0\1\2')}
return {struct.size('!bdh'), struct.unpack('d', 'x' .. struct.pack('d', 77), 2)}
struct.unpack('i', 'x')
struct.pack('?')
struct.pack('i99', 1)
struct.size('s')
"""


def normalized(reply):
    """Removes the wording in which Valkey differs from Redis."""
    reply = re.sub(rb" script: \w+, on @", b" script: on @", reply)
    reply = reply.replace(b"ERR Error registering functions: ERR Function names", b"ERR Function names")
    return reply.replace(b"This Valkey command", b"This Redis command").replace(b" Please use EVAL.", b"")


@pytest.fixture
def compare(server, valkey, protocol):
    def run(commands, reset=True):
        if reset:
            commands = [["FLUSHALL"], ["SCRIPT", "FLUSH"], ["FUNCTION", "FLUSH"], *commands]
        commands = [[word if isinstance(word, bytes) else str(word).encode() for word in words] for words in commands]
        with RawConnection(server.port, protocol) as ours, RawConnection(valkey, protocol) as theirs:
            rows = zip(commands, ours.ask(commands), theirs.ask(commands), strict=True)
        different = [f"{c}\n ours   {a[:400]}\n theirs {b[:400]}" for c, a, b in rows if normalized(a) != normalized(b)]
        assert not different, "\n".join(different[:25])

    return run


@pytest.mark.parametrize(
    "scripts", [CONVERSIONS, ERRORS, LANGUAGE, VARARGS, CODECS], ids=["values", "errors", "lua", "varargs", "codecs"]
)
def test_scripts(compare, scripts):
    compare([["EVAL", "\n" + line, 2, "a", "b", 1, "two"] for line in scripts.strip().splitlines()])


def test_lists_have_the_same_length_wherever_their_nils_are(compare):
    rows = [", ".join(row) for size in range(1, 7) for row in itertools.product(["nil", "1", "x"], repeat=size)]
    functions = "local x = 1 local function f(...) return #{...} end local function g(...) return #arg end"
    compare([["EVAL", f"{functions} return {{#{{{row}}}, f({row}), g({row})}}", 0] for row in rows])


def test_large_integer_arguments(compare):
    numbers = "2^31-1 2^31 2^32+2 2^32+2.7 1e10 2^53 2^63 1/0 0/0 '4294967298'".split()
    calls = (
        "s:sub(2,N) s:sub(N) s:sub(N,N) s:byte(2,N) s:byte(N,2) s:find('',N) s:find('b',N,true) s:match('.?',N) "
        "s:gsub('.','x',N) table.concat(t,'',1,N) table.concat(t,'',N) table.remove(t,N) unpack(t,1,N)"
    )
    # Errors are worded differently.
    script = "local s, t = 'abc', {1, 2, 3} local r = {pcall(function() return %s end)} return r[1] and {r, t}"
    cases = [call.replace("N", sign + number) for call in calls.split() for number in numbers for sign in ("", "-")]
    cases += ["s:rep(2^32+2)", "table.insert(t,2^32+2,'x')"]
    compare([["EVAL", script % case, 0] for case in cases])


def test_line_breaks_around_lists_keep_their_meaning(compare):
    scripts = ["local x = 1 return unpack\n{x, 2}", "local x = 1 local t = {x,\nx,\n}\n(type)(t)\nerror(#t .. '')"]
    compare([["EVAL", "\n" + script, 0] for script in scripts])


def test_script_commands(compare):
    sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    write = "return redis.call('set', 'k', 1)"
    headers = [
        "",
        "#!lua\n",
        "#!lua flags=no-writes,allow-stale\n",
        "#!lua flags=\n",
        "#!lua flags=x\n",
        "#!lua x\n",
        "#!js\n",
    ]
    compare([
        *(["EVAL", "return 2", count] for count in (-1, 1, "x")),
        *([name, header + write, 0] for name in ("EVAL", "EVAL_RO") for header in headers),
        ["EVAL_RO", "return redis.call('publish', 'c', 'm')", 0],
        ["EVALSHA", sha, 0], ["SCRIPT", "LOAD", "return 1"], ["EVALSHA", sha.upper(), 0], ["EVALSHA_RO", sha, 0],
        ["EVALSHA", "x", 0], ["EVALSHA", sha + "x", 0], ["SCRIPT", "EXISTS", sha, "x"], ["SCRIPT", "SHOW", sha],
        ["SCRIPT", "LOAD", "("], ["SCRIPT", "KILL"], ["SCRIPT", "FLUSH", "x"], ["SCRIPT", "FLUSH"], ["EVALSHA", sha, 0],
        ["MULTI"], ["SCRIPT", "LOAD", "return 1"], ["EVALSHA", sha, 0], ["EVAL", "error('x')", 0],
        ["EVAL", "redis.call('select', 2) " + write, 0], ["INCR", "k"], ["EXEC"],
        ["COMMAND", "GETKEYS", "EVAL", "x", 0], ["COMMAND", "GETKEYS", "FCALL", "x", 1, "k", "v"],
    ])  # fmt: skip


def test_only_scripts_that_write_need_replicas(compare, server):
    read, write = "return redis.call('get', 'k')", "return redis.call('set', 'k', 1)"
    scripts = [read, write, "return redis.pcall('del', 'k').err", "#!lua\n" + read, "#!lua flags=no-writes\n" + read]
    compare([["CONFIG", "SET", "min-replicas-to-write", 1]])
    until(lambda: server.client().info("replication")["acks_blocked"] == 1)
    compare([
        *(["EVAL", script, 0] for script in scripts),
        ["MULTI"], ["EVAL", read, 0], ["EVAL", write, 0], ["EXEC"],
        ["CONFIG", "SET", "min-replicas-to-write", 0],
    ], reset=False)  # fmt: skip
    until(lambda: server.client().info("replication")["acks_blocked"] == 0)


def library(name, body):
    return f"#!lua name={name}\n{body}"


def test_function_commands(compare):
    reader = """redis.register_function{function_name='r', description='d', flags={'no-writes'},
        callback=function(k) return redis.call('incr', k[1]) end}"""
    writer = "redis.register_function('w', function(keys, args) return redis.call('incrby', keys[1], args[1]) end)"
    wrong = [
        "()",
        "('a')",
        "('a', 1)",
        "({}, F)",
        "('a-b', F)",
        "{callback=F}",
        "{function_name='a'}",
        "{x=1}",
        "{function_name='a', callback=F, flags={'x'}}",
    ]
    sources = [
        "return 1", "#!lua\n", "#!lua name=a x\n", "#!js name=a\n", "#!lua name=a name=b\n", library("a-b", writer),
        library("a", ""), library("a", "("), library("a", "x = 1"), library("a", writer), library("one", writer),
        *(library("a", "redis.register_function" + text.replace("F", "function() end")) for text in wrong),
    ]  # fmt: skip
    compare([
        ["FUNCTION", "LOAD", library("one", writer)], ["FUNCTION", "LIST", "WITHCODE"],
        *(["FUNCTION", "LOAD", source] for source in sources),
        ["FUNCTION", "LOAD", "REPLACE", library("one", writer)], ["FUNCTION", "LOAD", "x", "y"],
        ["FUNCTION", "LOAD", library("two", reader)], ["FUNCTION", "LIST", "LIBRARYNAME", "T*"], ["FUNCTION", "STATS"],
        *([name, function, 1, "k", 5] for name in ("FCALL", "FCALL_RO") for function in ("w", "W", "r", "none")),
        ["FCALL", "w", 1, "k", "x"], ["FCALL", "w", "x"], ["FCALL", "w", 3], ["FUNCTION", "KILL"],
        ["FUNCTION", "LIST", "x"], ["FUNCTION", "LIST", "LIBRARYNAME"], ["FUNCTION", "FLUSH", "x"],
        ["FUNCTION", "RESTORE", "x"], ["FUNCTION", "RESTORE", "x", "y"], ["FLUSHALL"], ["FCALL", "w", 1, "k", 1],
        ["FUNCTION", "DELETE", "one"], ["FUNCTION", "DELETE", "one"], ["FCALL", "w", 1, "k", 1],
        ["MULTI"], ["FUNCTION", "LOAD", library("one", writer)], ["FCALL", "w", 1, "k", 1], ["EXEC"],
    ])  # fmt: skip


def test_function_dumps_are_interchangeable(server, valkey):
    source = library("lib", "redis.register_function('f', function() return 7 end) --" + "compress" * 50).encode()
    with RawConnection(server.port) as ours, RawConnection(valkey) as theirs:
        for origin, target in ((ours, theirs), (theirs, ours)):
            dump = origin.ask([[b"FUNCTION", b"FLUSH"], [b"FUNCTION", b"LOAD", source], [b"FUNCTION", b"DUMP"]])[2]
            restore = [b"FUNCTION", b"RESTORE", dump.split(b"\r\n", 1)[1][:-2]]
            replies = target.ask(
                [[b"FUNCTION", b"FLUSH"], restore, [*restore, b"REPLACE"], [*restore, b"FLUSH"], restore]
            )
            assert replies[:4] == [b"+OK\r\n"] * 4 and b"already exists" in replies[4]
            assert target.ask([[b"FCALL", b"f", b"0"]]) == [b":7\r\n"]


def random_value(rng, depth=0):
    """Objects have one member, because the order of members is unspecified."""
    choices = [
        lambda: rng.choice([None, True, False]),
        lambda: rng.randint(-(1 << rng.randrange(60)), 1 << rng.randrange(60)),
        lambda: rng.random() * 10 ** rng.randint(-20, 18),
        lambda: "".join(rng.choices('ab"\\/\n\x01\xe9\U0001f600', k=rng.randrange(6))),
        lambda: [random_value(rng, depth + 1) for _ in range(rng.choice([0, 1, 3, 17 >> depth]))],
        lambda: {"key": random_value(rng, depth + 1)},
    ]
    return rng.choice(choices[4:] if depth == 0 else choices if depth < 3 else choices[:4])()


def test_random_and_damaged_documents(compare):
    rng = random.Random(1)
    script = """local value = cjson.decode(ARGV[1])
        local packed = cmsgpack.pack(value)
        return {cjson.encode(value), packed, cmsgpack.unpack(packed)}"""
    documents = [json.dumps(random_value(rng)) for _ in range(400)]
    for text in documents[:]:
        at = rng.randrange(len(text))
        documents.append(text[:at] + rng.choice(["", *'[]{}",:\\-. x']) + text[at + 1 :])
    compare([["EVAL", script, 0, text] for text in documents])
