"""Programs that were written for Redis, unchanged: with ioredis and with redis-cli.

What applications do with redis-py's plain commands is in test_collections.py.
"""

import json
import pathlib

import pytest
import tools
from harness.processes.programs import output_of

HERE = pathlib.Path(__file__).parent


def test_an_application_with_ioredis(start_server):
    environment = tools.node_environment()
    found = json.loads(output_of(["node", HERE / "applications.js", str(start_server().port)], env=environment))
    assert found == {
        "queue": {"done": list(range(200)), "left": []},
        "leaderboard": {"best": ["player:7", "1070", "player:99", "990"], "rank": 1, "middle": 10},
        "session": {"fields": {"user": "ada", "visits": "2"}, "expires": True},
        "limiter": [True] * 5 + [False] * 2,
        "lock": ["OK", None, False, True, "OK"],
        "chat": [["room:a", "hello"], ["room:b", "anybody?"], ["room:a", "bye"]],
        "keys": ["board", "calls:1", "lock", "session:1"],
    }


@pytest.fixture
def cli(start_server):
    """Runs redis-cli against a server of its own."""
    tools.require("redis-cli")
    port = start_server().port
    return lambda *words, **options: output_of(["redis-cli", "-p", str(port), *words], **options)


def test_redis_cli_runs_commands_from_a_file_and_in_bulk(cli):
    lines = ["RPUSH jobs a b c", "BLPOP jobs 1", "MULTI", "ZADD board 5 ada 7 bob", "ZREVRANGE board 0 0", "EXEC"]
    answers = cli(input="\n".join(lines)).split()
    assert answers == ["3", "jobs", "a", "OK", "QUEUED", "QUEUED", "2", "bob"]
    command = "*3\r\n$4\r\nSADD\r\n$3\r\nall\r\n${}\r\n{}\r\n"
    bulk = "".join(command.format(len(str(number)), number) for number in range(10_000))
    assert "errors: 0, replies: 10000" in cli("--pipe", input=bulk)
    assert cli("SCARD", "all") == "10000\n"
    assert cli("-3", "--json", "HGETALL", "absent") == "{}\n"


def test_redis_cli_surveys_the_keys(cli):
    cli(input="\n".join(f"HSET hash:{number} field value" for number in range(50)))
    cli("RPUSH", "list", *"abcdef")
    cli("SET", "text", "x" * 1_000)
    assert len(cli("--scan", "--pattern", "hash:*").split()) == 50
    survey = cli("--bigkeys")
    assert "Sampled 52 keys in the keyspace!" in survey
    for line in ("50 hashs with 50 fields", "1 lists with 6 items", "1 strings with 1000 bytes"):
        assert line in survey
    assert "Sampled 52 keys in the keyspace!" in cli("--memkeys")
