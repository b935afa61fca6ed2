"""Sends the same generated requests to Trefoil and to memcached, and compares the responses.

CAS values differ between servers, so each gets its own, and only changes of them are compared.
"""

import random
import re
import struct
import subprocess
import time

import pytest
import tools
from clusters import until
from conftest import free_port
from harness.clients.memcached_client import ANY_PORT, Binary, Text, packet, port_of

pytestmark = pytest.mark.trefoil

STEPS = 1_000
KEYS = ["a", "b", "c", "k" * 250]
# No minus sign: with one among the values, memcached sometimes rejects other items' counters above 2^63.
VALUES = ["", "0", "7", "100", "+5", " 12 x", "text", str(2**64 - 1), str(2**64), "v" * 20_000]
DELTAS = [0, 1, 95, 2**63, 2**64 - 1]
MONTH = 30 * 24 * 3600
COUNTERS = """cmd_get cmd_set cmd_flush cmd_touch get_hits get_misses delete_hits delete_misses incr_hits incr_misses
    decr_hits decr_misses cas_hits cas_misses cas_badval touch_hits touch_misses""".split()
MALFORMED = f"""get; gat; gat 1; gat x a; ; nope; GET a; verbosity; verbosity 1; verbosity x; verbosity noreply; mz a;
    set a 0 0; set a 0 0 1 x|1; set a 0 0 1 x y|1; set a x 0 1|1; set a -1 0 1|1; set a 0 0 -1; set a 0 0 1|123;
    set a 0 0 1 noreply|123; set a x 0 1 noreply|1; get a LONG a; set LONG 0 0 1|1; delete LONG; incr LONG 1;
    touch LONG 1; mg LONG; ms LONG 1|1; delete; delete a 1; delete a 0; delete a x noreply; delete a b c d;
    delete noreply; touch a; touch a x; incr a; incr a -1; incr a {2**64}; flush_all x; flush_all 0 0 0; cas a 0 0 1;
    cas a 0 0 1 x|1; mg; ms; me; ms a; ms a x; mg a !; mg a W; mg a v v; mg a Tx; mg a b; mg a O{"1" * 31};
    mg a O{"1" * 32}; mg a Lx Px; mg a Fx; mg a MXX; ms a 1 !|1; ms a 1 MX|1; ms a 1 q|123; md a !; ma a MX; ma a Dx;
    ms AAEg 1 b k|1; mg AAEg b k v; stats nope; stats sizes; stats reset; cache_memlimit 1; cache_memlimit 100;
    shutdown; ms a 2|-1; incr a 1; ms a 1|1; ma a T5000 t; slabs automove 1; stats cachedump 99 0"""


@pytest.fixture
def ports(start_server):
    port = free_port()
    tools.require("memcached")
    with subprocess.Popen(["memcached", "-u", "nobody", "-l", "127.0.0.1", "-p", str(port), "-t", "1"]) as peer:
        try:
            until(lambda: Text(port)("version"), "memcached")
            yield port_of(start_server(memcache=ANY_PORT, persistence="no")), port
        finally:
            peer.kill()


def normalized(response):
    """Hides CAS values and rounds remaining lifetimes."""
    response = re.sub(r"(VALUE \S+ \d+ \d+) \d+", r"\1 CAS", response)
    response = re.sub(r" c[1-9]\d*", " cCAS", response)
    return re.sub(r" t(\d+)", lambda found: f" t{round(int(found[1]), -3)}", response)


def expiry(rng):
    return rng.choice([0, 0, 0, 1000, 5000, MONTH, MONTH + 1, -1, int(time.time()) + 9000])


def classic(rng, key):
    value, quiet = rng.choice(VALUES), rng.choice(["", "", "", " noreply"])
    fields = f"{key} {rng.choice([0, 1, 2**32 - 1])} {expiry(rng)} {len(value)}"
    requests = [
        *(f"{verb} {fields}{quiet}|{value}" for verb in ("set", "set", "add", "replace", "append", "prepend")),
        f"cas {fields} {rng.choice(['TOKEN', 'TOKEN', 0])}{quiet}|{value}",
        *(f"{verb} {' '.join(rng.choices(KEYS, k=3))}" for verb in ("get", "gets")),
        *(f"{verb} {expiry(rng)} {key} none" for verb in ("gat", "gats")),
        *(f"{verb} {key} {rng.choice(DELTAS)}{quiet}" for verb in ("incr", "decr")),
        f"touch {key} {expiry(rng)}{quiet}",
        f"delete {key}{quiet}",
    ]
    return f"flush_all{quiet}" if rng.random() < 0.01 else rng.choice(requests)


def meta(rng, key):
    def some(flags):
        return " ".join(rng.sample(flags.split(), k=rng.randrange(6)))

    value, ttl, cas = rng.choice(VALUES), rng.choice([0, 1000, 5000]), rng.choice(["CTOKEN", "CTOKEN", "C0", "C1"])
    # memcached 1.6.18 ignores q when `ma` creates the item, and T when the number gets longer.
    counter = f"k Ox t c v {cas} J9 D{rng.choice(DELTAS)} M{rng.choice('I+D-')} {rng.choice(['q', 'N2000'])}"
    return rng.choice(
        [
            f"mg {key} " + some(f"k Ox q c f s t v u T{ttl} N2000 R3500"),
            f"mg {key} f s t v",
            f"ms {key} {len(value)} " + some(f"k Ox q c I F7 {cas} T{ttl} M{rng.choice('SEARP')}") + f"|{value}",
            f"md {key} " + some(f"k Ox q I {cas} T{ttl}"),
            f"ma {key} " + some(counter),
        ]
    )


