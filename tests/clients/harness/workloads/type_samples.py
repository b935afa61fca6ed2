"""The sample commands that each data type gives through DEBUG TYPE-SAMPLE."""

import random

import redis


def plain(client):
    """Keeps redis-py from parsing the replies of commands that it knows."""
    client.response_callbacks.clear()
    return client


def type_of(key):
    return key.partition(":")[0]


def samples(client, key, count):
    return client.execute_command("DEBUG", "TYPE-SAMPLE", type_of(key), key, random.getrandbits(63), count)


def attempt(client, *words):
    """Whether a command succeeded. A sample may be refused, for example for an offset that does not exist."""
    try:
        client.execute_command(*words)
    except redis.ResponseError as error:
        assert not str(error).startswith(("unknown", "wrong number", "syntax", "WRONGTYPE")), (words, error)
        return False
    return True
