"""Raw memcached connections for tests, in the text and the binary protocol."""

import re
import socket
import struct
from typing import NamedTuple

from clusters import until
from conftest import Server

ANY_PORT = "127.0.0.1:0"
HEADER = struct.Struct(">BBHBBHIIQ")
NOOP = 0x0A


def port_of(server: Server) -> int:
    """The memcached port that a server started with `memcache=ANY_PORT` has announced."""
    pattern = rf"^ready .*:{server.port} .*memcaches?://[\d.]+:(\d+)"
    return int(until(lambda: re.findall(pattern, server.log.read_text(), re.MULTILINE), "a ready line")[-1])


class Connection:
    def __init__(self, target: int | socket.socket) -> None:
        self.socket = socket.create_connection(("127.0.0.1", target), 30) if isinstance(target, int) else target
        self.file = self.socket.makefile("rb")


class Text(Connection):
    def __call__(self, requests: str) -> str:
        """Sends lines and returns all response lines. In both, `|` separates the lines."""
        self.socket.sendall(f"{requests}|mn|".replace("|", "\r\n").encode())
        lines = []
        while (line := self.file.readline()) != b"MN\r\n":
            if not line:
                raise ConnectionError(f"closed after {lines}")
            lines.append(line.decode().removesuffix("\r\n"))
        return "|".join(lines)

    def cas(self, key: str) -> int | None:
        response = self(f"me {key}")
        return None if response == "EN" else int(response.split("cas=")[1].split()[0])

    def stats(self, group: str = "") -> dict[str, str]:
        return dict(line.split()[1:3] for line in self(f"stats {group}").split("|")[:-1])


class Response(NamedTuple):
    opcode: int
    status: int
    opaque: int
    cas: int
    extras: bytes
    key: bytes
    value: bytes


def packet(opcode: int, key: bytes = b"", extras: bytes = b"", value: bytes = b"", cas: int = 0) -> bytes:
    body = extras + key + value
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), 0xABCD00 + opcode, cas) + body


class Binary(Connection):
    def __call__(self, packets: bytes) -> list[Response]:
        """Sends requests and returns their responses, up to the end of the connection if it is closed."""
        self.socket.sendall(packets + packet(NOOP))
        responses = []
        while head := self.file.read(HEADER.size):
            _, opcode, key_len, extras_len, _, status, body_len, opaque, cas = HEADER.unpack(head)
            body, value_at = self.file.read(body_len), extras_len + key_len
            if opcode == NOOP:
                break
            parts = body[:extras_len], body[extras_len:value_at], body[value_at:]
            responses.append(Response(opcode, status, opaque, cas, *parts))
        return responses
