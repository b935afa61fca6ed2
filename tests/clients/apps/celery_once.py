"""A Celery application that counts each task's runs. Run as a script, it submits that many tasks."""

import os
import sys

import redis
from celery import Celery

URL = os.environ["REDIS_URL"]

app = Celery("celery_once", broker=URL)
app.conf.task_acks_late = True
client = redis.Redis.from_url(URL)


@app.task(name="count")
def count(number: int) -> None:
    client.hincrby("runs", str(number))
    client.sadd("brokers", URL)


if __name__ == "__main__":
    for task in range(int(sys.argv[1])):
        count.delay(task)
