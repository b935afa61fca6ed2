"""A sign-up service that runs in several regions. It is ordinary Redis code, and needs no set-up."""

import os
import re
import secrets

from flask import Flask, request
from flask.typing import ResponseReturnValue
from redis import Redis, RedisError

URL = os.environ.get("TREFOIL_URL", "redis://127.0.0.1:6379")
NAME = re.compile(r"[a-z0-9_]{1,32}")
SESSION_SECONDS = 3_600
QUEUE = "jobs:welcome"
# A script runs in the default home, so a name is taken only once, and never without its job.
REGISTER = """
if not redis.call('SET', KEYS[1], redis.call('TIME')[1], 'NX') then return 0 end
return redis.call('LPUSH', KEYS[2], ARGV[1])
"""

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 1_024
# The timeout outlasts `forward-timeout` plus `leader-wait`, so the node reports an outage before the client gives up.
db = Redis.from_url(URL, decode_responses=True, socket_timeout=30)
register = db.register_script(REGISTER)


@app.post("/users")
def sign_up() -> ResponseReturnValue:
    name = request.form.get("name", "")
    if not NAME.fullmatch(name):
        return {
            "error": "A name has 1 to 32 lower-case letters, digits or underscores."
        }, 400
    if not register(keys=[f"name:{name}", QUEUE], args=[name]):
        return {"error": "That name is taken."}, 409
    # A plain SET runs in this region, so it costs no round trip to the home.
    session = secrets.token_urlsafe()
    db.set(f"session:{session}", name, ex=SESSION_SECONDS)
    response = app.make_response(({"name": name}, 201))
    response.set_cookie(
        "session", session, httponly=True, samesite="Lax", secure=request.is_secure
    )
    return response


@app.get("/me")
def show_user() -> ResponseReturnValue:
    """Reads and renews the session, without leaving this region."""
    name = db.getex(f"session:{request.cookies.get('session', '')}", ex=SESSION_SECONDS)
    return {"name": name} if name else ({"error": "Sign up first."}, 401)


@app.errorhandler(RedisError)
def explain(error: RedisError) -> ResponseReturnValue:
    app.logger.warning("Trefoil: %r", str(error))
    return {"error": "This is unavailable at the moment."}, 503


@app.cli.command()
def work() -> None:
    """Welcome each new user."""
    # Without a timeout, the pop waits out a partition, and gets the job that it may already have taken.
    queue = Redis.from_url(URL, decode_responses=True, socket_timeout=None)
    while job := queue.brpop([QUEUE]):
        print(f"Welcome, {job[1]!s}!", flush=True)
