"""User profiles that are written to a primary and read from a replica, with ordinary Redis commands."""

from dataclasses import dataclass
from typing import cast

import redis


@dataclass
class Session:
    """What a web application keeps in a user's cookie."""

    user: str
    version: int = 0


class Profiles:
    """Has a bug: while the replica lags, users do not see their own changes."""

    def __init__(self, primary_url: str, replica_url: str) -> None:
        self.primary = redis.Redis.from_url(primary_url, decode_responses=True)
        self.replica = redis.Redis.from_url(replica_url, decode_responses=True)

    def rename(self, session: Session, name: str) -> None:
        with self.primary.pipeline() as transaction:
            transaction.hset(f"profile:{session.user}", "name", name)
            transaction.hincrby(f"profile:{session.user}", "version")
            _, session.version = transaction.execute()

    def name(self, session: Session) -> str | None:
        return load(self.replica, session).get("name")


class FixedProfiles(Profiles):
    """Reads from the primary if the replica lacks the version that this session wrote."""

    def name(self, session: Session) -> str | None:
        profile = load(self.replica, session)
        if int(profile.get("version", 0)) < session.version:
            profile = load(self.primary, session)
        return profile.get("name")


def load(server: redis.Redis, session: Session) -> dict[str, str]:
    return cast(dict[str, str], server.hgetall(f"profile:{session.user}"))
