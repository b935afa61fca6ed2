"""How long others wait while one client works on a collection of millions.

    SERVER_UNDER_TEST=target/dist/trefoil python tests/clients/big_values.py --elements 10000000 --only set

For each command a collection is made, then the command runs while other connections read and write keys of their own,
half of them beside the collection (in its stripe), half elsewhere. Connections are spread over the workers, so of each
half the luckiest one tells what is locked, and the unluckiest one what a busy thread costs:

    command   the command itself
    stripe    a key beside the collection, from a worker that has nothing else to do
    thread    any key, from the worker that runs the command
    all       any key, from any worker: what runs alone

All in milliseconds, the longest of each. `--snapshot` compares the 99th percentile of others' latencies while a
snapshot is taken with that before.
"""

import argparse
import multiprocessing
import pathlib
import selectors
import socket
import sys
import tempfile
import time

from conftest import Server

PROBES = 8
EVERY_SECONDS = 0.000125
CHUNK = 1_000


def encoded(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Connection:
    """RESP by hand: replies of hundreds of megabytes are passed over, not parsed."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def first_line(self, *words):
        """Seconds until the reply begins, and its first line; the rest is read."""
        begun = time.perf_counter()
        # A PING behind it marks the end.
        self.socket.sendall(encoded(*words) + encoded("ECHO", "that was all"))
        reply = self.socket.recv(1 << 20)
        took, line, tail = time.perf_counter() - begun, reply.split(b"\r\n", 1)[0], reply
        while not tail.endswith(b"that was all\r\n"):
            tail = tail[-20:] + self.socket.recv(1 << 20)
        return took, line


def probe(port, over, results):
    """Asks on all connections again and again, and keeps all latencies."""
    selector, taken, begun = selectors.DefaultSelector(), [], []
    for nth in range(PROBES):
        connection = Connection(port)
        key = f"{{big}}:{nth}" if nth < PROBES // 2 else f"elsewhere:{nth}"
        selector.register(connection.socket, selectors.EVENT_READ, (nth, connection.socket, key))
        taken.append([])
        begun.append(None)
    due, nth_request = time.perf_counter(), 0
    entries = [key.data for key in selector.get_map().values()]
    while not over.is_set():
        now = time.perf_counter()
        if now >= due:
            due, nth_request = now + EVERY_SECONDS, nth_request + 1
            nth, stream, key = entries[nth_request % PROBES]
            if begun[nth] is None:
                begun[nth] = time.perf_counter()
                is_write = nth_request // PROBES % 2
                stream.sendall(encoded("SET", key, "value") if is_write else encoded("GET", key))
        for ready, _ in selector.select(max(0, due - time.perf_counter())):
            nth, stream, _ = ready.data
            stream.recv(4096)
            taken[nth].append(time.perf_counter() - begun[nth])
            begun[nth] = None
    now = time.perf_counter()
    for nth, since in enumerate(begun):
        if since is not None:
            taken[nth].append(now - since)
    results.send(taken)


class Others:
    """Clients with keys of their own."""

    def __init__(self, port):
        self.over = multiprocessing.Event()
        self.results, theirs = multiprocessing.Pipe()
        self.process = multiprocessing.Process(target=probe, args=(port, self.over, theirs), daemon=True)
        self.process.start()
        time.sleep(0.2)

    def latencies(self):
        time.sleep(0.05)
        self.over.set()
        taken = self.results.recv()
        self.process.join()
        return taken


def fill(connection, kind, key, elements, padding=b""):
    """Makes a collection of so many elements."""
    adds = {"list": "RPUSH", "set": "SADD", "hash": "HSET", "zset": "ZADD"}
    connection.socket.sendall(encoded("DEL", key))
    connection.socket.recv(64)
    for start in range(0, elements, CHUNK):
        words = [adds[kind], key]
        for number in range(start, min(start + CHUNK, elements)):
            name = b"element:%08d%s" % (number, padding)
            words += {"hash": [name, b"value"], "zset": [b"%d" % number, name]}.get(kind, [name])
        connection.socket.sendall(encoded(*words))
        connection.socket.recv(64)


B = "{big}"
HALF = "half"
COMMANDS = {
    "list": [
        ("LRANGE", B, 0, -1), ("LPOS", B, "none"), ("LREM", B, 0, "none"), ("LINSERT", B, "BEFORE", "none", "x"),
        ("LTRIM", B, 10, HALF), ("SORT", B, "ALPHA", "LIMIT", 0, 10),
    ],
    "set": [
        ("SMEMBERS", B), ("SUNIONSTORE", "{big}2", B, "{big}3"), ("SINTERSTORE", "{big}2", B, B),
        ("SRANDMEMBER", B, 100_000), ("SPOP", B, 100_000),
    ],
    "hash": [("HGETALL", B), ("HLEN", B)],
    "zset": [
        ("ZRANGE", B, 0, -1), ("ZRANGESTORE", "{big}2", B, 0, -1), ("ZUNIONSTORE", "{big}2", 1, B),
        ("ZCOUNT", B, 10, HALF), ("ZREMRANGEBYRANK", B, 10, HALF),
    ],
}
ALL = [
    ("COPY", B, "{big}2", "REPLACE"), ("DEL", "{big}2"), ("DUMP", B), ("RENAME", B, "{big}2"), ("RENAME", "{big}2", B),
    ("EXPIRE", B, 1000), ("UNLINK", B),
]


def milliseconds(seconds):
    return f"{seconds * 1000:9.2f}"


def measure(server, kind, elements, only):
    connection = Connection(server.port)
    fill(connection, kind, B, elements)
    print(f"\n{kind} of {elements:,}{'command':>29}{'stripe':>10}{'thread':>10}{'all':>10}", flush=True)
    for words in COMMANDS[kind] + ALL:
        if only and words[0].lower() != only:
            continue
        words = [elements // 2 if word == HALF else word for word in words]
        others = Others(server.port)
        took, line = connection.first_line(*words)
        # What it left behind is cleared away meanwhile.
        time.sleep(0.3)
        taken = [max(latencies, default=0) for latencies in others.latencies()]
        beside, elsewhere = taken[: PROBES // 2], taken[PROBES // 2 :]
        shown = " ".join(map(str, words))[:34]
        figures = "".join(map(milliseconds, [took, min(beside), max(elsewhere), min(elsewhere)]))
        print(f"{shown:34}{figures}  {line[:40].decode(errors='replace')}", flush=True)


def percentile(taken, share):
    latencies = sorted(latency for of_one in taken for latency in of_one)
    return latencies[int(len(latencies) * share)]


def measure_snapshot(server, kind, elements, rounds):
    connection = Connection(server.port)
    fill(connection, kind, B, elements)
    for _ in range(rounds):
        others = Others(server.port)
        time.sleep(3)
        before = others.latencies()
        others = Others(server.port)
        begun = time.perf_counter()
        connection.first_line("BGSAVE")
        while b"rdb_bgsave_in_progress:1" in info(connection):
            time.sleep(0.05)
        took, during = time.perf_counter() - begun, others.latencies()
        figures = [milliseconds(percentile(taken, share)) for taken in (before, during) for share in (0.5, 0.99, 0.999)]
        print(f"snapshot of a {kind} of {elements:,} in {took:.1f} s; p50, p99, p99.9 before and during:", *figures, flush=True)


def info(connection):
    connection.socket.sendall(encoded("INFO", "persistence"))
    return connection.socket.recv(1 << 16)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--only", nargs="*", default=list(COMMANDS), choices=list(COMMANDS))
    parser.add_argument("--command", type=str.lower)
    parser.add_argument("--snapshot", type=int, default=0, metavar="ROUNDS")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for kind in options.only:
            path = pathlib.Path(folder) / kind
            path.mkdir()
            server = Server(path, {"threads": 2})
            try:
                if options.snapshot:
                    measure_snapshot(server, kind, options.elements, options.snapshot)
                else:
                    measure(server, kind, options.elements, options.command)
            finally:
                server.kill()


if __name__ == "__main__":
    sys.exit(main())
