"""Commands that wait: who is served, in which order, and how waiting ends."""

import threading
import time

import pytest
import redis

DEADLINE_SECONDS = 20


class Waiting:
    """A command on a connection of its own, sent and not yet answered."""

    def __init__(self, server, *words, protocol=2):
        self.connection = redis.Connection(port=server.port, protocol=protocol, socket_timeout=DEADLINE_SECONDS)
        self.connection.send_command("CLIENT", "ID")
        self.id = self.connection.read_response()
        self.connection.send_command(*words)
        # The next one must come behind it.
        with server.client() as other:
            until(lambda: b" flags=b " in other.execute_command("CLIENT", "LIST", "ID", self.id, **RAW))

    def answer(self):
        return self.connection.read_response()

    def is_answered(self):
        return self.connection.can_read(timeout=0)

    def close(self):
        self.connection.disconnect()


# As bytes, not as redis-py would read a list of clients.
RAW = {"NEVER_DECODE": True}


def until(is_so):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not is_so():
        assert time.monotonic() < deadline, "it does not come to be"
        time.sleep(0.001)


@pytest.fixture
def waiting(server, client):
    begun = []

    def begin(*words, protocol=2):
        begun.append(Waiting(server, *words, protocol=protocol))
        return begun[-1]

    client.set_response_callback("CLIENT LIST", lambda response, **_: response)
    yield begin
    for one in begun:
        one.close()


def test_first_come_first_served(client, waiting):
    clients = [waiting("BLPOP", "q", 0) for _ in range(8)]
    assert client.info("clients")["blocked_clients"] == 8
    assert client.rpush("q", *range(5)) == 5
    assert [one.answer() for one in clients[:5]] == [[b"q", b"%d" % i] for i in range(5)]
    for i in range(5, 8):
        assert client.rpush("q", i) == 1
    assert [one.answer() for one in clients[5:]] == [[b"q", b"%d" % i] for i in range(5, 8)]
    assert client.exists("q") == 0
    assert client.info("clients")["blocked_clients"] == 0


def test_several_keys_are_asked_in_their_order(client, waiting):
    first, second = waiting("BLPOP", "a", "b", "c", 0), waiting("BZPOPMIN", "z", "y", 0)
    with client.pipeline(transaction=True) as transaction:
        assert transaction.rpush("c", 1).rpush("b", 2).zadd("y", {"m": 3}).execute() == [1, 1, 1]
    assert first.answer() == [b"b", b"2"]
    assert second.answer() == [b"y", b"m", b"3"]
    assert client.lrange("c", 0, -1) == [b"1"]


def test_what_a_transaction_takes_back_wakes_nobody(client, waiting):
    one = waiting("BLPOP", "q", 0)
    with client.pipeline(transaction=True) as transaction:
        assert transaction.rpush("q", "gone").delete("q").execute() == [1, 1]
    assert not one.is_answered()
    with client.pipeline(transaction=True) as transaction:
        assert transaction.rpush("q", "a").lpush("q", "b", "c").execute() == [1, 3]
    assert one.answer() == [b"q", b"c"]
    assert client.lrange("q", 0, -1) == [b"b", b"a"]


def test_a_value_goes_through_a_chain_of_moves(client, waiting):
    chain = [waiting("BLMOVE", f"s{i}", f"s{i + 1}", "LEFT", "RIGHT", 0) for i in reversed(range(6))]
    last = waiting("BLMPOP", 0, 2, "none", "s6", "LEFT", "COUNT", 3)
    assert client.rpush("s0", "x") == 1
    assert [one.answer() for one in chain] == [b"x"] * 6
    assert last.answer() == [b"s6", [b"x"]]
    assert client.dbsize() == 0


def test_a_list_that_comes_by_another_way_wakes_too(client, waiting):
    client.rpush("stock", 1, 2, 3)
    one = waiting("BRPOPLPUSH", "q", "done", 0)
    client.rename("stock", "q")
    assert one.answer() == b"3"
    one = waiting("BLPOP", "other", 0)
    client.copy("q", "other")
    assert one.answer() == [b"other", b"1"]
    assert client.lrange("other", 0, -1) == [b"2"]


