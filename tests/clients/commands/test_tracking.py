"""CLIENT TRACKING on one node, compared with Valkey message by message."""

import contextlib
import random

import pytest
from clusters import until
from deployments import call, send
from harness.clients.messages import INVALIDATE, one_per_key, read_until
from harness.reference.valkey import valkey  # noqa: F401
from raw_resp import RawConnection

# Steps run on the tracking connection, or on another one if they start with "!".
SCENARIOS = {
    "default": "T ON; MGET a b; !SET a 1; !SET a 2; !MSET b 1 c 1; GET a; INCR a; GET a; T OFF; !DEL a",
    "writes are not reads": "T ON; SET a 1; GETSET a 2; INCR a; !DEL a",
    "no change": "!SET a 1; T ON; MGET a b; !SETNX a 2; !DEL b; !EXPIRE a 100; TTL a; !RENAME a b",
    "collections": "T ON; HGETALL h; LLEN l; ZCARD z; SCARD s; !HSET h f v; !LPUSH l x; !ZADD z 1 m; !SADD s m",
    "databases": "T ON; GET a; !SELECT 1; !SET a 1; GET b; !FLUSHDB; !SET c 1; !FLUSHALL",
    "transaction": "T ON; MULTI; GET a; !SET a 0; INCR a; GET b; EXEC; !SET b 1; MULTI; GET c; DISCARD; !SET c 1",
    "script": "T ON; EVAL redis.call('GET','a') 1 b; !SET b 1; !SET a 1; GET a; !EVAL redis.call('DEL','a') 0",
    "streams and sketches": "T ON; XLEN x; PFCOUNT p; GEOPOS g m; !XADD x 1 f v; !PFADD p a; !GEOADD g 1 1 m",
    "noloop": "T ON NOLOOP; I; MGET a b; SET a 1; !SET a 2; !SET b 1",
    "bcast": "T ON BCAST; I; !MSET b 1 a 1; SET c 1; !DEL a",
    "prefixes": "T ON BCAST PREFIX b PREFIX a NOLOOP; !MSET a1 1 b1 1 a2 1 c 1; SET a3 1;T ON BCAST PREFIX c; I; DEL c",
    "optin": "T ON OPTIN; GET a; C YES; I; GET b; GET c; C YES; MULTI; GET d; GET e; EXEC; !MSET a 1 b 1 c 1 d 1 e 1",
    "optout": "T ON OPTOUT; GET a; C NO; I; GET b; GET c; I; !MSET a 1 b 1 c 1",
    "reset": "T ON; CLIENT GETREDIR; GET a; RESET; CLIENT GETREDIR; I; !SET a 1",
    "bad options": "T X; T ON X; T ON PREFIX a; T ON BCAST PREFIX; T ON REDIRECT x; T ON REDIRECT 99999; C YES;"
    "T ON BCAST OPTIN; T ON OPTIN OPTOUT; T ON BCAST PREFIX a PREFIX ab; I",
    "bad changes": "T ON OPTIN; T ON OPTOUT; T ON BCAST; C NO; C X; T OFF; T ON BCAST PREFIX ab; T ON; C YES;"
    "T ON BCAST PREFIX a",
}
SHORTHAND = {"T": "CLIENT TRACKING", "C": "CLIENT CACHING", "I": "CLIENT TRACKINGINFO"}


def transcript(port, steps, protocol=3):
    """The replies in order, each with the pushes that came since the reply before it."""
    seen = []
    with RawConnection(port, protocol) as client, RawConnection(port) as other:
        call(other, "FLUSHALL")
        for step in [*steps, "PING"]:
            name, _, rest = step.strip().partition(" ")
            if name.startswith("!"):
                call(other, step.strip()[1:])
                continue
            send(client, f"{SHORTHAND.get(name, name)} {rest}")
            pushes = set()
            while (reply := client.reply()).startswith(b">"):
                pushes.update(one_per_key(reply))
            seen.append((step, pushes, reply))
    return seen


@pytest.mark.parametrize("name", SCENARIOS)
def test_messages_match_valkey(server, valkey, name, protocol):  # noqa: F811
    steps = SCENARIOS[name].split(";")
    # Attributes each invalidation to the write that caused it.
    steps = [part for step in steps for part in ([step, "PING"] if "!" in step else [step])]
    assert transcript(server.port, steps, protocol) == transcript(valkey, steps, protocol)


@pytest.mark.parametrize("seed", range(3))
def test_random_commands_invalidate_as_in_valkey(server, valkey, seed):  # noqa: F811
    rng = random.Random(seed)
    forms = ["GET @", "EXISTS @ #", "STRLEN @", "INCR @"]
    forms += ["!INCR @", "!DEL @ #", "!APPEND @ 1", "!RENAME @ #", "!COPY @ #"]
    steps = ["T ON" + " NOLOOP" * (seed % 2)]
    for _ in range(300):
        first, second = rng.sample("abcde", 2)
        steps.append(rng.choice(forms).replace("@", first).replace("#", second))
    assert transcript(server.port, steps) == transcript(valkey, steps)


