"""The features of Celery, RQ, BullMQ, Qless and redis-py locks, on a lone node and through a follower.

The applications are in apps/. The lone-node tests also pass against Valkey. For other topologies, see
test_application_matrix.py.
"""

import json
import os
import subprocess
import sys
import threading

import pytest
import reqless
import rq
import tools
from clusters import cluster, follows, node, until
from harness.clusters.failover import healing
from harness.features.scripts import forced_exclusive_runs
from redis.exceptions import LockNotOwnedError
from tools import APPS

__all__ = ["cluster", "healing", "node"]

TIMEOUT_SECONDS = 120
FAILOVER_JOBS = 10_000


@pytest.fixture(params=["lone", pytest.param("follower", marks=pytest.mark.trefoil)])
def endpoint(request, start_server, cluster):
    """The node that the application connects to."""
    return start_server() if request.param == "lone" else cluster(2)[1]


@pytest.fixture
def launch():
    """Starts programs in apps/ and kills them when the test ends. pytest captures their logs."""
    processes = []

    def start(server, *words, **options):
        url = f"redis://127.0.0.1:{server.port}/0"
        variables = {"REDIS_URL": url, "RQ_REDIS_URL": url, "NODE_PATH": str(tools.NODE_MODULES)}
        words = [str(word) for word in words]
        processes.append(subprocess.Popen(words, cwd=APPS, env=os.environ | variables, text=True, **options))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


def await_followers(healing):
    def have_caught_up():
        return all(follows(follower, healing.leader()) for follower in healing.followers())

    until(have_caught_up, "followers with all records", TIMEOUT_SECONDS)


def json_output(process):
    output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
    assert process.returncode == 0
    return json.loads(output)


def test_qless_puts_pops_and_completes_jobs(endpoint):
    client = reqless.Client(f"redis://127.0.0.1:{endpoint.port}")
    queue = client.queues["mail"]
    first = queue.put("app.Send", '{"to": "a"}', tags=["urgent"], priority=1)
    second = queue.put("app.Send", '{"to": "b"}', depends=[first])
    assert client.jobs.tagged("urgent")["jobs"] == [first]

    job = queue.pop()
    assert (job.jid, json.loads(job.data), queue.pop()) == (first, {"to": "a"}, None)
    assert job.heartbeat()
    assert job.complete() == "complete"

    job = queue.pop()
    assert job.jid == second
    job.retry()
    queue.pop().fail("bounced", "no such address")
    assert client.jobs.complete() == [first]
    assert client.jobs.failed() == {"bounced": 1}


def test_redis_py_lock_belongs_to_its_owner(endpoint):
    client = endpoint.client()
    owner, rival = (client.lock("lock", timeout=1_000) for _ in range(2))
    assert owner.acquire(blocking=False)
    assert not rival.acquire(blocking=False)
    owner.extend(1_000)
    assert client.ttl("lock") > 1_000
    owner.reacquire()
    assert 0 < client.ttl("lock") <= 1_000
    client.pexpire("lock", 1)
    assert rival.acquire(blocking_timeout=TIMEOUT_SECONDS)
    with pytest.raises(LockNotOwnedError):
        owner.release()
    rival.release()
    assert not rival.locked()


def test_celery(endpoint, launch):
    launch(endpoint, sys.executable, "-m", "celery", "-A", "celery_app", "worker", "--pool=solo", "--without-mingle")
    results = json_output(launch(endpoint, sys.executable, "celery_app.py", stdout=subprocess.PIPE))
    assert results == {"chain": 7, "chord": 90, "retries": 2, "workers": 1}


def test_rq(endpoint, launch):
    queue = rq.Queue(connection=endpoint.client())
    squares = [queue.enqueue("operator.mul", n, n) for n in range(5)]
    dependent = queue.enqueue("operator.add", 1, 2, depends_on=squares)
    failing = queue.enqueue("operator.truediv", 1, 0, retry=rq.Retry(max=1))
    worker = launch(endpoint, sys.executable, "-m", "rq.cli", "worker", "--burst")
    assert worker.wait(TIMEOUT_SECONDS) == 0
    assert dependent.latest_result(timeout=TIMEOUT_SECONDS).return_value == 3
    assert [job.return_value() for job in squares] == [0, 1, 4, 9, 16]
    assert "ZeroDivisionError" in failing.latest_result().exc_string
    assert queue.failed_job_registry.get_job_ids() == [failing.id]


@pytest.mark.needs("node")
def test_bullmq(endpoint, launch):
    results = json_output(launch(endpoint, "node", "bullmq_features.js", endpoint.port, stdout=subprocess.PIPE))
    assert results == {
        "priorities": [1, 2, 3],
        "delayed": 49,
        "retried": 2,
        "failed": "not yet",
        "flow": 14,
        "counts": {"completed": 9, "failed": 1, "active": 0},
        "left": 0,
    }


@pytest.mark.trefoil
@pytest.mark.needs("node")
def test_bullmq_does_not_pause_other_workers(start_server, launch):
    server = start_server(threads=4)
    client = server.client()
    assert json_output(launch(server, "node", "bullmq_features.js", server.port, stdout=subprocess.PIPE))["flow"] == 14
    assert json_output(launch(server, "node", "bullmq_load.js", server.port, 500, stdout=subprocess.PIPE)) == 1_000
    scripts = sum(stats["calls"] for name, stats in client.info("commandstats").items() if "eval" in name)
    assert scripts > 2_000 and forced_exclusive_runs(client) <= scripts / 100


@pytest.mark.trefoil
@pytest.mark.needs("node")
def test_bullmq_loses_no_job_when_the_leader_is_killed_twice(healing, launch, request):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    app = launch(healing.leader(), "node", "bullmq_failover.js", FAILOVER_JOBS, *healing.ports(), **pipes)
    watchdog = threading.Timer(3 * TIMEOUT_SECONDS, app.kill)
    watchdog.start()
    request.addfinalizer(watchdog.cancel)
    for _ in range(2):
        assert app.stdout.readline() == "kill\n"
        killed, _ = healing.lose_leader()
        killed.restart()
        await_followers(healing)
        print("rejoined", file=app.stdin, flush=True)
    assert json.loads(app.stdout.readline()) == {"processed": FAILOVER_JOBS, "rerunAfterCompletion": 0}

    await_followers(healing)
    for member in healing.nodes:
        with member.local() as client, client.pipeline(transaction=False) as pipe:
            assert client.zcard("bull:jobs:completed") == FAILOVER_JOBS
            for number in range(FAILOVER_JOBS):
                pipe.hget(f"bull:jobs:job-{number}", "returnvalue")
            assert pipe.execute() == [b"%d" % number**2 for number in range(FAILOVER_JOBS)]
