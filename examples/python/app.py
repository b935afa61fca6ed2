"""A guestbook. README.md lists its environment variables."""

import os

from flask import Flask, redirect, render_template, request
from flask.typing import ResponseReturnValue
from redis import Redis, RedisError
from trefoil_session import TrefoilSessions, is_lost

MESSAGE_CHARACTERS_MAX = 200
MESSAGES_KEPT = 50

url = os.environ.get("TREFOIL_URL", "redis://127.0.0.1:6379")
secret = os.environ.get("COOKIE_SECRET", "")
if len(secret) < 32:
    raise SystemExit("Set COOKIE_SECRET to at least 32 characters, such as the output of `openssl rand -hex 32`.")

app = Flask(__name__)
app.config.update(SECRET_KEY=secret, MAX_CONTENT_LENGTH=16 * 1024)

if os.environ.get("SESSIONS") == "off":
    # An ordinary client, to show the anomalies that the middleware prevents.
    shared = Redis.from_url(url, decode_responses=True)

    def db() -> Redis:
        return shared
else:
    db = TrefoilSessions(app, url, secure=os.environ.get("COOKIE_SECURE") != "off").db


@app.get("/")
def show() -> ResponseReturnValue:
    return render_template("page.html", messages=db().lrange("guestbook", 0, -1))


@app.post("/")
def sign() -> ResponseReturnValue:
    message = request.form.get("message", "").strip()
    if not 0 < len(message) <= MESSAGE_CHARACTERS_MAX:
        return render_template("page.html", notice=f"Write 1 to {MESSAGE_CHARACTERS_MAX} characters."), 400
    with db().pipeline() as transaction:
        transaction.lpush("guestbook", message)
        transaction.ltrim("guestbook", 0, MESSAGES_KEPT - 1)
        transaction.execute()
    return redirect("/", 303)


@app.errorhandler(RedisError)
def explain(error: RedisError) -> ResponseReturnValue:
    app.logger.warning("Trefoil: %r", str(error))
    if is_lost(error):
        return render_template("page.html", notice="Some recent messages were lost. Check yours."), 409
    # A write can take effect although its reply is an error, or never arrives.
    advice = "Look for your message before you send it again." if request.method == "POST" else "Try again."
    return render_template("page.html", notice=f"The guestbook is unavailable. {advice}"), 503, {"Retry-After": "1"}
