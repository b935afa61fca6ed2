"""Keyspace notifications are those of Valkey, event by event, and come to clients of followers as well."""

import time

import pytest
from clusters import caught_up, node
from raw_resp import RawConnection
from test_against_valkey import valkey

__all__ = ["node", "valkey"]
pytestmark = pytest.mark.trefoil

# Each line begins with nothing; one that is indented goes on.
COMMANDS = """
SET k v; SET k w; SET k v EX 100; SET k v GET; SET k v KEEPTTL
SETNX k v; SETNX k v
SETEX k 100 v; PSETEX k 10000 v
GETSET k v; GETSET k w
SET k v; GETEX k EX 100; GETEX k PERSIST; GETEX k; GETEX k EXAT 1
SET k v; GETDEL k
APPEND k v; APPEND k w
SETRANGE k 1 x; SETRANGE k 1 y; SETRANGE k 1 z
SETBIT k 1 1; SETBIT k 1 0
SETBIT k 1 1; BITFIELD k SET u8 0 1; BITFIELD k SET u8 0 1
SET a x; BITOP NOT d a; BITOP AND d none; BITOP NOT d a; BITOP NOT d a
INCR n; INCR n; DECR n; INCRBY n 4; DECRBY n 2
INCRBYFLOAT f 1.5; INCRBYFLOAT f 1.5
MSET a 1 b 2; MSET a 1 b 2; MSETNX a 1 c 3; MSETNX c 1 d 3
SET a 1; RENAME a b; SET a 2; RENAME a b; RENAMENX b c; SET b 1; RENAMENX b c
SET a 1; COPY a b; COPY a b REPLACE; COPY a b
SET a 1; MOVE a 1
SET a 1; EXPIRE a 100; PERSIST a; EXPIRE a -1
SET a 1; EXPIREAT a 1
SADD s a; SADD s b; SREM s a; SREM s b
PFADD p; PFADD p a; PFADD p a; PFMERGE q p; EXPIRE p 100; PFADD p b; PFMERGE q p; PFCOUNT q
GEOADD g 1 2 a; GEOADD g 1 2 a; GEORADIUS g 1 2 1 km STORE d; GEORADIUS g 9 9 1 km STORE d;
  GEOSEARCHSTORE d g FROMMEMBER a BYRADIUS 1 m; GEORADIUSBYMEMBER g a 1 m STOREDIST d
SADD s a; SMOVE s t a
SADD s a b; SADD t a; SMOVE s t a; SMOVE s t b
SADD s a b; SADD t c; SMOVE s t a
SADD s a; SPOP s
SADD s a b c; SPOP s 2; SPOP s 2
SADD s a; SUNIONSTORE d s; SUNIONSTORE d s; SINTERSTORE d s none; SINTERSTORE d none; SDIFFSTORE d s;
  SDIFFSTORE d s s
SADD s a; SDIFFSTORE s s s
RPUSH l a; RPUSH l b; LPUSH l c; LPUSHX l d; RPUSHX l e; LPUSHX no d
RPUSH l a b c; LPOP l; RPOP l; LPOP l
RPUSH l a b c; LPOP l 2; RPOP l 2
RPUSH l a b c; LMPOP 1 l LEFT; LMPOP 1 l RIGHT COUNT 5
RPUSH l a b c; LMOVE l l LEFT RIGHT; LMOVE l l RIGHT LEFT; LMOVE l l LEFT LEFT; LMOVE l l RIGHT RIGHT;
  RPOPLPUSH l l
RPUSH l a; LMOVE l l LEFT RIGHT; LMOVE l l RIGHT LEFT; LMOVE l l LEFT LEFT; RPOPLPUSH l l
RPUSH l a b c d; LMOVE l new LEFT LEFT; LMOVE l new LEFT RIGHT; LMOVE l new RIGHT LEFT; LMOVE l new RIGHT RIGHT
RPUSH l a b; RPOPLPUSH l m; RPOPLPUSH l m
RPUSH l a; BLMOVE l m LEFT LEFT 1; BRPOPLPUSH m l 1; BLPOP l 1
RPUSH l a b; BLMPOP 1 1 l LEFT COUNT 3
RPUSH l a b c a; LREM l 1 a; LREM l 0 z; LSET l 0 b; LINSERT l BEFORE b x; LINSERT l AFTER c x; LTRIM l 0 1;
  LTRIM l 5 6
RPUSH l a a; LREM l 0 a
RPUSH l b a; SORT l ALPHA STORE q; SORT l ALPHA STORE q; SORT none STORE q; SORT none STORE q
HSET h a 1; HSET h a 1 b 2; HMSET h c 3; HSETNX h d 1; HSETNX h d 1; HINCRBY h a 1; HINCRBYFLOAT h a 1.5;
  HINCRBY h new 1; HDEL h a; HDEL h b c d new
HINCRBY h new 1
HINCRBYFLOAT h new 1
HSET h a 1 b 2; HEXPIRE h 100 FIELDS 1 a; HPEXPIRE h 10000 FIELDS 1 b; HPERSIST h FIELDS 1 a;
  HPERSIST h FIELDS 1 a; HEXPIRE h 0 FIELDS 1 a; HEXPIRE h 0 FIELDS 1 b
HSET h a 1 b 2; HGETEX h EX 100 FIELDS 1 a; HGETEX h PERSIST FIELDS 1 a;
  HGETEX h FIELDS 1 a; HGETEX h EXAT 1 FIELDS 1 a; HGETEX h EXAT 1 FIELDS 1 b
HSET h a 1 b 2 c 3; HEXPIREAT h 1 FIELDS 2 a b; HEXPIREAT h 9999999999 FIELDS 1 c
HSETEX h EX 100 FIELDS 1 a 1; HSETEX h FIELDS 1 a 1; HSETEX h KEEPTTL FIELDS 1 a 1
HSET h a 1 b 2; HGETDEL h FIELDS 1 a; HGETDEL h FIELDS 1 b
ZADD z 1 a; ZADD z 1 a; ZADD z 2 a; ZADD z INCR 1 a; ZINCRBY z 1 a; ZINCRBY z 1 b; ZREM z a; ZREM z b
ZINCRBY z 1 b
ZADD z 1 a 2 b 3 c; ZPOPMIN z; ZPOPMAX z; ZPOPMIN z
ZADD z 1 a 2 b 3 c 4 d; ZMPOP 1 z MIN; ZMPOP 1 z MAX; ZMPOP 1 z MAX COUNT 4
ZADD z 1 a 2 b 3 c 4 d; BZPOPMIN z 1; BZPOPMAX z 1; BZMPOP 1 1 z MIN; BZMPOP 1 1 z MAX COUNT 2
ZADD z 1 a 2 b 3 c; ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 2 2; ZREMRANGEBYLEX z - +
ZADD z 1 a; ZUNIONSTORE d 1 z; ZUNIONSTORE d 1 z; ZINTERSTORE d 1 z; ZDIFFSTORE d 1 z; ZDIFFSTORE d 1 none;
  ZRANGESTORE d z 0 -1; ZRANGESTORE d none 0 -1; ZRANGESTORE d none 0 -1
SET k v; DEL k; SET k v; UNLINK k
SET k v; DELIFEQ k v
SET k v; SET k w IFEQ v
SADD s a; SET s v; DEL s; RPUSH s a; SUNIONSTORE s none; SET d 1; SADD s a; SUNIONSTORE d s; SET d 1;
  SINTERSTORE d none
SET d 1; ZADD z 1 a; ZUNIONSTORE d 1 z; SET d 1; RPUSH l a; SORT l ALPHA STORE d
SET gone v PX 1
"""


