"""A connection that takes commands as text and returns replies with their error codes intact."""

import shlex

from clusters import Node
from conftest import REPLY_SECONDS
from raw_resp import RawConnection, encode


class Client(RawConnection):
    def __init__(self, node: Node, *lines: str) -> None:
        super().__init__(node.port)
        self.socket.settimeout(REPLY_SECONDS)
        for line in lines:
            assert self(line) == "+OK", line

    def __call__(self, *lines: str) -> str:
        """Sends a pipeline. Returns the replies joined by `|`, with spaces for their line ends."""
        replies = self.ask([[word.encode() for word in shlex.split(line)] for line in lines])
        return "|".join(reply.decode().replace("\r\n", " ").strip() for reply in replies)


def ask(connection, *words):
    return connection.ask([[str(word).encode() for word in words]])[0]


def send(connection, *words):
    connection.socket.sendall(encode([str(word).encode() for word in words]))
