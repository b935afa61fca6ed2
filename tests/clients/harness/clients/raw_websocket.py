"""A WebSocket client that sends Yjs messages byte by byte, for tests of the listener itself."""

import base64
import contextlib
import hashlib
import hmac
import json
import re
import socket
import struct
import time
from urllib.parse import quote

from clusters import until

STEP1, STEP2, UPDATE = b"\0\0", b"\0\1", b"\0\2"
AWARENESS, AUTH, CLOSE, STORED = b"\1", b"\2", b"\7", b"\x08"
QUERY_AWARENESS = b"\3"
SECRET = "a-secret-for-these-tests"


def number(value):
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + number(value >> 7)


def sized(data):
    return number(len(data)) + data


def typed(client, clock, text):
    """The Yjs update in which `client` continues its own run of ASCII text in the root `text`."""
    place = b"\x84" + number(client) + number(clock - 1) if clock else b"\x04\x01" + sized(b"text")
    return b"\1\1" + number(client) + number(clock) + place + sized(text) + b"\0"


def presence(client, clock, state):
    return AWARENESS + sized(b"\1" + number(client) + number(clock) + sized(state))


def jwt(secret=SECRET, alg="HS256", **claims):
    """A token as an application's JWT library makes it."""

    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    parts = [{"alg": alg}, {"exp": time.time() + 600, "access": "write", **claims}]
    signed = b".".join(encode(json.dumps(part).encode()) for part in parts)
    return (signed + b"." + encode(hmac.digest(secret.encode(), signed, hashlib.sha256))).decode()


def claims_of(token):
    return json.loads(base64.urlsafe_b64decode(token.split(b".")[1] + b"=="))


def port_of(node):
    return int(until(lambda: re.findall(r"wss?://127.0.0.1:(\d+)", node.log.read_text()), "the listener")[-1])


def frame(payload, first=0x82):
    if len(payload) < 126:
        return bytes([first, 0x80 | len(payload), 0, 0, 0, 0]) + payload
    return bytes([first, 0xFF]) + struct.pack(">QI", len(payload), 0) + payload


class ClosedError(Exception):
    """The server has sent a close frame, or, with code 0, dropped the connection."""

    def __init__(self, code, reason=""):
        super().__init__(code, reason)
        self.code, self.reason = code, reason


class Socket:
    """With `name`, it speaks Hocuspocus."""

    def __init__(self, node, key="", token="", origin=None, name=None, tls=None, receive_buffer=None):
        self.socket = socket.socket()
        self.socket.settimeout(60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if receive_buffer:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        self.socket.connect(("127.0.0.1", port_of(node)))
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.input = self.socket.makefile("rb")
        self.prefix = b"" if name is None else sized(name.encode())
        lines = [f"GET /{quote(key)}?token={token} HTTP/1.1", "Host: localhost"]
        lines += ["Upgrade: websocket", "Connection: Upgrade"]
        lines += ["Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="]
        lines += [f"Origin: {origin}"] if origin else []
        self.socket.sendall(("\r\n".join(lines) + "\r\n\r\n").encode())
        self.status = int(self.input.readline().split()[1])
        while self.input.readline().strip():
            pass
        if name is not None:
            self.offer(token)
        elif key and self.status == 101:
            # The first message shows the server that the path is a key.
            self.send(QUERY_AWARENESS)

    def offer(self, token):
        self.send(AUTH + b"\0" + sized(token.encode()))

    def send(self, *messages):
        self.socket.sendall(b"".join(frame(self.prefix + message) for message in messages))

    def edit(self, *updates):
        self.send(*[UPDATE + sized(update) for update in updates])

    def receive(self):
        try:
            first, size = self.input.read(2)
        except (ValueError, ConnectionError):
            raise ClosedError(0) from None
        if size >= 126:
            size = int.from_bytes(self.input.read(2 if size == 126 else 8), "big")
        payload = self.input.read(size)
        if first == 0x88:
            raise ClosedError(int.from_bytes(payload[:2], "big"), payload[2:].decode())
        return payload.removeprefix(self.prefix)

    def expect(self, kind, part=b""):
        """Skips to the next message of this kind that contains `part`."""
        while not ((message := self.receive()).startswith(kind) and part in message):
            pass
        return message

    def sync(self, everything=b"\0\0"):
        """The first exchange of a client that may write. Returns the document."""
        self.send(STEP1 + sized(b"\0"))
        state = self.expect(STEP2)
        self.answer_resync(everything)
        return state

    def answer_resync(self, everything):
        self.expect(STEP1)
        self.send(STEP2 + sized(everything))

    def end(self):
        """Waits for the server to close, and returns the code."""
        try:
            while True:
                self.receive()
        except ClosedError as closed:
            return closed.code

    def close(self):
        self.input.close()
        self.socket.close()


def editor(node, key, **options):
    opened = Socket(node, key, **options)
    opened.state = opened.sync()
    return opened


def opens(node, token):
    """Whether the node accepts a token for the document `notes`."""
    with contextlib.closing(Socket(node, name="notes", token=token)) as client:
        return client.expect(AUTH).startswith(AUTH + b"\2")


def await_text(one, key, text):
    until(lambda: one.ask("DOC.GET", key) == text, f"the text {text[:40]}")


def collaborate(near, far, key):
    until(lambda: far.ask("DOC.SET", key, "start "), "documents")
    await_text(near, key, b"start ")
    until(lambda: near.ask("DOC.SET", key, "start "), "documents on the other node")
    first, second = editor(near, key), editor(far, key)
    assert b"start " in first.state and b"start " in second.state
    first.edit(typed(1, 0, b"near"), typed(1, 4, b"er"))
    second.expect(UPDATE, b"near")
    second.edit(typed(2, 0, b"far"))
    first.expect(UPDATE, b"far")
    near.ask("DOC.APPEND", key, "command")
    second.expect(UPDATE, b"command")

    first.send(presence(1, 1, b'"cursor"'))
    second.expect(AWARENESS, b"cursor")
    late = Socket(far, key)
    late.expect(AWARENESS, b"cursor")
    first.close()
    second.expect(AWARENESS, b"null")

    until(lambda: near.ask("DOC.GET", key) == far.ask("DOC.GET", key), "one text")
    assert b"nearer" in far.ask("DOC.GET", key)
    near.ask("DEL", key)
    assert second.end() == 4410
    assert not near.ask("EXISTS", key)
