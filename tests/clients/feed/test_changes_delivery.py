"""`trefoil changes --exec` and `--webhook` acknowledge a batch only after its receiver has accepted it."""

import base64
import contextlib
import fcntl
import hmac
import itertools
import json
import re
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from clusters import until
from conftest import binary
from harness.features.change_feeds import Feed, background, lone, named, shared, slots, summary  # noqa: F401
from harness.processes.certificates import localhost_tls
from redis_servers import trefoil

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
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if len(body) > self.server.limit:
            self.wfile.write(b"HTTP/1.0 413 Large\r\n\r\n")
            return
        self.headers.set_payload(body.decode())
        self.server.requests.append((self.headers, json.loads(body)))
        answer = self.server.answers.pop(0) if self.server.answers else "204 Accepted"
        if answer == "hang":
            self.rfile.read()
        elif answer != "close":
            self.wfile.write(f"HTTP/1.0 {answer}\r\n\r\n".encode())

    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


@contextlib.contextmanager
def webhook(*answers, tls=None, limit=1 << 20):
    """Yields the URL and the requests of a server that gives these answers, and then accepts up to `limit` bytes."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.answers, server.requests, server.limit = list(answers), [], limit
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
    secrets = [b"o" * 24, b"n" * 32]
    (tmp_path / "secrets").write_bytes(b"".join(b"whsec_%s\n" % base64.b64encode(it) for it in secrets))
    headers += ["--webhook-secret-file", tmp_path / "secrets"]
    dated = "503 Down\r\nDate: Mon, 01 Jan 2001 00:00:00 GMT\r\nRetry-After: Mon, 01 Jan 2001 00:00:02 GMT"
    past = "503 Down\r\nRetry-After: Mon, 01 Jan 2001 00:00:02 GMT"
    with webhook("503 Down", past, "429 Slow\r\nRetry-After: 1", dated) as (url, requests):
        ran = trefoil(*words, "--webhook", url, "--batch-size", 60, *headers)
    assert (ran.returncode, ran.stdout, unacknowledged(lone)) == (0, "", []), ran.stderr
    assert [[event["key"] for event in body["events"]] for _, body in requests] == [KEYS[:60]] * 5 + [KEYS[60:]]
    assert re.findall("again in (.*)", ran.stderr) == ["100ms", "200ms", "1s", "2s"]
    sent, body = requests[0]
    assert (sent["Authorization"], sent["X-Source"], sent["Content-Type"]) == ("Bearer a:b", "shop", "application/json")
    assert (body, body["events"][0]["value"]) == (requests[2][1], "two\nlines")
    assert summary(Feed(lone, body["cursor"]).read())[0] == "set k60"
    assert [it["webhook-id"] == sent["webhook-id"] for it, _ in requests] == [True] * 5 + [False]
    assert requests[4][0]["webhook-timestamp"] > sent["webhook-timestamp"]
    for sent, _ in requests:
        signed = f"{sent['webhook-id']}.{sent['webhook-timestamp']}.{sent.get_payload()}".encode()
        expected = [b"v1," + base64.b64encode(hmac.digest(it, signed, "sha256")) for it in secrets]
        assert sent["webhook-signature"].encode().split() == expected


def test_batches_fit_the_webhooks_limit_and_keep_transactions_whole(lone, words):
    def deliver(*words, **limit):
        with webhook(**limit) as (url, requests):
            ran = trefoil(*words, "--webhook", url, "--attempts", 1)
        bodies = [body for _, body in requests]
        return ran, bodies, [event["key"] for body in bodies for event in body["events"]]

    # JSON needs six bytes for each of these.
    value, keys = "\1" * 2_000, [f"{{tag}}{number:03}" for number in range(120)]
    for at in range(0, len(keys), 3):
        lone.one().mset(dict.fromkeys(keys[at : at + 3], value))
    start = slots(lone)["s"]["cursor"].decode()
    ran, _, received = deliver(*words[:3], "--from", start, limit=512 << 10)
    assert (received, "answered" in ran.stderr) == (KEYS + keys, False)

    lone.ask("MSET", "huge", value * 5, "too", value * 5)
    ran, bodies, received = deliver(*words, limit=100_000)
    assert (ran.returncode, received, unacknowledged(lone)) == (1, KEYS + keys, ["huge", "too"])
    assert ran.stderr.count("halving") == 3 and 'key "huge" cannot be divided' in ran.stderr
    for body, following in itertools.pairwise(bodies):
        assert body["events"][-1]["tx"] != following["events"][0]["tx"]
        assert summary(Feed(lone, body["cursor"]).read())[0] == f"set {following['events'][0]['key']}"
    assert (deliver(*words, "--batch-bytes", 1)[2], unacknowledged(lone)) == (["huge", "too"], [])

    # The server sends all keys of a hash slot in one reply.
    ran, bodies, received = deliver(*words[:3], "--snapshot", "--match", "{tag}*", limit=400_000)
    cursors = [body["cursor"] for body in bodies]
    assert (ran.returncode, sorted(received), len(set(cursors))) == (0, keys, 4)
    assert ["~" in it for it in cursors] == [True, True, True, False]
    assert sorted(deliver(*words[:3], "--from", cursors[0], "--match", "{tag}*")[2]) == keys


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        ("400 Bad", "answered 400"),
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
            (["--webhook", url, "--webhook-secret-file", "/dev/null"], "openssl rand"),
            (["--exec", "cat", "--batch-bytes", 1], "cannot be used with"),
        ]:
            ran = trefoil(*words, *options)
            assert ran.returncode > 0 and message in ran.stderr, options
    assert (requests, unacknowledged(lone)) == ([], KEYS)
