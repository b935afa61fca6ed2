"""Flask middleware that carries a Trefoil session from request to request in a signed cookie.

A request without a usable cookie starts a new session, which sees every acknowledged write at the cost of a round
trip to the leader. So whenever the token is in doubt, the middleware drops it.
"""

import re
import secrets
from dataclasses import dataclass
from queue import Empty, LifoQueue
from typing import Any

from flask import Flask, Response, g, request
from itsdangerous import BadSignature, Signer
from redis import Redis, RedisError, ResponseError

COOKIE = "trefoil-session"
MARKER = re.compile(r"trefoil-[0-9a-f]{8}")
COOKIE_SECONDS = 3600
# Browsers ignore a cookie of more than 4096 bytes, and would keep the previous token.
TOKEN_BYTES_MAX = 3000


def is_lost(error: Exception) -> bool:
    """Whether the cluster no longer has writes that the user has made or seen."""
    # The error of a pipeline starts with the failed command, whose arguments may be a user's text.
    reply = str(error).rpartition(" of pipeline caused error: ")[2]
    return isinstance(error, ResponseError) and "LOSTBRANCH" in reply


@dataclass
class Session:
    db: Redis
    name: str
    token: str | None


class TrefoilSessions:
    """Signs its cookie with the application's `secret_key`. Views call `db()` for their client."""

    def __init__(self, app: Flask, url: str, *, secure: bool = True) -> None:
        if not app.secret_key:
            raise ValueError("set app.secret_key before creating TrefoilSessions")
        self.url = url
        self.signer = Signer(app.secret_key, salt=COOKIE)
        self.flags: dict[str, Any] = {"httponly": True, "samesite": "Lax", "secure": secure}
        self.idle: LifoQueue[Redis] = LifoQueue()
        # Flask also calls these for redirects and error pages.
        app.after_request(self.save)
        app.teardown_request(self.release)

    def db(self) -> Redis:
        """Returns the request's own client, in the user's session. Do not keep it after the request."""
        if "trefoil" not in g:
            session = Session(self.acquire(), secrets.token_hex(16), self.read_cookie())
            try:
                resume(session)
            except RedisError as error:
                self.idle.put(session.db)
                g.trefoil_lost = is_lost(error)
                raise
            g.trefoil = session
        db: Redis = g.trefoil.db
        return db

    def acquire(self) -> Redis:
        try:
            return self.idle.get_nowait()
        except Empty:
            # With a shared pool, each command or pipeline could run on a different connection.
            return Redis.from_url(self.url, max_connections=1, protocol=2, decode_responses=True, socket_timeout=15)

    def release(self, _error: BaseException | None) -> None:
        if session := g.pop("trefoil", None):
            self.idle.put(session.db)

    def save(self, response: Response) -> Response:
        if session := g.get("trefoil"):
            # A shared cache must not pass one user's cookie, or an older page, to another user.
            response.headers.setdefault("Cache-Control", "private, no-cache")
            token = current_token(session)
            if token is None or token != session.token:
                self.write_cookie(response, token)
        elif g.get("trefoil_lost"):
            self.write_cookie(response, None)
        return response

    def read_cookie(self) -> str | None:
        # Several markers mean that requests overlapped, so an older token may have replaced a newer one.
        if len(markers()) > 1:
            return None
        try:
            return self.signer.unsign(request.cookies.get(COOKIE, "")).decode()
        except BadSignature:
            return None

    def write_cookie(self, response: Response, token: str | None) -> None:
        value = self.signer.sign(token).decode() if token and len(token) <= TOKEN_BYTES_MAX else ""
        response.set_cookie(COOKIE, value, COOKIE_SECONDS, **self.flags)
        response.set_cookie(f"trefoil-{secrets.token_hex(4)}", "1", COOKIE_SECONDS, **self.flags)
        for marker in markers():
            response.delete_cookie(marker, **self.flags)


def markers() -> list[str]:
    return [name for name in request.cookies if MARKER.fullmatch(name)]


def resume(session: Session) -> None:
    """Replaces the session of the connection's previous user, in one round trip."""
    options = session.db.get_connection_kwargs()
    pipe = session.db.pipeline(transaction=False)
    pipe.execute_command("RESET")
    if password := options.get("password"):
        pipe.execute_command("AUTH", options.get("username") or "default", password)
    pipe.execute_command("SELECT", options.get("db", 0))
    pipe.execute_command("CONSISTENCY", "session")
    # Without a name of its own, the connection would share a session with all others from this host.
    pipe.execute_command("CLIENT", "SETNAME", session.name)
    if session.token:
        pipe.execute_command("SESSION", "RESUME", session.token)
    else:
        # Any read moves a new session to the leader's position.
        pipe.exists(COOKIE)
    for reply in pipe.execute(raise_on_error=False):
        if isinstance(reply, RedisError):
            if session.token and reply.status_code == "ERR":
                session.token = None
                return resume(session)
            raise reply


def current_token(session: Session) -> str | None:
    """Returns a token that covers all that the request has written and read, if there is one."""
    pipe = session.db.pipeline(transaction=False)
    try:
        name, token = pipe.execute_command("CLIENT", "GETNAME").execute_command("SESSION", "TOKEN").execute()
    except RedisError:
        return None
    # redis-py reconnects silently, and the new connection is in another session.
    return str(token) if name == session.name else None
