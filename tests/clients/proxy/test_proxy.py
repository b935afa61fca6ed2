"""`trefoil proxy` in front of real clusters."""

import concurrent.futures
import contextlib
import itertools
import subprocess
import threading

import pytest
import redis
import tools
from clusters import SlowLink, caught_up, cluster, hang_up, node, until  # noqa: F401
from conftest import binary, command_line, free_port
from deployments import http_get, wait_ready
from harness.clients.library_probes import glide_client
from harness.clients.messages import next_message
from harness.clients.raw_client import Client
from harness.clusters.delayed_replication import DelayedReplication
from harness.clusters.founding import static_flags, wait_linked
from harness.clusters.peer_network import Authority, free_addresses
from harness.clusters.proxies import SECRET, addresses, proxy, refusal  # noqa: F401
from harness.clusters.sharded import sharded  # noqa: F401
from harness.clusters.topologies import status
from harness.features.tokens import forge

pytestmark = pytest.mark.trefoil

SHARDS = pytest.mark.parametrize("shards", [1, 2], ids=["unsharded", "sharded"])


@SHARDS
@pytest.mark.parametrize("protocol", [2, 3])
def test_an_application_sees_one_plain_server(sharded, proxy, shards, protocol):
    group = sharded(shards, 2)
    front = proxy([group.follower(0)])
    client, other = front.plain(protocol=protocol), front.plain()
    values = {f"key:{at}".encode(): b"%d" % at for at in range(200)}

    assert client.mset(values) and client.mget(values) == list(values.values())
    assert set(client.scan_iter(count=20)) == set(client.keys()) == set(values)
    with client.pipeline(transaction=False) as pipe:
        for key in values:
            pipe.incr(key).get(key)
        assert pipe.execute() == [reply for at in range(1, 201) for reply in (at, b"%d" % at)]
    assert client.dbsize() == client.delete(*values) == 200

    for key in ("a", "b"):
        with client.pipeline() as pipe:
            pipe.watch(key)
            other.set(key, 1)
            pipe.multi()
            with pytest.raises(redis.WatchError):
                pipe.incr(key).execute()
            pipe.watch(key)
            pipe.multi()
            assert pipe.incr(key).get(key).execute() == [2, b"2"]
        assert client.evalsha(client.script_load("return redis.call('INCR', KEYS[1])"), 1, key) == 3
        with concurrent.futures.ThreadPoolExecutor() as pool:
            popped = pool.submit(client.blpop, f"{{{key}}}:list")
            until(lambda: sum(one.info("clients")["blocked_clients"] for one in group.nodes), "a blocked client")
            other.rpush(f"{{{key}}}:list", "job")
            assert popped.result()[1] == b"job"
    assert client.eval("return 7", 0) == 7
    assert [client.execute_command("ONCE", "id", "INCR", "once") for _ in range(2)] == [1, 1]
    library = "#!lua name=lib\nredis.register_function('read', function(k) return redis.call('GET', k[1]) end)"
    with client.pipeline(transaction=False) as pipe:
        pipe.function_load(library)
        assert pipe.fcall("read", 1, "a").fcall("read", 1, "b").execute() == [b"lib", b"3", b"3"]
    assert client.wait(1, 0) == 1

    assert Client(front, "SELECT 3")("GET a", "SET a three", "GET a") == "$-1|+OK|$5 three"
    assert client.get("a") == b"3"
    assert Client(front)("HELLO 3", "HSET h f v", "HGETALL h").endswith("|:1|%1 $1 f $1 v")
    assert client.flushall() and client.dbsize() == 0


