"""kill -9 under load, many rounds, for each fsync policy.

The operating system survives, so what it had must be there. Each connection writes ascending numbers
to keys of its own; MSET and MULTI write two keys at once, which must never differ after a restart.
Other connections do the same with a list, a hash whose fields expire, a set and a sorted set: after a
restart these are what some first part of the commands makes of them, and a transaction is whole.

* What was acknowledged is there.
* What is there is a prefix of what was sent (numbers ascend by one per key, and a
  connection's keys are written in turn, so a hole would show), and no half transactions.

CRASH_ROUNDS sets the number of rounds for each policy (20).
"""

import copy
import itertools
import os
import random
import socket
import threading
import time

import pytest
import redis

ROUNDS = int(os.environ.get("CRASH_ROUNDS", "20"))
CONNECTIONS = 6
COLLECTING_CONNECTIONS = 3
KEYS = 5
PIPELINE = 16

pytestmark = pytest.mark.trefoil


def frame(*words):
    parts = [str(word).encode() for word in words]
    body = b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)
    return b"*%d\r\n%s" % (len(parts), body)


class Load(threading.Thread):
    """A connection that writes numbers until the server dies, and remembers what was acknowledged.

    It goes on from what the last one's `check` has returned."""

    def __init__(self, port, name, before, transactions):
        super().__init__(daemon=True)
        self.name_on_server = name
        self.sent = self.acknowledged = before or 0
        self.transactions = transactions
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)

    def request(self, number):
        """Writes `number` to one of our keys and to the pair of keys. The replies' lines."""
        key = f"{self.name_on_server}:{number % KEYS}"
        pair = (f"{self.name_on_server}:left", number, f"{self.name_on_server}:right", number)
        if self.transactions and number % 2:
            words = [frame("MULTI"), frame("SET", *pair[:2]), frame("SET", *pair[2:]),
                     frame("SET", key, number), frame("EXEC")]
            return b"".join(words), 8
        return frame("MSET", key, number, *pair), 1

    def run(self):
        replies = self.socket.makefile("rb")
        try:
            while True:
                numbers = range(self.sent + 1, self.sent + 1 + random.randint(1, PIPELINE))
                requests = [self.request(number) for number in numbers]
                self.sent = numbers[-1]
                self.socket.sendall(b"".join(bytes_ for bytes_, _ in requests))
                for number, (_, lines) in zip(numbers, requests):
                    for _ in range(lines):
                        line = replies.readline()
                        if not line.endswith(b"\r\n"):
                            return
                        assert not line.startswith(b"-"), line
                    self.acknowledged = number
        except OSError:
            return

    def check(self, client):
        """Compares what is there with what was sent, and returns what it goes on from."""
        name = self.name_on_server
        left, right = (int(value or 0) for value in client.mget(f"{name}:left", f"{name}:right"))
        assert left == right, "half of a transaction survived"
        self.check_number(left)
        for at in range(KEYS):
            expected = next((n for n in range(left, max(left - KEYS, 0), -1) if n % KEYS == at), 0)
            found = int(client.get(f"{name}:{at}") or 0)
            assert found == expected, f"a hole: {name}:{at} is {found}, should be {expected} at {left}"
        return left

    def check_number(self, found):
        assert found <= self.sent, "a number is there that was never sent"
        assert found >= self.acknowledged, "an acknowledged write is lost"


