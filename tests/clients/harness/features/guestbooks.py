"""Runs the example guestbooks as web processes, and visits them like a browser."""

import contextlib
import html
import http.client
import os
import re
import socket
import subprocess
import sys
import threading
from http.cookies import SimpleCookie
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

from clusters import Node, caught_up, hang_up, until
from conftest import REPLY_SECONDS, free_port
from tools import APPS, ROOT

SECRET = "a secret of at least thirty-two characters"
PASSWORD = "password"
DATABASE = 1
RELAY_HOST = "127.0.0.2"


def command(language: str, port: int, has_test_routes: bool = False) -> list[str]:
    if language == "node":
        return ["node", str(APPS / "session_routes.js") if has_test_routes else "app.js"]
    app = str(APPS / "session_routes.py") if has_test_routes else "app"
    return [sys.executable, "-m", "flask", "--app", app, "run", "--port", str(port)]


class Relay:
    """Serves a port of 127.0.0.1 on RELAY_HOST too, and can hold back the replies on the connections opened first."""

    def __init__(self, port: int) -> None:
        self.port, self.holds_new = port, True
        self.flowing = threading.Event()
        self.flowing.set()
        self.ends = [socket.create_server((RELAY_HOST, port))]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                here, there = self.ends[0].accept()[0], socket.socket()
                self.ends += [here, there]
                there.connect_ex(("127.0.0.1", self.port))
                for way in ((here, there, False), (there, here, self.holds_new)):
                    threading.Thread(target=self.pump, args=way, daemon=True).start()

    def pump(self, source: socket.socket, sink: socket.socket, is_held: bool) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(64 << 10):
                if is_held:
                    self.flowing.wait()
                sink.sendall(data)
        hang_up(source, sink)

    def close(self) -> None:
        hang_up(*self.ends)
        self.flowing.set()
        for end in self.ends:
            end.close()


class Site(contextlib.ExitStack):
    """Nodes and web processes, which all stop when it is closed."""

    def __init__(self, folder: Path, language: str) -> None:
        super().__init__()
        self.folder, self.language = folder, language

    def node(self, **options: object) -> Node:
        folder = self.folder / f"node-{free_port()}"
        folder.mkdir()
        started = Node(folder, {"requirepass": PASSWORD, "masterauth": PASSWORD, "threads": 1, **options})
        self.callback(started.kill)
        return started

    def web(self, node: Node, has_test_routes: bool = False, **variables: str) -> int:
        """Starts a web process that uses `node`, and returns its port."""
        port, example = free_port(), ROOT / "examples" / self.language
        env = os.environ | {"COOKIE_SECRET": SECRET, "PORT": str(port), **variables}
        env |= {"TREFOIL_URL": f"redis://:{PASSWORD}@127.0.0.1:{node.port}/{DATABASE}"}
        env |= {"PYTHONPATH": str(example), "NODE_PATH": str(example / "node_modules")}
        process = subprocess.Popen(command(self.language, port, has_test_routes), cwd=example, env=env)
        self.callback(process.wait)
        self.callback(process.kill)
        until(lambda: process.poll() is not None or Browser().request(port, "GET", "/absent"), "a web process")
        assert process.poll() is None
        return port

    def start(self) -> "Site":
        """Starts a leader, and the web processes `slow` and `fast` on a follower each."""
        self.leader = self.node(repl_timeout=600)
        # A follower asks the client port for the peer port, and connects to that on the same host.
        relays = map(Relay, (self.leader.port, self.leader.peer_port))
        _, self.link = (self.enter_context(contextlib.closing(relay)) for relay in relays)
        self.slow_node = self.node(replicaof=f"{RELAY_HOST} {self.leader.port}", repl_timeout=600)
        caught_up(self.leader, self.slow_node)
        # The replication link is open. Forwarding links come later.
        self.link.holds_new = False
        self.fast_node = self.node(replicaof=f"127.0.0.1 {self.leader.port}")
        caught_up(self.leader, self.slow_node, self.fast_node)
        self.slow, self.fast = self.web(self.slow_node), self.web(self.fast_node)
        return self

    def visitor(self) -> "Browser":
        """A browser with a cookie that the slow follower can serve."""
        browser = Browser()
        browser.read(self.slow)
        self.catch_up()
        return browser

    def catch_up(self) -> None:
        caught_up(self.leader, self.slow_node, self.fast_node)

    @contextlib.contextmanager
    def lagging(self):
        """The slow follower receives no records, but can still forward commands."""
        self.catch_up()
        self.link.flowing.clear()
        try:
            yield
        finally:
            self.link.flowing.set()


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str

    def cookies(self) -> SimpleCookie:
        cookies = SimpleCookie()
        for line in self.headers.get_all("Set-Cookie", []):
            cookies.load(line)
        return cookies

    def messages(self) -> list[str]:
        assert self.status == 200, self.text
        return [html.unescape(item) for item in re.findall("<li>(.*?)</li>", self.text)]


class Browser:
    def __init__(self, cookies: dict[str, str] | None = None) -> None:
        self.cookies = dict(cookies or {})

    def copy(self) -> "Browser":
        return Browser(self.cookies)

    def request(self, port: int, method: str = "GET", path: str = "/", **form: str) -> Reply:
        headers = {"Cookie": "; ".join(map("=".join, self.cookies.items()))} if self.cookies else {}
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=REPLY_SECONDS)) as connection:
            connection.request(method, path, urlencode(form) or None, headers)
            response = connection.getresponse()
            return self.receive(Reply(response.status, response.headers, response.read().decode()))

    def receive(self, reply: Reply) -> Reply:
        for name, cookie in reply.cookies().items():
            if " 1970 " in cookie["expires"]:
                self.cookies.pop(name, None)
            else:
                self.cookies[name] = cookie.coded_value
        return reply

    def read(self, port: int) -> list[str]:
        return self.request(port).messages()

    def sign(self, port: int, message: str) -> Reply:
        reply = self.request(port, "POST", message=message)
        assert (reply.status, reply.headers["Location"]) == (303, "/"), reply.text
        return reply
