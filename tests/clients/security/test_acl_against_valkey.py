"""ACL rules, permission checks and error texts, compared with Valkey's."""

import random
import re

import pytest
import redis
from harness.clients.acl_client import OK, Client, login
from harness.reference.valkey import SEEDS, valkey  # noqa: F401

pytestmark = pytest.mark.trefoil

RULES = f"""on off nopass resetpass reset >a >b <a #{"ab" * 32} !{"ab" * 32} #xy ~* allkeys resetkeys resetkeys
    ~a* ~b %R~a* %W~a* %R~b* %w~c %RW~d %R~* %X~a &* &a* &b allchannels resetchannels +@all +@all +@all -@all
    allcommands +@read +@write -@write -@dangerous +@pubsub -@string +@hash +@nothing +get -GET +set -set +sort
    +config -config|set +config|get +config|get|x +config|x +select|0 -select -select|0 +nothing +get| bogus
    clearselectors (+get ~c) (+@all &c) () (on) skip-sanitize-payload""".split()
RULES += ["'(+@write %W~b*)'", "'(+@all ~c &a*)'", "'~a b'", "''"]

CALLS = """GET a1; GET b; GET c; SET a1 v; SET c v; SET c v GET; SET b1 v; STRLEN c; EXISTS a1 z; DEL a1 b; INCR a1;
    MSET a1 z b z; COPY b1 c; RENAME a1 c; LPUSH c v; LPOP c; BLMOVE a1 c LEFT LEFT 0; ZUNIONSTORE c 2 a1 b1;
    BITFIELD b1 GET u8 0; BITFIELD b1 SET u8 0 1; SORT a1; SORT a1 STORE c; SORT a1 STORE z STORE c; HGET b f;
    OBJECT ENCODING c; WATCH z; PUBLISH a1 m; PUBLISH c m; SUBSCRIBE a1 b; PSUBSCRIBE a*; PSUBSCRIBE a1*;
    SSUBSCRIBE b; SPUBLISH z m; UNSUBSCRIBE z; SUNSUBSCRIBE z; CONFIG GET x; CONFIG SET x y; SELECT 0; SELECT 1;
    XADD c * f v; XREAD COUNT 1 STREAMS a1 z 0 0; XREADGROUP GROUP STREAMS c STREAMS b1 >; XGROUP CREATE z g 0;
    PFADD c x; PFCOUNT b1; PFMERGE c a1; GEORADIUS a1 0 0 1 m STORE z; GEORADIUS a1 0 0 1 m STORE a2 STORE z;
    GEOSEARCHSTORE c a1 FROMMEMBER m BYRADIUS 1 m; EVAL x 1 b1; EVAL_RO x 1 b1; FCALL f 2 a1 c; FCALL_RO f 1 c;
    FLUSHALL; KEYS *; AUTH x; PING; GET; NOTHING""".split(";")


@pytest.fixture
def ports(server, valkey):  # noqa: F811
    for port in (server.port, valkey):
        for line in ("ACL DELUSER u", "ACL LOG RESET", "FLUSHALL"):
            assert not Client(port)(line).startswith("-")
    return server.port, valkey


def common_fields(reply):
    """Valkey has added database permissions to ACL GETUSER, and has dropped Redis 7.2's payload flag.

    It has the category `json` only with a module.
    """
    reply = re.sub(r"^\*22 (.*) \$4 json\s*$", r"*21 \1", reply)
    reply = re.sub(r" \$9 databases \$6 alldbs| \$\d+ (skip-)?sanitize-payload", "", reply)
    return re.sub(r"([*%~])\d+ (?=\$\d (flags|commands|on|off) )", r"\1 ", reply).strip()


def same(clients, *lines):
    for line in lines:
        ours, theirs = (common_fields(client(line)) for client in clients)
        assert ours == theirs, line


@pytest.mark.parametrize("seed", SEEDS)
def test_random_rules_allow_the_same_calls(ports, protocol, seed):
    rng, clients = random.Random(seed), [Client(port, protocol) for port in ports]
    for _ in range(100):
        line = "ACL SETUSER u " + " ".join(rng.choices(RULES, k=rng.randrange(5)))
        print(line)
        lines = [line, "ACL GETUSER u", *(f"ACL DRYRUN u {call}" for call in rng.sample(CALLS, 10))]
        for client in clients:
            client.send(*lines)
        for line in lines:
            ours, theirs = (common_fields(client.read()) for client in clients)
            assert ours == theirs, line
    ours, theirs = (re.sub(r" alldbs| \S+-payload", "", redis.Redis(port=port).acl_list()[1]) for port in ports)
    assert ours == theirs


@pytest.mark.parametrize("keys", ["~a*", "%R~*", "%W~*", "~a* %R~b* %W~c"])
def test_each_call_needs_the_same_key_permissions(ports, keys):
    same([Client(port) for port in ports], f"ACL SETUSER u +@all {keys}", *(f"ACL DRYRUN u {call}" for call in CALLS))


def test_subcommands_reply_the_same(ports, protocol):
    lines = """WHOAMI; USERS; GETUSER none; SETUSER 'a b'; DELUSER default; SETUSER u; DELUSER u u none; CAT x; CAT a b;
        GENPASS 0; GENPASS 4097; GENPASS x; GENPASS 1 2; LOG x; LOG -1; LOG 1 2; LOG; DRYRUN none GET k; SETUSER; CAT"""
    clients = [Client(port, protocol) for port in ports]
    same(clients, *(f"ACL {line}" for line in lines.split(";")))
    for bits in ("", 1, 5, 4096):
        assert len({len(client(f"ACL GENPASS {bits}")) for client in clients}) == 1
    assert clients[0]("ACL GENPASS") != clients[0]("ACL GENPASS")


def test_denials_and_their_log_are_the_same(ports):
    admins = [Client(port) for port in ports]
    same(admins, "ACL SETUSER u on >pw ~a* &a* +@all -incr", "RPUSH a 1")
    users = [login(port, "u") for port in ports]
    same(users, "ACL WHOAMI", "GET z", "GET z", "INCR a1", "PUBLISH z m", "AUTH u bad", "AUTH none bad", "ACL WHOAMI")
    same(users, "MULTI", "GET y", "EXEC", "MULTI", "SET a1 v", "APPEND a1 v")
    same(admins, "ACL SETUSER u -set")
    same(users, "EXEC", "MULTI")
    same(admins, "ACL SETUSER u -exec")
    same(users, "EXEC", "GET a1")
    fields = ("count", "reason", "context", "object", "username")
    ours, theirs = (redis.Redis(port=port, decode_responses=True).acl_log() for port in ports)
    assert [[row[name] for name in fields] for row in ours] == [[row[name] for name in fields] for row in theirs]
    assert list(ours[0]) == list(theirs[0]) and ours[0]["client-info"]["user"] == "u"
    same(users, "SORT a BY z*", "SORT a GET z*", "SORT a BY nosort", "SORT a STORE z", "RESET", "ACL WHOAMI")
    assert users[0]("SET z v") == OK
