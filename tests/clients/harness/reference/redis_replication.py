"""The state of replication links to and from a real Redis or Valkey, its Sentinel, and RDB downloads."""

import subprocess

from clusters import Node, pairs, until
from redis_servers import program


def reaches(server, state="streaming"):
    until(lambda: server.info().get("source_state") == state, f"the state {state}")


def is_up(server):
    return server.info().get("master_link_status") == "up"


def syncs(server):
    return [server.info("stats")[name] for name in ("sync_full", "sync_partial_ok")]


class Sentinel(Node):
    def words(self, options):
        lines = [
            f"port {self.port}",
            "bind 127.0.0.1",
            f"sentinel monitor old 127.0.0.1 {self.options['primary'].port} 1",
            "sentinel down-after-milliseconds old 2000",
            # Sentinel repeats a refused REPLICAOF after this time, and an aborted failover after twice as long.
            "sentinel failover-timeout old 5000",
            "sentinel parallel-syncs old 5",
        ]
        (self.folder / "sentinel.conf").write_text("\n".join(lines) + "\n")
        return [str(program(self.options.get("kind", "valkey"))), str(self.folder / "sentinel.conf"), "--sentinel"]

    def knows(self, server):
        rows = map(pairs, self.ask("SENTINEL", "REPLICAS", "old"))
        return any(row["port"] == str(server.port) and row["runid"] for row in rows)

    def count(self, event, server):
        return self.log.read_text().count(f"{event} slave 127.0.0.1:{server.port} ")


def download(server, option="--rdb"):
    """Returns the file, or the error that redis-cli has printed."""
    path = server.folder / "download.rdb"
    path.unlink(missing_ok=True)
    words = ["redis-cli", "-p", str(server.port), option, path]
    ran = subprocess.run(words, capture_output=True, text=True, timeout=90, check=False)
    assert path.exists() == (ran.returncode == 0), ran.stderr
    return path if ran.returncode == 0 else ran.stdout + ran.stderr


def saved(server, option="--rdb"):
    path = download(server, option)
    assert not isinstance(path, str), path
    return path