class Collections:
    """What a list, a hash, a set and a sorted set hold after some commands."""

    # Unix milliseconds, beyond every run.
    FAR = 1 << 42
    # The lines of each command's reply.
    LINES = {"RPUSH": 1, "LTRIM": 1, "HSET": 1, "HPEXPIREAT": 2, "HSETEX": 1, "HDEL": 1,
             "SADD": 1, "SREM": 1, "ZADD": 1, "ZREMRANGEBYRANK": 1, "SET": 1}

    def __init__(self, name):
        self.name = name
        self.list, self.hash, self.deadlines, self.set, self.sorted = [], {}, {}, set(), {}
        self.number = 0

    def __eq__(self, other):
        return vars(self) == vars(other)

    def __repr__(self):
        return repr(vars(self))

    def commands(self, number):
        """The commands that write a number, each with what it does here."""
        name, field, member = self.name, f"f{number % KEYS}", f"m{number % 7}"
        other = f"f{(number + 2) % KEYS}"
        return [
            (("RPUSH", f"{name}:list", number), lambda: self.list.append(number)),
            (("LTRIM", f"{name}:list", -KEYS, -1), lambda: self.list.__delitem__(slice(0, -KEYS))),
            (("HSET", f"{name}:hash", field, number), lambda: self.put(field, number)),
            (("HPEXPIREAT", f"{name}:hash", self.FAR + number, "FIELDS", 1, field),
             lambda: self.deadlines.update({field: self.FAR + number})),
            # It expires under way, or while the server is down.
            (("HSETEX", f"{name}:brief", "PX", 30, "FIELDS", 1, field, number), lambda: None),
            (("HDEL", f"{name}:hash", other), lambda: self.drop(other)),
            (("SADD", f"{name}:set", number), lambda: self.set.add(number)),
            (("SREM", f"{name}:set", number - KEYS), lambda: self.set.discard(number - KEYS)),
            (("ZADD", f"{name}:sorted", number, member), lambda: self.sorted.update({member: number})),
            (("ZREMRANGEBYRANK", f"{name}:sorted", 0, -KEYS), self.drop_lowest),
            (("SET", f"{name}:number", number), lambda: setattr(self, "number", number)),
        ]

    def put(self, field, number):
        self.hash[field] = number
        self.deadlines.pop(field, None)

    def drop(self, field):
        self.hash.pop(field, None)
        self.deadlines.pop(field, None)

    def drop_lowest(self):
        by_score = sorted(self.sorted, key=self.sorted.get)
        for member in by_score[:max(len(by_score) - KEYS + 1, 0)]:
            del self.sorted[member]

    @classmethod
    def read(cls, client, name):
        found = cls(name)
        found.list = [int(value) for value in client.lrange(f"{name}:list", 0, -1)]
        found.hash = {f.decode(): int(value) for f, value in client.hgetall(f"{name}:hash").items()}
        for field in found.hash:
            words = ("HPEXPIRETIME", f"{name}:hash", "FIELDS", 1, field)
            [deadline] = client.execute_command(*words)
            if deadline != -1:
                found.deadlines[field] = deadline
        found.set = {int(member) for member in client.smembers(f"{name}:set")}
        members = client.zrange(f"{name}:sorted", 0, -1, withscores=True)
        found.sorted = {member.decode(): int(score) for member, score in members}
        found.number = int(client.get(f"{name}:number") or 0)
        return found


class CollectingLoad(Load):
    """The same with collections: odd numbers in a transaction, even ones command by command."""

    def __init__(self, port, name, before, transactions):
        super().__init__(port, name, before and before.number, transactions)
        self.before = before or Collections(name)

    def request(self, number):
        words = [words for words, _ in Collections(self.name_on_server).commands(number)]
        frames, lines = [frame(*one) for one in words], sum(Collections.LINES[one[0]] for one in words)
        if number % 2 == 0:
            return b"".join(frames), lines
        return b"".join([frame("MULTI"), *frames, frame("EXEC")]), lines + len(frames) + 2

    def check(self, client):
        found = Collections.read(client, self.name_on_server)
        brief = f"{self.name_on_server}:brief"
        if fields := client.hkeys(brief):
            left_ms = client.execute_command("HPTTL", brief, "FIELDS", len(fields), *fields)
            assert -1 not in left_ms, "a field that was to expire stays"
        self.check_number(found.number)
        expected = self.before
        for number in range(expected.number + 1, found.number + 1):
            for _, change in expected.commands(number):
                change()
        states = [copy.deepcopy(expected)]
        if found.number % 2:
            # Of the next number there may be some commands, but the last one.
            for _, change in expected.commands(found.number + 1)[:-1]:
                change()
                states.append(copy.deepcopy(expected))
        assert found in states, f"no first part of the commands makes {found}, but {states[0]}"
        return found


def has_transactions(client):
    reply = client.execute_command("COMMAND", "INFO", "multi")
    return bool(reply) and bool(next(iter(reply.values()) if isinstance(reply, dict) else iter(reply)))


@pytest.mark.parametrize("fsync", ["always", "everysec", "no"])
def test_kill_9_under_load(start_server, fsync):
    server = start_server(fsync=fsync)
    try:
        transactions = has_transactions(server.client())
    except Exception:  # noqa: BLE001: COMMAND is not what is tested here
        transactions = False
    kinds = [Load] * CONNECTIONS + [CollectingLoad] * COLLECTING_CONNECTIONS
    before = [None] * len(kinds)
    for round_ in range(ROUNDS):
        loads = [kind(server.port, f"c{i}", before[i], transactions) for i, kind in enumerate(kinds)]
        enough = sum(load.acknowledged for load in loads) + random.randint(50, 1500)
        for load in loads:
            load.start()
        client = server.client()
        if round_ % 3 == 1:
            client.execute_command("BGSAVE", "SCHEDULE")
        # Die after some more acknowledgements, not after some time.
        while sum(load.acknowledged for load in loads) < enough and any(l.is_alive() for l in loads):
            client.ping()
            time.sleep(0.002)
        server.kill()
        for load in loads:
            load.join(timeout=30)
        server.restart()
        client = server.client()
        before = [load.check(client) for load in loads]