@SHARDS
def test_it_presents_a_writable_server_and_is_no_member(sharded, proxy, shards):
    glide = tools.native_client("glide_sync")
    group = sharded(shards, 2, maxmemory_policy="allkeys-lru")
    front = proxy(group.nodes)
    with glide_client(front) as client:
        assert client.mset({"a": "1", "b": "2"}) == "OK"
        assert client.mget(["a", "b"]) == [b"1", b"2"]
        assert b"role:master" in client.info([glide.InfoSection.REPLICATION])
    info, raw = front.info("default"), Client(front)
    assert (info["role"], info["redis_mode"], info["cluster_enabled"]) == ("master", "standalone", 0)
    assert info["proxy_shards"] == shards and info["maxmemory_policy"] == "allkeys-lru"
    assert raw("ROLE").startswith("*3 $6 master") and "mode $10 standalone $4 role $6 master" in raw("HELLO 2")
    assert raw("CLUSTER SLOTS") == "-ERR This instance has cluster support disabled"
    assert raw("CONFIG GET maxmemory-policy").endswith("allkeys-lru")
    for line in ("CONFIG SET maxmemory 1", "SAVE", "MONITOR", "REPLICAOF NO ONE", "SESSION ROUTING REDIRECT"):
        assert "is not available through a proxy" in raw(line), line
    assert "is not available through a proxy" in raw("REPLICATION SCRUB")
    if shards > 1:
        assert raw("RENAME a b").startswith("-CROSSSLOT")
    assert len(group.ask("CLUSTER", "MEMBERS")) == len(group.nodes)
    assert front.terminate() == 0
    assert [path.name for path in front.folder.rglob("*") if path.is_file()] == ["server.log"]


@SHARDS
def test_messages_arrive_once_from_everywhere_and_after_a_failover(sharded, proxy, shards):
    group = sharded(shards, 3, notify_keyspace_events="E$", shard_routing="forward")
    front, second = proxy(group.nodes), proxy(group.nodes)
    subscriber = front.plain().pubsub()
    subscriber.subscribe("news", "__keyevent@0__:set")
    subscriber.ssubscribe("a")
    subscriber.ssubscribe("b")
    assert [next_message(subscriber)[0] for _ in range(4)] == ["subscribe"] * 2 + ["ssubscribe"] * 2
    on_node = group.follower(shards - 1).one().pubsub()
    on_node.subscribe("news")
    next_message(on_node)

    for at, one in enumerate([front, second, *group.nodes]):
        one.ask("PUBLISH", "news", at)
        assert next_message(subscriber) == next_message(on_node) == ("message", b"news", b"%d" % at)
    assert [one.ask("PUBSUB", "NUMSUB", "news")[1] for one in (front, second, group.leader(0))] == [2] * 3
    for key in (b"a", b"b"):
        second.ask("SPUBLISH", key, "x" * (1 << 20))
        assert next_message(subscriber) == ("smessage", key, b"x" * (1 << 20))
        second.ask("SET", key, 1)
        assert next_message(subscriber) == ("message", b"__keyevent@0__:set", key)
        front.ask("EVAL", "return redis.call('PUBLISH', 'news', KEYS[1])", 1, key)
        assert next_message(subscriber) == ("message", b"news", key)

    # A failover closes the subscribers of keyspace events, and no others.
    subscriber.unsubscribe("__keyevent@0__:set")
    assert next_message(subscriber)[0] == "unsubscribe"
    group.leader(0).kill()
    leader = group.leader(0)
    until(lambda: leader.ask("PUBLISH", "news", "again") >= 0 and subscriber.get_message(timeout=0.2), "a new feed")


@SHARDS
def test_a_cached_key_is_invalidated(sharded, proxy, shards):
    group = sharded(shards, 1, shard_routing="forward")
    client = Client(proxy(group.nodes))
    client("HELLO 3", "CLIENT TRACKING ON")

    def is_invalidated_by_name(key):
        """The start of a feed invalidates all keys, so the first attempts may see only that."""
        seen = client(f"GET {key}")
        while seen.startswith(">"):
            seen = client.reply().decode()
        group.ask("INCR", key)
        return client.reply().endswith(b"*1\r\n$1\r\n%s\r\n" % key.encode())

    for key in "ab":
        until(lambda key=key: is_invalidated_by_name(key), "an invalidation")


@SHARDS
def test_passwords_and_acls_apply(sharded, proxy, shards):
    credentials = {"requirepass": "sesame", "peer_secret": SECRET}
    group = sharded(shards, 2, **credentials)
    peers = f"127.0.0.1:{group.nodes[0].peer_port}"
    assert "NOAUTH" in refusal(cluster=addresses(group.nodes), peer_secret=SECRET, leader_wait=0)
    assert "secret" in refusal(cluster_peers=peers, requirepass="sesame", peer_secret=SECRET * 2, leader_wait=0)

    front = proxy(group.nodes, **credentials)
    assert Client(front)("GET k").startswith("-NOAUTH") and Client(front)("AUTH wrong").startswith("-WRONGPASS")
    admin = Client(front, "AUTH sesame", "ACL SETUSER app on >pw ~app:* +@all")
    app = Client(front, "AUTH app pw", "SET app:1 v")
    assert app("GET other").startswith("-NOPERM")
    assert "No permissions" in app("""EVAL "return redis.call('GET', 'x{app:1}')" 1 app:1""")
    assert admin("ACL SETUSER app -set") == "+OK" and app("SET app:1 w").startswith("-NOPERM")
    group.leader(0).ask("ACL", "DELUSER", "app")
    assert app.socket.recv(1) == b""