def test_waiting_ends_with_the_time(client):
    begun = time.monotonic()
    assert client.blpop(["q", "r"], timeout=0.2) is None
    assert client.blmove("q", "r", 0.01) is None
    assert client.bzpopmax("q", timeout=0.01) is None
    assert time.monotonic() - begun >= 0.2
    client.rpush("q", "x")
    assert client.blpop("q", timeout=0.01) in ((b"q", b"x"), [b"q", b"x"])


def test_unblocked_by_another_client(client, waiting):
    for reason in ([], ["TIMEOUT"]):
        one = waiting("BLPOP", "q", 0)
        assert client.execute_command("CLIENT UNBLOCK", one.id, *reason) == 1
        assert one.answer() is None
        assert client.execute_command("CLIENT UNBLOCK", one.id, *reason) == 0
    one = waiting("BZMPOP", 0, 1, "q", "MIN")
    assert client.execute_command("CLIENT UNBLOCK", one.id, "ERROR") == 1
    with pytest.raises(redis.ResponseError, match="UNBLOCKED client unblocked via CLIENT UNBLOCK"):
        one.answer()


def test_nothing_is_taken_out_for_those_who_are_gone(client, waiting):
    killed, closed, stays = (waiting("BLPOP", "q", 0) for _ in range(3))
    assert client.client_kill_filter(_id=killed.id) == 1
    closed.close()
    until(lambda: client.info("clients")["blocked_clients"] == 1)
    client.rpush("q", "x", "y")
    assert stays.answer() == [b"q", b"x"]
    assert client.lrange("q", 0, -1) == [b"y"]


def test_commands_behind_one_that_waits_keep_their_order(client, waiting):
    one = waiting("BLPOP", "q", 0)
    one.connection.send_packed_command(one.connection.pack_command("RPUSH", "r", "mine"))
    one.connection.send_packed_command(one.connection.pack_command("LLEN", "r"))
    assert client.llen("r") == 0
    client.rpush("q", "x")
    assert [one.answer() for _ in range(3)] == [[b"q", b"x"], 1, 1]


def test_channels_tell_what_is_taken_out(client, waiting):
    client.config_set("notify-keyspace-events", "KA")
    listener = client.pubsub()
    listener.subscribe("__keyspace@0__:q")
    assert listener.get_message(timeout=DEADLINE_SECONDS)["data"] == 1
    one = waiting("BLPOP", "q", 0)
    client.rpush("q", "x")
    assert one.answer() == [b"q", b"x"]
    told = [listener.get_message(timeout=DEADLINE_SECONDS)["data"] for _ in range(3)]
    assert told == [b"rpush", b"lpop", b"del"]
    listener.close()
    client.config_set("notify-keyspace-events", "")


def test_nobody_waits_within_a_transaction(client):
    with client.pipeline(transaction=True) as transaction:
        transaction.execute_command("BLPOP", "q", 0)
        transaction.execute_command("BLMOVE", "q", "r", "LEFT", "LEFT", 0)
        transaction.execute_command("BZMPOP", 0, 1, "q", "MIN")
        assert transaction.execute() == [None, None, None]


def test_workers_share_a_queue_and_each_job_is_done_once(server, client):
    jobs, workers = 2_000, 8
    done = [[] for _ in range(workers)]

    def work(mine):
        with server.client() as connection:
            while (job := connection.blmove("jobs", "done", DEADLINE_SECONDS)) != b"stop":
                mine.append(int(job))

    threads = [threading.Thread(target=work, args=(mine,)) for mine in done]
    for thread in threads:
        thread.start()
    for i in range(jobs):
        client.rpush("jobs", i)
    client.rpush("jobs", *["stop"] * workers)
    for thread in threads:
        thread.join(DEADLINE_SECONDS)
    assert sorted(sum(done, [])) == list(range(jobs))
    assert client.llen("done") == jobs + workers
    assert client.exists("jobs") == 0
