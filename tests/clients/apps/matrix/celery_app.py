"""Celery: an even unit is a task, and an odd one a chord of two. Run as a script, this is the producer."""

import time

from celery import Celery, chord, signals
from journal import SETUPS, URLS, record, seen, serve

TICK_SECONDS = 0.05

app = Celery("celery_app", broker=URLS[0], backend=URLS[0])
app.conf.task_acks_late = True
app.conf.worker_prefetch_multiplier = 1
if "tag" in SETUPS:
    app.conf.broker_transport_options = {"global_keyprefix": "{jobs}"}
    app.conf.result_backend_transport_options = {"global_keyprefix": "{jobs}"}


@signals.worker_ready.connect
def on_ready(**_: object) -> None:
    record("ready")


@app.task(name="job")
def job(unit: int) -> None:
    seen(unit, "job")


@app.task(name="part")
def part(unit: int, name: str) -> str:
    seen(unit, name)
    # Parts that run on different workers end on the same tick, and so race to complete their chord.
    time.sleep(-time.time() % TICK_SECONDS)
    return name


@app.task(name="callback")
def callback(results: list[str], unit: int) -> None:
    if results != ["left", "right"]:
        record("wrong", text=f"the callback of chord {unit} got {results}")
    seen(unit, "callback")


def submit(unit: int) -> list[str]:
    if unit % 2 == 0:
        job.delay(unit)
        return ["job"]
    chord([part.s(unit, "left"), part.s(unit, "right")])(callback.s(unit))
    return ["left", "right", "callback"]


if __name__ == "__main__":
    serve(submit)
