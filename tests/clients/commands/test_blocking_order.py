"""When a blocked command's invalidations, SLOWLOG entry and statistics appear, compared with Valkey."""

import re

import pytest
from clusters import until
from deployments import call, send
from harness.clients.messages import INVALIDATE, one_per_key, read_until
from harness.reference.valkey import valkey  # noqa: F401
from raw_resp import RawConnection

BLMOVE = "BLMOVE source destination LEFT LEFT 0"


def block(client, other, line):
    """Sends a command, and returns the client's id once the command has blocked."""
    client_id = int(call(client, "CLIENT ID")[1:])
    send(client, line)
    until(lambda: b"blocked_clients:1\r\n" in call(other, "INFO clients"), "the command blocks")
    return client_id


def invalidated_keys(pushes):
    """Sorted, because the order of the keys between two replies is unspecified."""
    assert all(push.startswith(INVALIDATE) for push in pushes), pushes
    return sorted({single.split()[-1] for push in pushes for single in one_per_key(push)})


def invalidations_around_reply(port, options):
    """The keys that are invalidated before a woken BLMOVE's reply, and those after it."""
    with RawConnection(port, 3) as client, RawConnection(port) as other:
        call(other, "FLUSHALL")
        assert call(client, f"CLIENT TRACKING ON {options}") == b"+OK\r\n"
        call(client, "EXISTS source destination")
        block(client, other, BLMOVE)
        call(other, "RPUSH source element")
        before = read_until(client, b"element")
        # The round trip on the other connection ends Valkey's turn, in which it sends BCAST messages.
        call(other, "PING")
        send(client, "PING")
        return invalidated_keys(before), invalidated_keys(read_until(client, b"PONG"))


@pytest.mark.parametrize("options", ["", "NOLOOP"])
def test_a_woken_move_gets_its_invalidations_as_in_valkey(server, valkey, options):
    assert invalidations_around_reply(server.port, options) == invalidations_around_reply(valkey, options)


@pytest.mark.parametrize("options", ["BCAST", "BCAST NOLOOP"])
def test_a_woken_move_gets_its_own_broadcasts_after_its_reply_as_in_valkey(server, valkey, options):
    before, after = invalidations_around_reply(server.port, options)
    valkey_before, valkey_after = invalidations_around_reply(valkey, options)
    assert after == valkey_after
    # Trefoil announces the other client's RPUSH at once. Valkey announces each key once per turn of its event loop,
    # as a change by its last writer, so the RPUSH is hidden by the BLMOVE.
    assert (before, valkey_before) == ([b"source"], [])


def records_of_move(other):
    """The number of BLMOVE entries in SLOWLOG, and of its calls in INFO commandstats."""
    calls = re.search(rb"cmdstat_blmove:calls=(\d+)", call(other, "INFO commandstats"))
    return call(other, "SLOWLOG GET -1").count(b"BLMOVE"), int(calls[1]) if calls else 0


def records_around_wait(port, ending):
    with RawConnection(port) as client, RawConnection(port) as other:
        for line in ["FLUSHALL", "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10000"]:
            assert call(other, line) == b"+OK\r\n"
        call(other, "CONFIG RESETSTAT")
        call(other, "SLOWLOG RESET")
        client_id = block(client, other, BLMOVE)
        blocked = records_of_move(other)
        call(other, ending.format(id=client_id))
        return blocked, client.reply(), records_of_move(other)


@pytest.mark.parametrize("ending", ["RPUSH source element", "CLIENT UNBLOCK {id} TIMEOUT", "CLIENT UNBLOCK {id} ERROR"])
def test_a_blocked_move_is_logged_and_counted_when_it_ends_as_in_valkey(server, valkey, ending):
    assert records_around_wait(server.port, ending) == records_around_wait(valkey, ending)
