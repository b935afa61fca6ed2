"""Reads what a server pushes: pub/sub messages, keyspace events and invalidations."""

import contextlib

from clusters import until

INVALIDATE = b">2\r\n$10\r\ninvalidate\r\n"


def next_message(subscriber):
    message = until(lambda: subscriber.get_message(timeout=1), "a message")
    return message["type"], message["channel"], message["data"]


def events_until_marker(listener, writer):
    """The keyspace events of all earlier writes, as (key, event)."""
    writer.execute_command("SET", "marker", 1)
    writer.execute_command("DEL", "marker")
    found = []
    while True:
        message = listener.get_message(timeout=60)
        assert message, "the marker's event does not arrive"
        event = (message["channel"].decode().partition("__:")[2], message["data"].decode())
        if event == ("marker", "del"):
            return found
        found.append(event)


@contextlib.contextmanager
def listening(one, classes):
    one.ask("CONFIG", "SET", "notify-keyspace-events", "Kg" + classes)
    with one.client().pubsub() as listener:
        listener.psubscribe("__keyspace@0__:*")
        assert listener.get_message(timeout=60)["type"] == "psubscribe"
        yield listener


def read_until(connection, marker):
    messages = []
    while marker not in (message := connection.reply()):
        messages.append(message)
    return messages


def one_per_key(push):
    """Splits a BCAST batch, whose boundaries depend on timing."""
    if not push.startswith(INVALIDATE + b"*"):
        return [push]
    return [INVALIDATE + b"*1\r\n$%d\r\n%s\r\n" % (len(key), key) for key in push.split()[5::2]]
