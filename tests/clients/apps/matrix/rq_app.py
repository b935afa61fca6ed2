"""RQ: a unit is a job. Usage: rq_app.py worker|producer"""

import os
import sys

from journal import SETUPS, URLS, record, serve
from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

if "tag" in SETUPS:
    os.environ["RQ_KEY_PREFIX"] = "{jobs}"

# RQ reads its prefix when it is imported.
from rq import Queue, Worker  # noqa: E402

url = URLS[0]
if "retry" in SETUPS:
    connection = Redis.from_url(url, retry=Retry(ConstantBackoff(0.5), 120))
else:
    connection = Redis.from_url(url)
queue = Queue(connection=connection)


def submit(unit: int) -> list[str]:
    queue.enqueue("journal.seen", unit, "job")
    return ["job"]


if sys.argv[1] == "worker":
    worker = Worker([queue], connection=connection)
    record("ready")
    worker.work()
else:
    serve(submit)
