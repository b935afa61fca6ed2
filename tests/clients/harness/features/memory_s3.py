"""A bucket in memory that speaks enough of the S3 and GCS protocols, and can deviate as real stores do."""

import base64
import bisect
import hashlib
import http.server
import os
import socket
import struct
import threading
import time
import urllib.parse
import zlib
from xml.sax.saxutils import escape

import pytest

PAGE = 1_000
CHECKSUM = "x-amz-checksum-sha256"
NO_CHECKSUM = b"<Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header is required</Message>"
STORE = "s3://backups/some prefix/cluster"
KEY, SECRET = "test-key", "test-secret"


def checksum(content):
    return base64.b64encode(hashlib.sha256(content).digest()).decode()


class Bucket(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.lock, self.names, self.contents = threading.Lock(), [], {}
        # The number of objects in all listings so far.
        self.listed = 0
        # The names of all successful writes, and the seconds that must pass between two to one name.
        self.writes, self.written_at, self.spacing = [], {}, 0
        # How a condition is treated: "honored", "ignored", or always answered with this status.
        self.creates = self.updates = "honored"
        # The form of a tag in replies, and the only form that matches in a condition.
        self.tag_sent = self.tag_wanted = '"{}"'
        # What replaces the reply to a successful conditional write: "reset", "close" or a status.
        self.lost_reply = None
        # Sees each GET and PUT first, with the lock held. False means status 403.
        self.admits = lambda _request, _name: True
        self.tls = None
        # With Object Lock, uploads need a checksum. Without it, they must have none, as in some older stores.
        self.has_object_lock = False
        # The checksum algorithm and the parts of each unfinished multipart upload.
        self.uploads = {}

    def get_request(self):
        connection, address = super().get_request()
        return (self.tls.wrap_socket(connection, server_side=True) if self.tls else connection), address

    def add_empty(self, names):
        with self.lock:
            self.names = sorted([*self.names, *names])

    def has(self, name):
        at = bisect.bisect_left(self.names, name)
        return self.names[at : at + 1] == [name]

    def store(self, name, content):
        if not self.has(name):
            bisect.insort(self.names, name)
        self.contents[name], self.written_at[name] = content, time.monotonic()
        self.writes.append(name)

    def tag(self, name):
        return str(zlib.crc32(self.contents.get(name, b"")) + 1)

    def page(self, prefix, after, delimiter):
        rows = []
        while len(rows) < PAGE:
            at = bisect.bisect_right(self.names, max(prefix, after))
            if at == len(self.names) or not self.names[at].startswith(prefix):
                return "".join(rows)
            after = self.names[at]
            folder, slash, _ = after.removeprefix(prefix).partition("/")
            if delimiter and slash:
                rows.append(f"<CommonPrefixes><Prefix>{escape(prefix + folder)}/</Prefix></CommonPrefixes>")
                after = f"{prefix}{folder}/~"
                continue
            self.listed += 1
            rows.append(
                f"<Contents><Key>{escape(after)}</Key><Size>{len(self.contents.get(after, b''))}</Size>"
                "<LastModified>2030-01-31T14:05:00.000Z</LastModified></Contents>"
            )
        return "".join(rows) + f"<NextContinuationToken>{escape(after)}</NextContinuationToken>"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def parse(self):
        url = urllib.parse.urlsplit(self.path)
        return urllib.parse.unquote(url.path[1:].partition("/")[2]), dict(urllib.parse.parse_qsl(url.query, True))

    def reply(self, code, body=b"", tag=""):
        self.send_response(code)
        self.send_header("ETag", self.server.tag_sent.format(tag))
        self.send_header("x-goog-generation", tag)
        if self.server.has_object_lock:
            self.send_header("x-amz-version-id", f"v{tag}")
            self.send_header(CHECKSUM, self.headers.get(CHECKSUM, ""))
        if self.server.tls:
            self.send_header("Connection", "close")
        self.send_header("Last-Modified", self.date_time_string())
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        (name, query), bucket = self.parse(), self.server
        with bucket.lock:
            if not bucket.admits(self, name):
                self.reply(403)
            elif "list-type" in query:
                after = query.get("continuation-token") or query.get("start-after", "")
                page = bucket.page(query["prefix"], after, "delimiter" in query)
                self.reply(200, f"<ListBucketResult>{page}</ListBucketResult>".encode())
            else:
                self.reply(200 if bucket.has(name) else 404, bucket.contents.get(name, b""), bucket.tag(name))

    def condition(self, name):
        """How the bucket treats this request's condition, if it has one, and whether that is true."""
        bucket, generation = self.server, self.headers["x-goog-if-generation-match"]
        if "If-None-Match" in self.headers or generation == "0":
            return bucket.creates, not bucket.has(name)
        if generation:
            return bucket.updates, generation == bucket.tag(name)
        if "If-Match" in self.headers:
            return bucket.updates, self.headers["If-Match"] == bucket.tag_wanted.format(bucket.tag(name))
        return None, True

    def do_PUT(self):
        (name, query), bucket = self.parse(), self.server
        content = self.rfile.read(int(self.headers["Content-Length"]))
        with bucket.lock:
            if len(content) < int(self.headers["Content-Length"]) or not bucket.admits(self, name):
                return self.reply(403)
            if self.headers[CHECKSUM] != (checksum(content) if bucket.has_object_lock else None):
                return self.reply(400, NO_CHECKSUM) if bucket.has_object_lock else self.reply(501)
            if name in bucket.written_at and time.monotonic() < bucket.written_at[name] + bucket.spacing:
                return self.reply(429)
            treatment, is_true = self.condition(name)
            if isinstance(treatment, int):
                return self.reply(treatment, b"<Code>InvalidArgument</Code>" if treatment == 400 else b"")
            if treatment == "honored" and not is_true:
                return self.reply(412)
            if "uploadId" in query:
                bucket.uploads[name][1][query["partNumber"]] = content
            else:
                bucket.store(name, content)
            return self.lose_reply() if treatment and bucket.lost_reply else self.reply(200, tag=bucket.tag(name))

    def lose_reply(self):
        self.close_connection = True
        if self.server.lost_reply == "reset":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.close()
        elif self.server.lost_reply != "close":
            self.reply(self.server.lost_reply)

    def remove(self, name):
        with self.server.lock:
            if self.server.contents.pop(name, None) is not None:
                self.server.names.remove(name)

    def do_DELETE(self):
        name, query = self.parse()
        if "uploadId" in query:
            del self.server.uploads[name]
        else:
            self.remove(name)
        self.reply(204)

    def do_POST(self):
        """The start or end of a multipart upload. Like some real stores, the bucket lacks DeleteObjects."""
        (name, query), bucket = self.parse(), self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if "uploads" in query:
            bucket.uploads[name] = self.headers["x-amz-checksum-algorithm"], {}
            return self.reply(200, b"<Result><UploadId>1</UploadId></Result>")
        if "uploadId" in query:
            algorithm, parts = bucket.uploads.pop(name)
            if bucket.has_object_lock and not (algorithm and all(checksum(it) in body for it in parts.values())):
                return self.reply(400)
            with bucket.lock:
                bucket.store(name, b"".join(parts.values()))
            return self.reply(200, b"<Result><ETag>1</ETag></Result>")
        return self.reply(501, b"<Code>NotImplemented</Code>")


@pytest.fixture(autouse=True)
def without_the_users_cloud_settings(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "SERVICE_ACCOUNT")) or name.upper().endswith("_PROXY"):
            monkeypatch.delenv(name)


def use_endpoint(monkeypatch, port):
    """With explicit keys, the client never asks a metadata service for any."""
    settings = {"ACCESS_KEY_ID": KEY, "SECRET_ACCESS_KEY": SECRET, "ENDPOINT": f"http://127.0.0.1:{port}"}
    for name, value in {**settings, "ALLOW_HTTP": "true", "REGION": "us-east-1"}.items():
        monkeypatch.setenv(f"AWS_{name}", value)


@pytest.fixture
def bucket(monkeypatch):
    with Bucket() as bucket:
        use_endpoint(monkeypatch, bucket.server_port)
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        yield bucket
        bucket.shutdown()