def test_redirection_matches_valkey(server, valkey, protocol):  # noqa: F811
    def run(port):
        with RawConnection(port, 3) as client, RawConnection(port, protocol) as target:
            target_id = call(target, "CLIENT ID")
            call(target, "SUBSCRIBE __redis__:invalidate")
            call(client, "FLUSHALL")
            call(client, f"CLIENT TRACKING ON REDIRECT {int(target_id[1:])}")
            assert call(client, "CLIENT GETREDIR") == target_id
            seen = [call(client, "GET a"), call(client, "SET a 1"), target.reply()]
            seen += [call(client, "FLUSHALL"), target.reply(), call(client, "GET a")]
            call(client, f"CLIENT KILL ID {int(target_id[1:])}")
            seen += [call(client, "SET a 1"), client.reply(), call(client, "CLIENT TRACKINGINFO")]
            assert b" flags=tR " in call(client, "CLIENT INFO")
            return [message.replace(target_id, b"ID") for message in seen]

    # Valkey encodes the null of a flush in the tracking client's protocol, even for a RESP2 target.
    expected = [it.replace(b":invalidate\r\n_", b":invalidate\r\n$-1") for it in run(valkey)]
    assert run(server.port) == expected


@pytest.mark.parametrize(
    "lines",
    [
        ["CLIENT REPLY OFF", "SUBSCRIBE a b", "PING", "PSUBSCRIBE p*", "SSUBSCRIBE s", "UNSUBSCRIBE a", "PUNSUBSCRIBE"],
        ["CLIENT REPLY SKIP", "SUBSCRIBE a", "CLIENT REPLY SKIP", "UNSUBSCRIBE", "PING"],
        ["CLIENT REPLY OFF", "MULTI", "PING", "SUBSCRIBE a", "EXEC"],
        ["CLIENT TRACKING ON", "CLIENT REPLY OFF", "GET a", "SET a 1"],
    ],
)
def test_pushes_are_sent_while_replies_are_off(server, valkey, lines):  # noqa: F811
    def run(port):
        with RawConnection(port, 3) as client:
            send(client, *lines, "CLIENT REPLY ON", "ECHO the-end")
            return read_until(client, b"the-end")

    messages = run(server.port)
    assert any(message.startswith(b">") for message in messages)
    assert messages == run(valkey)


def test_reads_pipelined_after_a_script_with_undeclared_keys_are_tracked(server):
    with RawConnection(server.port, 3) as client:
        send(client, "CLIENT TRACKING ON", "EVAL redis.call('SET','other',1) 0", "GET a", "SET a 1", "PING")
        assert read_until(client, b"PONG")[-1] == INVALIDATE + b"*1\r\n$1\r\na\r\n"


def test_long_commands_are_tracked_and_invalidate(server):
    members = " ".join(map(str, range(30_000)))
    steps = [f"!SADD s {members}", "T ON", "SINTERCARD 2 s s", "EXISTS t", "!SUNIONSTORE t s s", "!DEL s"]
    assert transcript(server.port, steps)[-1][1] == {INVALIDATE + b"*1\r\n$1\r\n%c\r\n" % key for key in b"st"}


def test_a_denied_read_is_not_tracked(start_server):
    steps = ["!ACL SETUSER u on nopass +@all ~a", "AUTH u x", "T ON", "GET a", "GET b", "!MSET a 1 b 1"]
    assert transcript(start_server().port, steps)[-1][1] == {INVALIDATE + b"*1\r\n$1\r\na\r\n"}


def test_expiry_and_eviction_invalidate_even_with_noloop(start_server):
    with RawConnection(start_server().port, 3) as client:
        send(client, "CLIENT TRACKING ON NOLOOP", "MULTI", "SET a 1 PX 50", "GET a", "EXEC")
        read_until(client, INVALIDATE + b"*1\r\n$1\r\na\r\n")
        send(client, "SET b 1", "GET b", "CONFIG SET maxmemory-policy allkeys-random maxmemory 1", "SET c 1")
        read_until(client, INVALIDATE + b"*1\r\n$1\r\nb\r\n")


def test_the_table_is_bounded_and_evicted_keys_are_invalidated(start_server):
    server = start_server(tracking_table_max_keys=50)
    with RawConnection(server.port, 3) as client, contextlib.closing(server.client()) as admin:
        send(client, "CLIENT TRACKING ON", *[f"GET k{at}" for at in range(500)], "PING")
        assert len({it for it in read_until(client, b"PONG") if it.startswith(INVALIDATE)}) == 450
        info = admin.info()
        assert [info[f"tracking_{name}"] for name in ("clients", "total_keys", "total_items")] == [1, 50, 50]
        admin.config_set("tracking-table-max-keys", 10)
        assert all(client.reply().startswith(INVALIDATE) for _ in range(40))
        send(client, "CLIENT TRACKING OFF", "CLIENT TRACKING ON BCAST PREFIX a PREFIX b")
        until(lambda: admin.info()["tracking_total_prefixes"] == 2)
        client.socket.close()
        until(lambda: admin.info()["tracking_total_prefixes"] == admin.info()["tracking_clients"] == 0)


@pytest.mark.trefoil
def test_swapdb_and_oversized_batches_invalidate_everything(server):
    big = " ".join(f"{name * (3 << 20)} 1" for name in "abc")
    for steps in (["T ON", "!SWAPDB 0 1"], ["T ON BCAST", f"MSET {big}"]):
        assert transcript(server.port, steps)[-1][1] == {INVALIDATE + b"_\r\n"}
    many = " ".join(f"PREFIX {at}:" for at in range(2_000))
    assert b"at most 1024 prefixes" in transcript(server.port, [f"T ON BCAST {many}"])[0][2]
