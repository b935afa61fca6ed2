"""How a browser gets into the console: by the printed address, through a proxy, and over TLS."""

import contextlib
import http.client
import http.server
import os
import pty
import re
import subprocess
import threading
from collections.abc import Iterator

import pytest
import redis
from conftest import binary, free_port
from harness.clients.browser import SECONDS, browser, page  # noqa: F401
from harness.clusters.live_members import trefoil
from harness.clusters.status_api import get, token, world  # noqa: F401
from harness.processes.certificates import localhost_tls
from playwright.sync_api import expect

pytestmark = pytest.mark.trefoil


@contextlib.contextmanager
def on_a_terminal(*words: object) -> Iterator[str]:
    """Runs a node whose output is a terminal, and yields the URL in its `ready` line."""
    ours, theirs = pty.openpty()
    process = subprocess.Popen([binary(), "server", *map(str, words)], stdout=theirs, stderr=subprocess.DEVNULL)
    os.close(theirs)
    try:
        with open(ours) as terminal:
            yield re.fullmatch(r"ready \S+ (\S+)\s*", terminal.readline())[1]
    finally:
        process.terminate()
        process.wait(60)


@contextlib.contextmanager
def signing_proxy(upstream: str) -> Iterator[str]:
    """Like nginx's proxy_pass, it rewrites Host and adds no header. It admits only those who have been to /sign-in."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            code, headers, body = 403, [], b""
            if self.path == "/sign-in":
                code, headers = 302, [("Set-Cookie", "session=1; HttpOnly"), ("Location", "/")]
            elif self.headers["Cookie"] == "session=1":
                with contextlib.closing(http.client.HTTPConnection(upstream, timeout=SECONDS)) as connection:
                    connection.request("GET", self.path, headers={**self.headers, "Host": upstream})
                    response = connection.getresponse()
                    code, headers, body = response.status, response.getheaders(), response.read()
            with contextlib.suppress(ConnectionError):
                self.send_response_only(code)
                for name, value in headers:
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

    with http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def log_in(page, password: str) -> None:
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()


def expect_value(page) -> None:
    page.get_by_role("link", name="Keys", exact=True).click()
    page.locator("#keys-data").get_by_role("link", name="greeting").click()
    expect(page.locator("#key-data")).to_contain_text("private")


def test_the_printed_address_shows_data_and_a_proxy_alone_does_not(page, tmp_path):
    port, address = free_port(), f"127.0.0.1:{free_port()}"
    options = ["--port", port, "--http", address, "--peer", "off", "--data-dir", tmp_path / "data", "--threads", 1]
    with on_a_terminal(*options) as url, signing_proxy(address) as front, redis.Redis(port=port) as client:
        client.set("greeting", "private")
        assert trefoil("console", "-p", port).strip() == url
        page.goto(url)
        expect_value(page)
        assert "token" not in page.url
        with contextlib.closing(page.context.new_page()) as tab:
            tab.goto(page.url)
            expect(tab.locator("#key-data")).to_contain_text("private")

        page.goto(f"{front}/sign-in#key?name=greeting")
        expect(page.locator("#key-data")).to_contain_text(f"trefoil console --port {port}")
        assert "private" not in page.content()
        # Only the fragment changes, so the page is not loaded again.
        page.goto(url.replace(f"http://{address}", front))
        expect_value(page)

        client.config_set("requirepass", "sesame")
        with page.expect_response(lambda it: it.status == 401) as refusal:
            page.reload()
        # This scheme would open the browser's own dialog.
        assert "Basic" not in refusal.value.headers["www-authenticate"]
        log_in(page, "sesame")
        expect_value(page)


def test_a_tls_only_node_takes_a_password_only_over_tls(browser, world, tmp_path):
    tls = localhost_tls(tmp_path)
    node = world.add(**tls)
    with node.one() as client:
        client.set("greeting", "private")
    secret = token(node)
    assert get(node, "/api/status")[0] == 200 and secret not in node.log.read_text()
    node.kill()

    port = node.options["http"].split(":")[1]
    options = [word for name, value in tls.items() for word in ("--" + name.replace("_", "-"), value)]
    options += ["--port", 0, "--http", node.options["http"], "--peer", "off", "--data-dir", node.data, "--threads", 1]
    secure = redis.Redis("localhost", tls["tls_port"], ssl=True, ssl_ca_certs=tls["tls_cert_file"])
    with on_a_terminal(*options) as url, secure, browser.new_context(ignore_https_errors=True) as context:
        assert url.startswith(f"https://127.0.0.1:{port}/#token=") and secret not in url
        assert [get(node, f"/api/{it}")[0] for it in ("targets", "status", "keys")] == [200, 403, 403]
        secure.config_set("requirepass", "sesame")
        for route in ("targets", "nodes", "status", "lag-history", "keys"):
            for login in (None, ":sesame", ":wrong"):
                code, headers, body = get(node, f"/api/{route}", login)
                assert code == 403 and "WWW-Authenticate" not in headers and "https://" in body
        assert secure.acl_log() == []
        assert {get(node, it)[0] for it in ("/livez", "/readyz", "/healthz", "/primary", "/metrics")} == {200}
        assert trefoil("healthcheck", node.options["http"]).startswith("ok")

        page = context.new_page()
        page.set_default_timeout(SECONDS * 1000)
        page.goto(f"http://localhost:{port}/#keys")
        assert page.url == f"https://localhost:{port}/#keys"
        log_in(page, "sesame")
        expect_value(page)
