"""Backups in a local SeaweedFS, through a proxy that can fail in the middle of an upload."""

import contextlib
import http.server
import json
import random
import socket
import subprocess
import threading
import urllib.request
from pathlib import Path

import pytest
import tools
from clusters import (
    SlowLink,
    hang_up,
    node,  # noqa: F401
    until,
)
from conftest import binary, free_port
from harness.clusters.topologies import status
from harness.features.backups import archived, archiving, backup, listing, refusal, restored, search
from harness.features.memory_s3 import KEY, SECRET, STORE, bucket, use_endpoint, without_the_users_cloud_settings  # noqa: F401

pytestmark = pytest.mark.trefoil


class FailingLink(SlowLink):
    """Goes down once `budget` more bytes have been uploaded."""

    budget = float("inf")
    # Every connection breaks after it has uploaded this much.
    connection_budget = float("inf")

    def pump(self, source, sink, is_download):
        allowance = float("inf") if is_download else self.connection_budget
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and (allowance := allowance - len(data)) >= 0:
                self.budget -= 0 if is_download else len(data)
                if self.budget < 0:
                    self.budget = float("inf")
                    self.sever()
                sink.sendall(data)
        hang_up(source, sink)


def start_seaweedfs(folder, ports):
    weed = tools.program("weed")
    identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    words = [weed, "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    words += ["-master.peers=none", "-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]
    words += [
        "-s3",
        "-s3.config=s3.json",
        "-s3.port.iceberg=0",
        "-s3.localSocket=s3.sock",
        "-filer.localSocket=filer.sock",
    ]
    for name, port in ports.items():
        words += [f"-{name}.port={port}", f"-{name}.port.grpc={free_port()}"]
    with (folder / "weed.log").open("wb") as log:
        return subprocess.Popen(words, cwd=folder, env={"HOME": str(folder)}, stdout=log, stderr=log)


@pytest.fixture
def link(tmp_path, monkeypatch):
    """The link to a new S3 server."""
    tools.require("seaweedfs")
    folder, link = tmp_path / "seaweedfs", FailingLink(0)
    folder.mkdir()
    use_endpoint(monkeypatch, link.port)
    ports = {name: free_port() for name in ("master", "volume", "filer", "s3")}
    link.target, process = ports["s3"], start_seaweedfs(folder, ports)
    try:
        until(lambda: socket.create_connection(("127.0.0.1", ports["s3"])), "the S3 server", seconds=90).close()
        bucket = urllib.request.Request(f"http://127.0.0.1:{ports['filer']}/buckets/backups/", method="POST")
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(bucket, timeout=30).close()
        yield link
    finally:
        link.close()
        process.kill()
        process.wait()


def test_a_flushall_is_undone_despite_outages_in_mid_upload(tmp_path, link, node, monkeypatch):
    server = node(**archiving(STORE), backup_late_after=500)
    archived(server)
    client, rng = server.one(), random.Random(1)
    values = {f"key:{at}": rng.randbytes(500_000) for at in range(20)}

    link.budget = 200_000
    client.mset(values)
    until(lambda: link.is_severed and "log archiving is late" in status(server))
    assert client.set("during", "the outage")
    link.mend()
    archived(server)

    for is_killed in (True, False):
        # The third chunk of 4 MiB starts only when the first is stored.
        link.budget = 9_000_000
        with subprocess.Popen([binary(), "backup", "create", "-p", str(server.port), "--to", STORE]) as create:
            until(lambda: link.is_severed, seconds=60)
            if is_killed:
                create.kill()
                create.wait()
            link.mend()
            assert create.wait(60) == (-9 if is_killed else 0)
        states = [row["state"] for row in listing(STORE)["backups"]]
        assert states == ["complete"] * (1 if is_killed else 2) + ["unfinished"]

    client.flushall()
    archived(server)
    point = ["--before", search(STORE, "--flushes")[0]["position"]]
    with restored(tmp_path, STORE, *point, "--backup", listing(STORE)["backups"][0]["backup"]) as copy:
        assert copy.one().mget(*values, "during") == [*values.values(), b"the outage"]
    assert "Deleted backup" in backup("prune", "--from", STORE, "--keep", "0s")
    assert len(listing(STORE)["backups"]) == 2
    backup("verify", "--from", STORE)
    backup("undo", "--from", STORE, *point, "-p", server.port, "--match", "*")
    assert client.mget(*values, "during") == [*values.values(), b"the outage"]

    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "403" in refusal("list", "--from", STORE)