def realign_counter(clients, key):
    """memcached may pad a counter with spaces and drop its stale mark, depending on its length."""
    found = [normalized(client(f"mg {key} f t v")).split("|") for client in clients]
    assert found[0][-1].rstrip() == found[1][-1].rstrip()
    assert found[0][0].split()[2:4] == found[1][0].split()[2:4]
    if found[0] != found[1]:
        assert [client(f"md {key}") for client in clients] == ["HD", "HD"]


@pytest.mark.parametrize("generators", [[classic], [meta, meta, classic]], ids=["text", "meta"])
def test_generated_text_requests(ports, generators):
    rng, clients, history = random.Random(1), [Text(port) for port in ports], []
    # Uses up memcached's first CAS value, so that C1 is outdated on both servers.
    clients[1]("ms first 1|x")
    for _ in range(STEPS):
        key = rng.choice(KEYS)
        request = rng.choice(generators)(rng, key)
        history.append(request.replace(KEYS[-1], "LONG")[:80])
        results = []
        for client in clients:
            before = client.cas(key)
            response = client(request.replace("TOKEN", str(before or 1)))
            results.append((normalized(response), client.cas(key) == before))
        assert results[0] == results[1], "\n".join(history[-10:])
        if request.startswith(("incr", "decr", "ma")):
            realign_counter(clients, key)


def binary(rng):
    """An opcode with its extras and value."""
    seconds, value = max(expiry(rng), 0), rng.choice(VALUES).encode()
    counter = struct.pack(">QQI", rng.choice(DELTAS), 5, rng.choice([seconds, 2**32 - 1]))
    return rng.choice(
        [
            (rng.choice([0x00, 0x09, 0x0C, 0x0D, 0x04, 0x14]), b"", b""),
            (rng.choice([0x01, 0x02, 0x03, 0x11, 0x12, 0x13]), struct.pack(">II", rng.getrandbits(32), seconds), value),
            (rng.choice([0x0E, 0x0F, 0x19, 0x1A]), b"", value),
            (rng.choice([0x05, 0x06, 0x15, 0x16]), counter, b""),
            (rng.choice([0x1C, 0x1D, 0x1E, 0x23, 0x24]), struct.pack(">I", seconds), b""),
        ]
    )


def test_generated_binary_requests(ports):
    rng, texts, clients = random.Random(1), [Text(port) for port in ports], [Binary(port) for port in ports]
    for _ in range(STEPS):
        key, (opcode, extras, value), cas = rng.choice(KEYS), binary(rng), rng.choice([0, 0, 0, None, 2**40])
        results = []
        for text, client in zip(texts, clients, strict=True):
            before = text.cas(key)
            responses = client(packet(opcode, key.encode(), extras, value, (before or 0) if cas is None else cas))
            results.append([it._replace(cas=(it.cas == 0, it.cas == before)) for it in responses])
        assert results[0] == results[1], (opcode, extras, value[:30], cas)
        if len(extras) == 20:
            realign_counter(texts, key)


def test_malformed_requests(ports):
    ours, theirs = (Text(port) for port in ports)
    for request in MALFORMED.replace("LONG", "k" * 251).split(";"):
        assert ours(request.strip()) == theirs(request.strip()), request
    for request in (packet(0), packet(0, b"k" * 251), packet(1, b"k"), packet(0x10, b"nope"), packet(0x63), packet(7)):
        assert Binary(ports[0])(request) == Binary(ports[1])(request), request


def test_an_oversized_item_is_refused_and_the_connection_stays_in_step(ports):
    ours, theirs = (Text(port) for port in ports)
    for size in (1_048_516, 1_048_517):
        # The value would delete the key `b` if it were taken for commands.
        value = ("\ndelete b\n" * size)[:size]
        for line in ("set a 0 0 {}", "set a 0 0 {} noreply", "replace a 0 0 {}", "append a 0 0 {}", "ms a {} q"):
            requests = f"ms a 1|1|ms b 1|1|{line.format(size)}|{value}|mg a s|mg b s"
            assert ours(requests) == theirs(requests), (line, size)
    assert "SERVER_ERROR object too large for cache" in ours(requests)
    requests = packet(1, b"b", bytes(8), bytes(2 << 20)) + packet(0, b"b")
    assert Binary(ports[0])(requests) == Binary(ports[1])(requests)


def test_statistics_have_the_same_names_and_counts(ports):
    rng, (ours, theirs) = random.Random(2), (Text(port) for port in ports)
    for request in (classic(rng, rng.choice(KEYS)) for _ in range(300)):
        if not request.startswith(("append", "prepend")):
            for client in (ours, theirs):
                client(request.replace("TOKEN", "0"))
    here, there = ours.stats(), theirs.stats()
    assert {name: here[name] for name in COUNTERS} == {name: there[name] for name in COUNTERS}
    assert ours("ms a 1|1|mg a h u|mg a h|mg a h") == theirs("ms a 1|1|mg a h u|mg a h|mg a h")
    for group in ("", "settings", "items", "slabs"):
        assert set() < set(ours.stats(group)) <= set(theirs.stats(group))
