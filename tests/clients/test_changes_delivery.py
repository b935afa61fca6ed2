"""`trefoil changes --exec` and `--webhook` acknowledge a batch only after its receiver has accepted it."""

import contextlib
import fcntl
import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from certificates import localhost_tls
from change_feeds import Feed, background, named, summary
from clusters import until
from conftest import binary
from redis_servers import trefoil
from test_changes import lone, shared  # noqa: F401

pytestmark = pytest.mark.trefoil

KEYS = [f"k{number}" for number in range(100)]


@pytest.fixture
def words(lone, monkeypatch):
    """The arguments that consume a slot with one event for each of KEYS."""
    monkeypatch.setenv("NO_PROXY", "127.0.0.1,localhost")
    lone.ask("CHANGES", "SLOT", "CREATE", "s")
    with lone.one() as client:
        for key in KEYS:
            client.set(key, "two\nlines")
    return ["changes", "-p", lone.port, "--slot", "s"]


def unacknowledged(server):
    return [named(event)["key"].decode() for event in server.ask("CHANGES", "READ", "SLOT", "s")[1]]


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.requests.append((self.headers, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
        answer = self.server.answers.pop(0) if self.server.answers else "204 Accepted"
        if answer == "hang":
            self.rfile.read()
        elif answer != "close":
            self.wfile.write(f"HTTP/1.0 {answer}\r\n\r\n".encode())

    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


@contextlib.contextmanager
def webhook(*answers, tls=None):
    """Yields the URL and the requests of a server that gives these answers, and then accepts everything."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.answers, server.requests = list(answers), []
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"{'https://localhost' if tls else 'http://127.0.0.1'}:{server.server_port}/secret", server.requests
        finally:
            server.shutdown()


def test_a_webhook_gets_a_refused_batch_again(lone, words, tmp_path):
    (tmp_path / "headers").write_text("Authorization: Bearer a:b\n\n")
    headers = ["--header", f"@{tmp_path}/headers", "--header", "X-Source: shop"]
    with webhook("503 Down", "429 Slow\r\nRetry-After: 1") as (url, requests):
        ran = trefoil(*words, "--webhook", url, "--batch-size", 60, *headers)
    assert (ran.returncode, ran.stdout, unacknowledged(lone)) == (0, "", []), ran.stderr
    assert [[event["key"] for event in body["events"]] for _, body in requests] == [KEYS[:60]] * 3 + [KEYS[60:]]
    assert "again in 100ms" in ran.stderr and "again in 1s" in ran.stderr
    sent, body = requests[0]
    assert (sent["Authorization"], sent["X-Source"], sent["Content-Type"]) == ("Bearer a:b", "shop", "application/json")
    assert (body, body["events"][0]["value"]) == (requests[2][1], "two\nlines")
    assert summary(Feed(lone, body["cursor"]).read())[0] == "set k60"


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        ("400 Bad", "answered 400"),
        ("413 Large", "--batch-size"),
        ("302 Found\r\nLocation: /login", "redirects are not followed"),
        ("200 Truncated\r\nContent-Length: 5", "the webhook failed"),
        ("close", "the webhook failed"),
        ("hang", "--timeout"),
    ],
)
def test_only_a_complete_2xx_response_accepts_a_batch(lone, words, answer, message):
    with webhook(answer) as (url, _):
        ran = trefoil(*words, "--webhook", url, "--attempts", 1, "--timeout", 1 if answer == "hang" else 50)
    assert (ran.returncode, unacknowledged(lone)) == (1, KEYS)
    assert message in ran.stderr and "secret" not in ran.stderr


def test_https_needs_a_trusted_certificate(lone, words, tmp_path, monkeypatch):
    files, tls = localhost_tls(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files["tls_cert_file"], files["tls_key_file"])
    with webhook(tls=tls) as (url, requests):
        assert "certificate" in trefoil(*words, "--webhook", url, "--attempts", 1).stderr
        monkeypatch.setenv("SSL_CERT_FILE", str(files["tls_cert_file"]))
        assert trefoil(*words, "--webhook", url).returncode == 0
    assert (len(requests), unacknowledged(lone)) == (1, [])


def test_a_signal_acknowledges_only_the_accepted_batches(lone, words, tmp_path):
    log, options = tmp_path / "log", ["--follow", "--batch-size", 60, "--exec", "grep -q '\"k0\"'"]
    with background([binary(), *words, *options], log, log) as process:
        until(lambda: "exit status: 1; sending the batch again in 200ms" in log.read_text(), "two failures")
        assert unacknowledged(lone) == KEYS[60:]
        process.terminate()
        assert process.wait(60) == 0
    ran = trefoil(*words, "--exec", "cat")
    assert [json.loads(line)["key"] for line in ran.stdout.splitlines()] == KEYS[60:]
    assert trefoil(*words, "--exec", "false").returncode == 0, "an empty batch runs no command"


def test_a_timeout_kills_the_children_of_a_command_that_reads_nothing(lone, words, tmp_path):
    lone.ask("SET", "large", "x" * (1 << 20))
    with (tmp_path / "lock").open("w") as lock:
        ran = trefoil(*words, "--exec", f"flock {lock.name} sleep 300; true", "--timeout", 1, "--attempts", 1)
        until(lambda: not fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB), "a released lock")
    assert (ran.returncode, unacknowledged(lone)) == (1, [*KEYS, "large"])
    assert "--timeout" in ran.stderr


def test_mistakes_cost_no_events(lone, words):
    with webhook() as (url, requests):
        for options, message in [
            (["--exec", " "], "is empty"),
            (["--exec", "./absent", "--attempts", 2], "127; giving up after attempt 2"),
            (["--exec", "kill -9 $$", "--attempts", 1], "SIGKILL"),
            (["--exec", "cat", "--webhook", url], "cannot be used with"),
            (["--exec", "cat", "--header", "a:b"], "cannot be used with"),
            (["--timeout", 5], "--exec"),
            (["--webhook", url.removeprefix("http://")], "http://"),
            (["--webhook", url, "--header", "token"], "NAME:VALUE"),
        ]:
            ran = trefoil(*words, *options)
            assert ran.returncode > 0 and message in ran.stderr, options
    assert (requests, unacknowledged(lone)) == ([], KEYS)