def test_a_value_that_no_single_request_can_carry_is_archived(tmp_path, link, node):
    link.connection_budget = 8_000_000
    server, value = node(**archiving(STORE)), random.Random(1).randbytes(40_000_000)
    archived(server)
    server.ask("SET", "large", value)
    server.ask("SET", "after", 1)
    archived(server)
    assert len(listing(STORE)["backups"]) == 1
    with restored(tmp_path, STORE) as copy:
        assert copy.ask("MGET", "large", "after") == [value, b"1"]


def test_a_restored_node_archives_to_the_bucket_that_it_came_from(link, node):
    for count in (1, 2, 3):
        server = node(**archiving(STORE), **({"restore_from": f"{STORE}/"} if count > 1 else {}))
        assert server.ask("INCRBY", "starts", 1) == count
        archived(server)
        server.kill()
    assert [it["state"] for it in listing(STORE)["clusters"]] == ["available", "available", "default"]


def test_the_store_refuses_an_outdated_conditional_write(link, node):
    servers = [node() for _ in range(4)]
    creates = [subprocess.Popen([binary(), "backup", "create", "-p", str(it.port), "--to", STORE]) for it in servers]
    assert sorted(create.wait(120) for create in creates) == [0, 1, 1, 1]


def test_a_store_without_conditional_writes_still_works(tmp_path, bucket, node, monkeypatch):
    monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
    server = node(**archiving(STORE))
    archived(server)
    server.ask("SET", "key", 1)
    archived(server)
    assert server.says("has no conditional writes")
    with restored(tmp_path, STORE) as copy:
        assert copy.ask("GET", "key") == b"1"


def peak_memory(server):
    return int(Path(f"/proc/{server.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) << 10


def test_half_a_million_objects_cost_the_archiver_little_memory_and_no_listing(bucket, node):
    server = node(threads=1)
    server.ask("SET", "key", 1)
    without_archiver, cluster = peak_memory(server), server.info()["trefoil_cluster"]
    # Eight shards have each archived a week of an earlier epoch.
    segments = [f"{0:06}-{lsn:015}-{0:06}-{lsn + 1:015}-{lsn + 1}-{lsn + 1}" for lsn in range(1, 62_501)]
    bucket.add_empty(f"old/log/{cluster}-{shard}/{name}" for shard in range(8) for name in segments)
    server.terminate()
    server.options |= archiving("s3://backups/old")
    server.restart()
    # The first start lists the node's own stream, and the pruning does so again after the base backup.
    until(lambda: bucket.listed >= 2 * len(segments), "both listings", seconds=240)
    archived(server)
    extra = peak_memory(server) - without_archiver
    print(f"extra memory: {extra} bytes")
    assert extra < 32_000_000

    server.terminate()
    bucket.listed = 0
    server.restart()
    server.ask("SET", "key", 2)
    archived(server)
    assert bucket.listed < 100


@pytest.mark.parametrize("scheme", ["gs", "az"])
def test_google_and_azure_urls_reach_the_configured_endpoint(monkeypatch, scheme):
    paths = []

    class Forbidding(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.send_error(403)

    with http.server.HTTPServer(("127.0.0.1", 0), Forbidding) as server:
        endpoint = f"http://127.0.0.1:{server.server_port}"
        account = dict.fromkeys(["client_email", "private_key", "private_key_id"], "test")
        for name, value in {
            "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account | {"gcs_base_url": endpoint, "disable_oauth": True}),
            "GOOGLE_ALLOW_HTTP": "true",
            "AZURE_STORAGE_ENDPOINT": endpoint,
            "AZURE_STORAGE_ACCOUNT_NAME": "test",
            "AZURE_STORAGE_ACCOUNT_KEY": "dGVzdA==",
            "AZURE_ALLOW_HTTP": "true",
        }.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert "403" in refusal("list", "--from", f"{scheme}://bucket/cluster")
    assert paths[0].replace("%2F", "/") == "/bucket/cluster/restored/list"