def listen(port):
    connection = RawConnection(port)
    connection.ask([[b"PSUBSCRIBE", b"__key*__:*"]])
    return connection


def told(connection, last):
    """Messages until the one that ends with `last`: pattern, channel and payload as they came."""
    messages = []
    while not messages or not messages[-1].endswith(last):
        messages.append(connection.reply())
    return messages


def events(port):
    with RawConnection(port) as client, listen(port) as listener:
        client.ask([[b"FLUSHALL"], [b"CONFIG", b"SET", b"notify-keyspace-events", b"KEAn"]])
        for line in COMMANDS.replace("\n  ", "").strip().split("\n"):
            client.ask([b"FLUSHALL".split()] + [command.encode().split() for command in line.split(";")])
        time.sleep(0.01)
        client.ask([[b"GET", b"gone"]])
        # Another thread may have expired the key, and its message could arrive after the next command's.
        messages = told(listener, b":expired\r\n$4\r\ngone\r\n")
        client.ask([[b"SET", b"the end", b""]])
        messages += told(listener, b"the end\r\n")
        client.ask([[b"CONFIG", b"SET", b"notify-keyspace-events", b""]])
    return [message.decode().split("\r\n")[6::2] for message in messages]


def test_events_are_those_of_valkey(server, valkey):
    assert events(server.port) == events(valkey)


def test_a_transaction_tells_of_each_of_its_changes(server):
    with RawConnection(server.port) as client, listen(server.port) as listener:
        client.ask([[b"CONFIG", b"SET", b"notify-keyspace-events", b"EA"]])
        client.ask([[b"MULTI"], [b"SADD", b"x", b"1"], [b"DEL", b"x"], [b"SET", b"end", b""], [b"EXEC"]])
        names = [message.split(b"\r\n")[6].rpartition(b":")[2] for message in told(listener, b"end\r\n")]
        assert names == [b"sadd", b"del", b"set"]


def test_clients_of_followers_are_told(node):
    leader = node(notify_keyspace_events="EA")
    follower = node(replicaof=f"127.0.0.1 {leader.port}")
    caught_up(leader, follower)
    with listen(follower.port) as listener, leader.one() as client:
        client.set("short", "v", px=20)
        assert told(listener, b"short\r\n")[-1].split(b"\r\n")[6] == b"__keyevent@0__:set"
        messages = told(listener, b"short\r\n") + told(listener, b"short\r\n")
        assert messages[-1].split(b"\r\n")[6] == b"__keyevent@0__:expired"
