"""Issues, revokes and forges document tokens and session tokens."""

import contextlib

from clusters import until

from harness.clients.raw_websocket import SECRET, jwt, opens

TOKENS = {"websocket": "127.0.0.1:0", "websocket_secret": SECRET, "threads": 1}
CREATE = ("ACL", "SETUSER", "app", "on", ">pw", "+@all", "~*")
DELETE, REVOKE = ("ACL", "DELUSER", "app"), ("ACL", "REVOKE-TOKENS", "app")


def mint(server):
    def attempt():
        with contextlib.closing(server.client(username="app", password="pw")) as client:
            return client.execute_command("DOC.TOKEN", "notes", "WRITE").decode()

    return until(attempt, "a token")


def signed(**claims):
    return jwt(key="notes", user="app", **claims)


def await_everywhere(nodes, alive, dead):
    for one in nodes:
        until(lambda one=one: opens(one, alive) and not any(opens(one, it) for it in dead), "only the new token")


def forge(token: str, **changes: object) -> str:
    """Replaces fields of a token and recomputes its checksum."""
    names = ["version", "cluster", "epoch", "lsn", "region_or_shard", "vector"]
    body = ".".join(map(str, (dict(zip(names, token.split(".")[:-1], strict=False)) | changes).values()))
    checksum = 0x811C9DC5
    for byte in body.encode():
        checksum = (checksum ^ byte) * 0x01000193 % 2**32
    return f"{body}.{checksum:08x}"