@pytest.mark.parametrize("own", [{}, {"requirepass": "old"}], ids=["no password", "old password"])
@pytest.mark.parametrize("is_stored", [False, True], ids=["built-in default", "stored default"])
def test_it_follows_the_leaders_password(node, proxy, own, is_stored):
    leader = node(peer_secret=SECRET, **own)
    front = proxy([leader], peer_secret=SECRET, **own)
    admin = Client(leader, *(["AUTH old"] if own else []))
    if is_stored:
        assert admin("ACL SETUSER default -debug") == "+OK"
    for password, former in (("new", "old"), ("newer", "new")):
        assert admin(f"CONFIG SET requirepass {password}") == "+OK"
        until(lambda password=password: Client(front)(f"AUTH {password}") == "+OK", "the new password")
        assert Client(front)(f"AUTH {former}").startswith("-WRONGPASS")
        assert Client(front)("PSUBSCRIBE *").startswith("-NOAUTH")
        assert Client(front, f"AUTH {password}")("SET k v") == "+OK"


def test_it_applies_the_leaders_acl_file(node, proxy, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user default on nopass ~pub:* resetchannels +get +ping\nuser app on >pw ~* &* +@all\n")
    leader = node(peer_secret=SECRET, aclfile=users)
    front = proxy([], cluster_peers=f"127.0.0.1:{leader.peer_port}", peer_secret=SECRET)
    for line in ("PSUBSCRIBE *", "ACL GETUSER app", "GET private"):
        assert Client(front)(line).startswith("-NOPERM"), line
    assert Client(front, "AUTH app pw")("SET private v") == "+OK"


def test_it_follows_users_that_do_not_fit_a_small_report(node, proxy):
    leader = node()
    front = proxy([leader])
    for number in range(6):
        leader.ask("ACL", "SETUSER", f"large{number}", *(f"~{at}{'k' * 8_000}" for at in range(100)))
    leader.ask("ACL", "SETUSER", "late", "on", ">pw")
    until(lambda: Client(front)("AUTH late pw") == "+OK", "the last user")


def test_it_does_not_reveal_renamed_commands(node, tmp_path):
    config = tmp_path / "trefoil.conf"
    config.write_text("rename-command FLUSHALL hidden\n")
    assert "rename-command" in refusal(cluster=addresses([node(config=config)]))


def test_tls_on_both_sides(node, proxy, tmp_path):
    tls = Authority(tmp_path / "ours").issue("localhost")
    one = node(**tls)
    assert "give their peer addresses in --cluster-peers" in refusal(cluster=addresses([one]), **tls)
    assert "TLS" in refusal(cluster_peers=f"localhost:{one.peer_port}", leader_wait=0)
    port = free_port()
    front = proxy([], cluster_peers=f"localhost:{one.peer_port}", tls_port=port, **tls)
    for words in (["status"], ["config", "set", "timeout", "0"]):
        ran = subprocess.run([binary(), *words, "-p", str(front.port)], capture_output=True, text=True, timeout=60)
        assert ran.returncode != 0 and "send it to a node of the cluster" in ran.stderr
    files = {"ssl_certfile": "tls_cert_file", "ssl_keyfile": "tls_key_file", "ssl_ca_certs": "tls_ca_cert_file"}
    assert redis.Redis("localhost", port, ssl=True, **{name: tls[flag] for name, flag in files.items()}).set("k", "v")
    assert one.ask("GET", "k") == b"v"


class Workload:
    """INCR, RPUSH and BLPOP on two keys each, which are in different shards. Every reply must be the next number."""

    def __init__(self, front):
        self.front, self.counts, self.stop = front, {}, threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(6)
        steps = (self.incr, self.push, self.pop)
        self.running = [self.pool.submit(self.run, step, tag) for step in steps for tag in "ab"]

    def incr(self, client, tag, number):
        assert client.incr(f"{{{tag}}}:counter") == number

    def push(self, client, tag, number):
        client.rpush(f"{{{tag}}}:queue", number)
        assert client.rpush(f"{{{tag}}}:log", number) == number

    def pop(self, client, tag, number):
        value = client.blpop(f"{{{tag}}}:queue")[1]
        assert value in (b"%d" % number, b"end")
        return value == b"end"

    def run(self, step, tag):
        client = self.front.plain(socket_timeout=120)
        for number in itertools.count(1):
            if (self.stop.is_set() and step != self.pop) or step(client, tag, number):
                break
            self.counts[step.__name__, tag] = number
        if step == self.push:
            client.rpush(f"{{{tag}}}:queue", "end")

    def await_progress(self):
        before = dict(self.counts)

        def has_progressed():
            for future in self.running:
                assert not future.done(), str(future.exception())
            return sum(count > before.get(name, 0) + 20 for name, count in list(self.counts.items())) == 6

        until(has_progressed, "progress of all clients")

    def finish(self):
        self.stop.set()
        for future in self.running:
            future.result()
        client = self.front.plain()
        for tag in "ab":
            assert int(client.get(f"{{{tag}}}:counter")) == self.counts["incr", tag]
            assert client.llen(f"{{{tag}}}:log") == self.counts["push", tag] == self.counts["pop", tag]
            assert not client.exists(f"{{{tag}}}:queue")


@contextlib.contextmanager
def workload(front):
    running = Workload(front)
    try:
        running.await_progress()
        yield running
        running.finish()
    finally:
        front.kill()
        running.pool.shutdown()


@SHARDS
def test_no_error_gap_or_repeat_while_each_node_is_killed(sharded, proxy, shards):
    group = sharded(shards, 3, threads=1)
    until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")
    # The only seed is killed too.
    with workload(proxy(group.nodes[:1])) as running:
        waiting = list(group.nodes)
        while waiting:
            leaders = [group.leader(shard) for shard in range(shards)]
            victim = max(waiting, key=lambda one: one in leaders)
            waiting.remove(victim)
            victim.kill()
            running.await_progress()
            victim.restart()
            until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")
            running.await_progress()


@SHARDS
def test_no_error_gap_or_repeat_when_a_leader_hangs_or_hands_over(sharded, proxy, shards):
    group = sharded(shards, 3, threads=1)
    until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")
    with workload(proxy(group.nodes)) as running:
        with group.leader(0).frozen():
            running.await_progress()
        until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")
        assert group.leader(0).terminate() == 0
        running.await_progress()


def pipelines(number):
    """For each shape of request, a round of commands on keys in several shards, with their replies."""
    tags, count, text = "abdc", f":{number}", f"${len(str(number))} {number}"
    shapes = {
        "plain": lambda key: [(f"INCR {key}", count), (f"GET {key}", text)],
        "split": lambda key: [
            (f"MSET {key} {number} a {number} b {number}", "+OK"),
            (f"MGET {key} a b", f"*3 {text} {text} {text}"),
            (f"DEL {key} a b", ":3"),
        ],
        "multi": lambda key: [("MULTI", "+OK"), (f"INCR {key}", "+QUEUED"), ("EXEC", f"*1 {count}")],
        "script": lambda key: [(f"""EVAL "return redis.call('INCR', KEYS[1])" 1 {key}""", count)],
        "blocking": lambda key: [(f"RPUSH {key} {number}", ":1"), (f"BLPOP {key} 0", f"*2 ${len(key)} {key} {text}")],
        "once": lambda key: [(f"ONCE {key}{number} INCR {key}", count)] * 2,
    }
    return {name: [step for tag in tags for step in steps(f"{{{tag}}}{name}")] for name, steps in shapes.items()}


def test_every_shape_of_request_survives_a_failover_and_a_slot_move(sharded, proxy, tmp_path):
    # Without a peer secret, the nodes need this user's password, also for rerouted commands.
    users = tmp_path / "users.acl"
    users.write_text("user app on >pw ~* &* +@all\n")
    group = sharded(2, 3, threads=1, aclfile=users)
    until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")
    front, numbers = proxy(group.nodes), itertools.count(1)
    clients = {name: Client(front, "AUTH app pw", "SELECT 2") for name in pipelines(0)}

    @contextlib.contextmanager
    def in_flight():
        """Sends a round of all shapes, and checks its replies after the body."""
        steps = pipelines(next(numbers))
        for name, client in clients.items():
            client.socket.sendall("".join(f"{line}\r\n" for line, _ in steps[name]).encode())
        yield
        for name, client in clients.items():
            for line, expected in steps[name]:
                assert client.reply().decode().replace("\r\n", " ").strip() == expected, line

    with in_flight():
        leader = group.leader(1)
    with leader.frozen(), in_flight():
        pass
    until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")
    leader = group.leader(0)
    with in_flight():
        leader.kill()
    leader.restart()
    until(lambda: status(group.nodes[0]).startswith("HEALTHY"), "a healthy cluster")

    sleeper = Client(front)
    key = group.key_in(1)
    sleeper.socket.sendall(f"BLPOP {key} 0\r\n".encode())
    assert leader.ask("CLUSTER", "REMOVE-SHARD", 1) == b"OK"

    def has_moved():
        for _ in range(10):
            with in_flight():
                pass
        return front.info("proxy")["proxy_shards"] == 1

    until(has_moved, "the end of the slot move")
    assert front.ask("RPUSH", key, "job") == 1 and sleeper.reply().endswith(b"job\r\n")


def test_it_follows_a_lone_node_that_becomes_a_sharded_cluster(sharded, proxy):
    group = sharded(1, 1)
    front = proxy(group.nodes)
    watcher = Client(front, "WATCH b", "MULTI")
    with workload(front) as running:
        group.add_shard()
        group.rebalance()
        front.ask("SET", "b", "changed")
        assert watcher("SET b stale", "EXEC") == "+QUEUED|*-1"
        running.await_progress()
        assert group.shard_of("a") != group.shard_of("b")


def test_it_follows_a_manual_promotion(cluster, proxy):
    leader, follower = cluster(2)
    assert "it is not the leader" in refusal(cluster=addresses([follower]), leader_wait=0)
    client = proxy([leader, follower]).plain()
    assert client.incr("n") == 1
    caught_up(leader, follower)
    leader.kill()
    follower.lead()
    assert client.incr("n") == 2


@pytest.mark.parametrize("second_leader", ["follows", "dies"])
def test_it_follows_a_manual_promotion_that_repeats_an_epoch(cluster, proxy, second_leader):
    first, second, third = nodes = cluster(3, acks="async")
    front = proxy(nodes, http=f"127.0.0.1:{free_port()}")
    intact = Client(front, "CLIENT SETNAME intact", "SET k first")
    caught_up(first, second, third)
    first.kill()
    second.lead()
    until(lambda: front.info("proxy")["proxy_leader"].endswith(f":{second.peer_port}"), "the second leader")
    cut_off = Client(front, "CONSISTENCY SESSION", "SET k second")
    if second_leader == "dies":
        second.kill()
    third.lead()
    if second_leader == "follows":
        second.follow(third)
    until(lambda: front.info("proxy")["proxy_leader"].endswith(f":{third.peer_port}"), "the third leader")
    wait_ready(front)
    assert intact("GET k") == "$5 first"
    # The third leader passes the position of the lost write.
    assert Client(front)(*["INCR n"] * 10).endswith(":10") and third.ask("GET", "n") == b"10"
    assert cut_off("GET k").startswith("-LOSTBRANCH")
    assert cut_off("RESET", "GET k") == "+RESET|$5 first"


def test_a_lossless_promotion_keeps_the_sessions(cluster, proxy):
    first, second, third = nodes = cluster(3, acks="async")
    first.alter(acks="semi-sync:1")
    front = proxy(nodes, http=f"127.0.0.1:{free_port()}")
    session = Client(front, "CONSISTENCY SESSION", "SET k first")
    caught_up(first, second, third)
    first.kill()
    second.lead()
    until(lambda: front.info("proxy")["proxy_leader"].endswith(f":{second.peer_port}"), "the uncommitted leader")
    third.follow(second)
    wait_ready(front)
    assert session("GET k") == "$5 first"


def test_it_does_not_return_to_a_replaced_leader_while_its_successor_is_down(cluster, proxy):
    first, second = nodes = cluster(2, acks="async")
    front = proxy(nodes, http=f"127.0.0.1:{free_port()}")
    with first.frozen():
        second.lead()
        until(lambda: front.info("proxy")["proxy_leader"].endswith(f":{second.peer_port}"), "the second leader")
        assert front.ask("SET", "k", "second")
        second.kill()
    until(lambda: f":{first.port}: it leads, but was replaced" in http_get(front)[1], "the reason")
    assert front.info("proxy")["proxy_leader"].endswith(f":{second.peer_port}")


def gets(one):
    return one.info("commandstats").get("cmdstat_get", {"calls": 0})["calls"]


def test_a_session_reads_its_writes_from_a_delayed_replica(node, proxy):
    with contextlib.closing(DelayedReplication()) as link:
        leader = node(peer_announce=f"127.0.0.1:{link.port}", acks="async")
        link.target = leader.peer_port
        replica = node(join=f"127.0.0.1:{link.port}", session_wait=30_000)
        caught_up(leader, replica)
        leader.alter(failover_timeout=60_000)
        front = proxy([leader], read_from="replica")
        until(lambda: front.info("proxy")["proxy_read_replica"], "a replica to read from")
        writer, reader, eventual = front.plain(), front.plain(), Client(front, "CONSISTENCY EVENTUAL")
        # A connection's first command goes to the leader.
        reader.exists("k")
        for number in range(1, 21):
            assert writer.incr("k") == number
            assert (writer if number % 2 else reader).get("k") == b"%d" % number
        pipelined = Client(front, "SET other 1")
        assert pipelined("GET k", "GET k", "INCR k") == "$2 20|$2 20|:21"
        assert pipelined("GET k") == eventual("GET k") == "$2 21"
        assert (gets(leader), gets(replica)) == (0, 24)

        replica.ask("CONFIG", "SET", "session-wait", 50)
        link.flowing.clear()
        assert writer.incr("k") == 22
        assert eventual("GET k") == "$2 21"
        assert reader.get("k") == b"22" and gets(leader) == 1
        link.flowing.set()


def test_reads_prefer_the_proxys_zone_and_survive_the_replica(sharded, proxy):
    group = sharded(1, 1, zone="a")
    leader, far, near = group.nodes[0], group.join(zone="b"), group.join(zone="c")
    caught_up(leader, far, near)
    front = proxy([leader], read_from="replica", zone="c")
    until(lambda: front.info("proxy")["proxy_read_replica"].endswith(f":{near.peer_port}"), "the nearby replica")
    client = front.plain()
    assert client.set("k", 1) and until(lambda: front.ask("GET", "k") == client.get("k") == b"1" and gets(near))
    client = front.plain()
    assert client.set("k", 2)
    with near.frozen():
        assert client.get("k") == b"2"


def test_a_session_learns_that_a_failover_lost_its_writes(cluster, proxy):
    leader, follower = cluster(2, acks="async")
    front = proxy([leader, follower])
    client, explicit = Client(front, "SET other kept"), Client(front, "CONSISTENCY SESSION", "SET other kept")
    caught_up(leader, follower)
    follower.kill()
    assert client("SET k lost") == "+OK"
    token = client("SESSION TOKEN").split()[1]
    leader.kill()
    follower.restart()
    follower.lead()
    until(lambda: front.info("proxy")["proxy_leader"].endswith(f":{follower.peer_port}"), "the new leader")
    assert client("GET k").startswith("-LOSTBRANCH")
    assert Client(front)(f"SESSION RESUME {token}").startswith("-LOSTBRANCH")
    assert Client(front)("GET k") == "$-1"

    # The leader checks a token with a timestamp. Only one that it accepts starts a new session.
    valid = until(lambda: (token := Client(follower)("SESSION TOKEN").split()[1]).count(".") > 5 and token, "a stamp")
    for one in (explicit, client):
        assert one(f"SESSION RESUME {forge(valid, lsn=10**12)}").startswith("-ERR invalid session token")
        assert one("GET k").startswith("-LOSTBRANCH")
        replies = one(f"SESSION RESUME {forge(valid, epoch=10**12)}", "GET k").split("|")
        assert [reply.split()[0] for reply in replies] == ["-MASTERDOWN", "-LOSTBRANCH"]
        assert one(f"SESSION RESUME {valid}", "GET other") == "+OK|$4 kept"


def test_it_serves_one_region(node, proxy):
    peers = free_addresses(2)
    us, eu = (node(peer=peers[at], **flags) for at, flags in enumerate(static_flags(["us", "eu"], peers, {})))
    wait_linked([us, eu])
    assert "same cluster or region" in refusal(cluster=addresses([us, eu]))
    client = Client(proxy([eu]), "SET k v")
    assert us.ask("SESSION", "RESUME", client("SESSION TOKEN").split()[1]) == b"OK" and us.ask("GET", "k") == b"v"
    assert client(f"SESSION RESUME {eu.ask('SESSION', 'TOKEN').decode()}", "GET k") == "+OK|$1 v"
    assert "another cluster or region" in client(f"SESSION RESUME {us.ask('SESSION', 'TOKEN').decode()}")
    assert client("SESSION RESUME nonsense", "GET k") == "-ERR invalid session token|$1 v"


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({}, "a proxy needs --cluster HOST:PORT"),
        ({"cluster": "localhost"}, "--cluster localhost: expected HOST:PORT"),
        ({"data_dir": "data"}, "--data-dir has no effect on a proxy"),
        ({"maxmemory": "1gb"}, "--maxmemory has no effect on a proxy"),
        ({"read_from": "anywhere"}, "leader, replica"),
    ],
)
def test_wrong_flags_are_refused(options, error):
    assert error in refusal(**options)


