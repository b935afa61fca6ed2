"""A bucket in memory that speaks enough of the S3 protocol for tests with very many objects."""

import bisect
import hashlib
import http.server
import threading
import urllib.parse
from xml.sax.saxutils import escape

PAGE = 1_000


class Bucket(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.lock, self.names, self.contents = threading.Lock(), [], {}
        # The number of objects in all listings so far.
        self.listed = 0

    def add_empty(self, names):
        with self.lock:
            self.names = sorted([*self.names, *names])

    def has(self, name):
        at = bisect.bisect_left(self.names, name)
        return self.names[at : at + 1] == [name]

    def tag(self, name):
        return f'"{hashlib.sha1(self.contents.get(name, b"")).hexdigest()}"'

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
        return urllib.parse.unquote(url.path[1:].partition("/")[2]), dict(urllib.parse.parse_qsl(url.query))

    def reply(self, code, body=b"", tag='""'):
        self.send_response(code)
        self.send_header("ETag", tag)
        self.send_header("Last-Modified", self.date_time_string())
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        (name, query), bucket = self.parse(), self.server
        with bucket.lock:
            if "list-type" in query:
                after = query.get("continuation-token") or query.get("start-after", "")
                page = bucket.page(query["prefix"], after, "delimiter" in query)
                self.reply(200, f"<ListBucketResult>{page}</ListBucketResult>".encode())
            else:
                self.reply(200 if bucket.has(name) else 404, bucket.contents.get(name, b""), bucket.tag(name))

    def do_PUT(self):
        (name, _), bucket = self.parse(), self.server
        content = self.rfile.read(int(self.headers["Content-Length"]))
        with bucket.lock:
            exists, tag = bucket.has(name), bucket.tag(name)
            if (exists and "If-None-Match" in self.headers) or self.headers.get("If-Match", tag) != tag:
                return self.reply(412)
            if not exists:
                bisect.insort(bucket.names, name)
            bucket.contents[name] = content
            return self.reply(200, tag=bucket.tag(name))
