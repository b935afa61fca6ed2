"""A Celery application. Run as a script, it submits work and prints the results as JSON."""

import json
import os

from celery import Celery, Task, chord

TIMEOUT_SECONDS = 90

app = Celery("celery_app", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
app.conf.task_acks_late = True


@app.task(name="add")
def add(left: int, right: int) -> int:
    return left + right


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(name="flaky", bind=True)
def flaky(task: Task) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=0)
    return task.request.retries


def main() -> None:
    submitted = {
        "chain": (add.s(1, 2) | add.s(4)).delay(),
        "chord": chord(add.s(n, n) for n in range(10))(total.s()),
        "retries": flaky.delay(),
    }
    results = {name: result.get(TIMEOUT_SECONDS) for name, result in submitted.items()}
    results["workers"] = len(app.control.ping(timeout=TIMEOUT_SECONDS, limit=1))
    print(json.dumps(results))


if __name__ == "__main__":
    main()