def test_a_node_refuses_the_flags_of_a_proxy(tmp_path):
    words = command_line(free_port(), tmp_path, {"read_from": "replica"})
    ran = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert ran.returncode == 1 and "--read-from is a parameter of `trefoil proxy`" in ran.stderr


def test_an_unreachable_cluster_is_reported_at_the_start_and_later(node, proxy):
    one = node()
    front = proxy([one], leader_wait=2_000)
    one.kill()
    error = refusal(cluster=addresses([one]), leader_wait=0)
    assert "cannot reach the cluster's leader" in error and f"{one.port}: Connection refused" in error
    client = Client(front)
    assert client("SET k v").startswith("-MASTERDOWN cannot forward to the leader")
    assert client("SUBSCRIBE news").startswith("-MASTERDOWN")
    until(lambda: front.info("proxy")["proxy_link0"]["state"] == "down", "a link that is down")
    one.restart()
    assert client("SET k v") == "+OK"


@SHARDS
def test_probes_fail_while_a_leader_is_unreachable(sharded, proxy, shards):
    group = sharded(shards, 1)
    front = proxy(group.nodes, http=f"127.0.0.1:{free_port()}")
    shard, healthcheck = shards - 1, [binary(), "healthcheck", "--http", front.options["http"]]

    def reports(value):
        lines = set(http_get(front, "/metrics")[1].splitlines())
        return {f"trefoil_ready {value}", f'trefoil_proxy_shard_up{{shard="{shard}"}} {value}'} <= lines

    until(lambda: subprocess.run(healthcheck, capture_output=True).stdout == b"ok: proxy\n" and reports(1), "readiness")
    metrics = http_get(front, "/metrics")[1]
    assert "trefoil_replication_recovered_replies_total 0" in metrics and "trefoil_replication_role" not in metrics
    assert [http_get(front, path)[0] for path in ("/", "/replica", "/api/status")] == [200, 404, 404]
    with group.members(shard)[0].frozen():
        until(lambda: reports(0), "an unready proxy")
        code, reason = http_get(front)
        assert code == 503 and "the proxy cannot reach the leader of shard" in reason
        assert subprocess.run(healthcheck, capture_output=True).returncode == 1
        assert http_get(front, "/livez")[0] == 200
    wait_ready(front)


def test_it_is_unready_while_the_leader_refuses_writes(cluster, proxy):
    leader, follower = cluster(2, acks="sync")
    front = proxy([leader], http=f"127.0.0.1:{free_port()}")
    wait_ready(front)
    follower.kill()
    until(lambda: "writes on the leader are refused" in http_get(front)[1], "an unready proxy")


def test_it_leaves_the_http_address_of_a_node_alone(node, proxy, monkeypatch):
    one = node()
    plain = proxy([one])
    monkeypatch.setenv("TREFOIL_HTTP", f"127.0.0.1:{free_port()}")
    for front in (plain, proxy([one])):
        until(lambda front=front: front.says("accepting connections"), "the list of listeners")
        assert not front.says("http://")


def test_unsuitable_clusters_are_refused(node, sharded):
    assert "add --databases 4" in refusal(cluster=addresses([node(databases=4)]))
    assert "it has no peer port" in refusal(cluster=addresses([node(peer="off")]), leader_wait=0)
    assert "sharded cluster" in refusal(cluster=addresses(sharded(2, 1).nodes), read_from="replica")