class Asker(threading.Thread):
    """Asks the same kind of thing again and again until the server dies, one at a time."""

    def __init__(self, port, requests, lines):
        super().__init__(daemon=True)
        self.requests, self.lines = requests, lines
        self.answers = []
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)

    def run(self):
        replies = self.socket.makefile("rb")
        try:
            for request in self.requests:
                self.socket.sendall(request)
                reply = [replies.readline() for _ in range(self.lines)]
                if not reply[-1].endswith(b"\r\n"):
                    return
                assert not reply[0].startswith(b"-"), reply
                self.answers.append(reply[-1].strip())
        except OSError:
            return


def test_a_queue_under_kill_9_gives_each_value_once(start_server):
    server = start_server(fsync="always")
    numbers = itertools.count(1)
    left = set()
    for _ in range(ROUNDS):
        pushes = [frame("RPUSH", "queue", number) for number in itertools.islice(numbers, 5_000)]
        first = int(pushes[0].split()[-1])
        pusher = Asker(server.port, pushes, lines=1)
        takers = [Asker(server.port, itertools.repeat(frame("BLPOP", "queue", 0)), lines=5)
                  for _ in range(3)]
        for asker in [*takers, pusher]:
            asker.start()
        client, enough = server.client(), random.randint(20, 800)
        while len(pusher.answers) < enough and pusher.is_alive():
            client.ping()
            time.sleep(0.002)
        server.kill()
        for asker in [*takers, pusher]:
            asker.join(timeout=30)
        server.restart()
        taken = [int(value) for taker in takers for value in taker.answers]
        there = [int(value) for value in server.client().lrange("queue", 0, -1)]
        seen = taken + there
        assert len(seen) == len(set(seen)), "a value was given twice, or is there though it was taken"
        assert set(seen) <= left | set(range(first, first + len(pushes))), "a taken value is back"
        pushed = left | set(range(first, first + len(pusher.answers)))
        # Each taker may have got a value whose reply was lost.
        assert len(pushed - set(seen)) <= len(takers), "acknowledged values are lost"
        assert there == sorted(there), "values have changed places"
        left = set(there)


def test_a_clean_stop_loses_nothing_and_goes_on_in_its_epoch(start_server):
    server = start_server(fsync="no")
    client = server.client()
    client.set("kept", "1")
    client.save()
    client.set("after", "2")
    assert server.terminate() == 0
    server.restart()
    assert server.client().mget("kept", "after") == [b"1", b"2"]


def test_shutdown_stops_the_server_cleanly(start_server):
    for words in (["SHUTDOWN"], ["SHUTDOWN", "NOSAVE"], ["SHUTDOWN", "SAVE"]):
        server = start_server()
        server.client().set("key", words[-1])
        with socket.create_connection(("127.0.0.1", server.port), timeout=30) as connection:
            connection.sendall(frame(*words))
            assert connection.recv(64) == b"", "the connection is closed without a reply"
        assert server.process.wait(timeout=30) == 0
        server.restart()
        assert server.client().get("key") == words[-1].encode()


def save_after_what_runs(client):
    """SAVE, as soon as the snapshot that is being taken is done."""
    for _ in range(3_000):
        try:
            return client.save()
        except redis.ResponseError as error:
            assert "already in progress" in str(error)
            time.sleep(0.01)
    raise AssertionError("a snapshot of 200 keys has not ended in half a minute")


def test_a_snapshot_under_load_and_kill_9_keep_databases_apart(start_server):
    server = start_server(fsync="always")
    zero, one = server.client(db=0), server.client(db=1)
    for i in range(200):
        zero.set(f"key:{i}", "zero")
    zero.bgsave()
    zero.swapdb(0, 1)
    one.set("key:0", "changed")
    save_after_what_runs(zero)
    zero.flushdb()
    zero.set("key:1", "new")
    server.kill()
    server.restart()
    zero, one = server.client(db=0), server.client(db=1)
    assert (zero.dbsize(), one.dbsize()) == (1, 200)
    assert (zero.get("key:1"), one.get("key:0"), one.get("key:1")) == (b"new", b"changed", b"zero")
