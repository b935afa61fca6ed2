"""Reads don't need an earlier write: on new, restarted and failed-over clusters in every mode."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from clusters import until
from deployments import MODES, call, deploy, send, wait_ready
from harness.clusters.local import local_cluster
from ports import CLUSTER_PORT_OFFSETS, free_base_port
from raw_resp import RawConnection
from redis.backoff import ConstantBackoff
from redis.retry import Retry

pytestmark = pytest.mark.trefoil

NIL = b"$-1\r\n"


def assert_reads_work(nodes, value):
    wait_ready(*nodes)
    for node in nodes:
        levels = ["eventual", "session", "bounded 100", "linearizable"]
        for level in ["DEFAULT", "R 1 W 1", "ALL"] if "r" in node.options else levels:
            with RawConnection(node.port) as client:
                assert call(client, f"CONSISTENCY {level}") == b"+OK\r\n"
                if level == "ALL":
                    until(lambda: all(row["state"] == "streaming" for one in nodes for row in one.lag()))
                assert call(client, "GET k") == value, level
                assert call(client, "GET missing") == NIL
                assert call(client, "DBSIZE") == b":%d\r\n" % (value != NIL)
                assert call(client, "DEL missing") == b":0\r\n"
                assert call(client, "BLPOP missing 0.001") == b"*-1\r\n"
                send(client, "MULTI", "GET k", "EXEC")
                assert [client.reply() for _ in range(3)][-1] == b"*1\r\n" + value


def restart_all(nodes, stop):
    for node in reversed(nodes):
        getattr(node, stop)()
    for node in nodes:
        node.restart()


@pytest.mark.parametrize("mode", MODES)
def test_reads_work_while_empty_and_while_idle(mode, tmp_path):
    with deploy(mode, tmp_path) as world:
        assert_reads_work(world.nodes, NIL)
        restart_all(world.nodes, "terminate")
        assert_reads_work(world.nodes, NIL)
        assert world.origin.ask("SET", "k", "v")
        until(lambda: all(node.local().get("k") for node in world.nodes), "replication")
        for node in world.nodes:
            node.ask("WAITAOF", 1, 0, 0)
        restart_all(world.nodes, "kill")
        assert_reads_work(world.nodes, b"$1\r\nv\r\n")


@pytest.mark.parametrize("acks", ["async", "semi-sync:1", "sync"])
def test_reads_work_after_the_failover_of_an_empty_cluster(acks, tmp_path):
    with deploy("follower", tmp_path, acks=acks) as world:
        assert_reads_work(world.nodes, NIL)
        leader, *others = world.nodes
        leader.kill()
        until(lambda: any(node.info()["role"] == "master" for node in others), "a new leader")
        assert_reads_work(others, NIL)


@pytest.mark.parametrize(
    "arguments", ["", "--regions us,eu --nodes 4", "--leaderless", "--leaderless --nodes 5 -- --n 3"]
)
def test_a_queue_application_runs_on_a_new_cluster_through_a_restart(arguments, tmp_path):
    def work(count):
        jobs = [int(consumer.blpop("jobs", 30)[1]) for _ in range(count)]
        consumer.incrby("done", len(jobs))
        return jobs

    port = free_base_port(CLUSTER_PORT_OFFSETS)
    with local_cluster(tmp_path, port, *arguments.split()), ThreadPoolExecutor() as pool:
        retry = Retry(ConstantBackoff(0.1), 3)
        producer, consumer = (redis.Redis(port=port + at, retry=retry, socket_timeout=40) for at in (0, 2))
        assert (producer.get("done"), consumer.get("done")) == (None, None)
        first_half = pool.submit(work, 20)
        producer.rpush("jobs", *range(40))
        assert first_half.result() == list(range(20))
        if "--regions" in arguments:
            until(lambda: producer.get("done") == b"20", "replication to the producer's region")
    with local_cluster(tmp_path, port, *arguments.split()):
        assert (producer.get("done"), consumer.llen("jobs")) == (b"20", 20)
        producer.rpush("jobs", 40)
        assert work(21) == list(range(20, 41))
        assert (consumer.get("done"), consumer.llen("jobs")) == (b"41", 0)
