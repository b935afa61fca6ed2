"""A peer without credentials, which speaks just enough of the handshake to be accepted or refused."""

import socket
import struct

KINDS = ("replication", "control", "membership", "forward", "status", "shard", "level", "clock")
PROOF, REFUSED = 2, 3


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def message(body: bytes) -> bytes:
    return struct.pack("<HI", len(body), crc32c(struct.pack("<I", len(body)) + body)) + body


def hello(oldest: int, newest: int, kind: bytes = b"", cluster: bytes = b"\7" * 16) -> bytes:
    ids = b"\7" * 16 + cluster
    return b"TREFOILP" + message(b"\1" + struct.pack("<HH", oldest, newest) + ids + b"\7" * 32 + bytes(3) + kind)


def refusal(port: int, kind: str, version: int, cluster: bytes = b"\7" * 16) -> str | None:
    """The node's reason for refusing a link, or None if it does not refuse it."""
    # Version 2 sends a proof only with a cluster secret.
    proofs = message(bytes([PROOF]) + bytes(32)) if version > 2 else b""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        connection.sendall(hello(version, version, bytes([KINDS.index(kind)]), cluster) + proofs)
        with connection.makefile("rb") as answer:
            assert answer.read(8) == b"TREFOILP"
            for _ in range(2):
                length, _crc = struct.unpack("<HI", answer.read(6))
                body = answer.read(length)
    return body[1:].decode() if body[0] == REFUSED else None


def exchange(one, request):
    with socket.create_connection(("127.0.0.1", one.peer_port), timeout=30) as connection:
        connection.sendall(request)
        return connection.makefile("rb").read()
