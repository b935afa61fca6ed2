"""Django's sessions, and on each node a listener that waits for their ends as Spring Session does.

A unit gives a session one more second to live. That session is new for an odd unit, and as old as the program for an
even one.
"""

import os
import threading
import time
import traceback

import redis
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from journal import URLS, record, seen, serve

OLD_SESSIONS = 50
EXPIRED, DELETED = "__keyevent@0__:expired", "__keyevent@0__:del"

settings.configure(
    SECRET_KEY="not a secret",
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URLS[0]}},
)
units: dict[str, int] = {}
subscribed = threading.Semaphore(0)


def listen(node: int) -> None:
    with redis.Redis.from_url(URLS[node], decode_responses=True) as client, client.pubsub() as events:
        client.config_set("notify-keyspace-events", "Egx")
        events.subscribe(EXPIRED, DELETED)
        while True:
            message = events.get_message(timeout=1) or {"type": None}
            if message["type"] == "subscribe" and message["channel"] == DELETED:
                subscribed.release()
            elif message["type"] == "message":
                on_event(node, message["channel"], message["data"])


def on_event(node: int, channel: str, key: str) -> None:
    unit = units.get(key.rpartition(SessionStore.cache_key_prefix)[2])
    if unit is not None and channel == EXPIRED:
        seen(unit, f"expired on node {node}")
    elif unit is not None:
        record("wrong", text=f"node {node} announced the expiry of session {unit} as del")


def keep_listening(node: int) -> None:
    while True:
        try:
            listen(node)
        except (redis.ConnectionError, redis.TimeoutError):
            traceback.print_exc()
            time.sleep(0.2)
        except Exception:
            traceback.print_exc()
            os._exit(1)


def log_in() -> str:
    session = SessionStore()
    session["user"] = "ada"
    session.create()
    return session.session_key


def submit(unit: int) -> list[str]:
    key = old_sessions.pop() if old_sessions and unit % 2 == 0 else log_in()
    units[key] = unit
    session = SessionStore(key)
    # Django takes an error for a missing session.
    if session.get("user") != "ada":
        raise LookupError("the user was logged out")
    session.set_expiry(1)
    session.save()
    return [f"expired on node {node}" for node in range(len(URLS))]


for number in range(len(URLS)):
    threading.Thread(target=keep_listening, args=(number,), daemon=True).start()
    subscribed.acquire()
old_sessions = [log_in() for _ in range(OLD_SESSIONS)]
serve(submit)
