"""Both ends of Redis's replication protocol, and RDB bytes, for data that the installed servers cannot hold."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Iterator
from typing import BinaryIO

from raw_resp import encode

RDB_VERSION = 11


def crc64(data: bytes) -> bytes:
    """The checksum of RDB files and DUMP payloads: CRC-64 with the Jones polynomial, reflected."""
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return crc.to_bytes(8, "little")


def rdb_length(number: int) -> bytes:
    if number < 1 << 6:
        return bytes([number])
    if number < 1 << 14:
        return (0x4000 | number).to_bytes(2, "big")
    return b"\x80" + number.to_bytes(4, "big") if number < 1 << 32 else b"\x81" + number.to_bytes(8, "big")


def rdb_string(data: bytes) -> bytes:
    return rdb_length(len(data)) + data


def dump_payload(value: bytes) -> bytes:
    """`value` starts with its type byte."""
    body = value + RDB_VERSION.to_bytes(2, "little")
    return body + crc64(body)


def rdb_file(values: dict[str, bytes], deadlines: dict[str, int] | None = None) -> bytes:
    """An RDB with these keys in database 0. Deadlines are in Unix milliseconds."""
    body = b"REDIS%04d\xfe\x00" % RDB_VERSION
    for key, value in values.items():
        if deadline := (deadlines or {}).get(key):
            body += b"\xfc" + deadline.to_bytes(8, "little")
        body += value[:1] + rdb_string(key.encode()) + value[1:]
    return body + b"\xff" + crc64(body + b"\xff")


def read_command(stream: BinaryIO) -> list[bytes]:
    """Returns no words once the connection is closed."""
    count = int(stream.readline()[1:] or 0)
    return [stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(count)]


@contextlib.contextmanager
def fake_source(rdb: bytes, commands: bytes) -> Iterator[int]:
    """A primary that answers PSYNC with this RDB and then these commands. Yields its port."""
    info = b"role:master\r\nmaster_repl_offset:%d\r\n" % len(commands)
    replies = {
        b"HELLO": encode([b"mode", b"standalone", b"role", b"master"]),
        b"INFO": b"$%d\r\n%s\r\n" % (len(info), info),
        b"REPLCONF": b"+OK\r\n",
        b"PSYNC": b"+FULLRESYNC %s 0\r\n$%d\r\n%s%s" % (b"a" * 40, len(rdb), rdb, commands),
    }

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):
                while words := read_command(self.rfile):
                    if words[:2] != [b"REPLCONF", b"ACK"]:
                        self.wfile.write(replies.get(words[0], b"-ERR unknown command\r\n"))

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextlib.contextmanager
def fake_replica(port: int) -> Iterator[tuple[bytes, Iterator[list[bytes]]]]:
    """Asks for a full sync. Yields the RDB, and the commands that follow it."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as link, link.makefile("rb") as stream:
        link.sendall(encode([b"PSYNC", b"?", b"-1"]))
        # Empty lines keep the link alive while the RDB is written.
        lines = filter(bytes.strip, stream)
        assert next(lines).startswith(b"+FULLRESYNC")
        rdb = stream.read(int(next(lines)[1:]))
        link.sendall(encode([b"REPLCONF", b"ACK", b"0"]))
        yield rdb, iter(lambda: read_command(stream), [])
