"""Every committed change reaches the consumers of the changes feed through `trefoil migrate`."""

import concurrent.futures
import json
import signal
import subprocess
import threading

import pytest
from clusters import node, until
from conftest import binary
from harness.clusters.proxies import Proxy
from harness.clusters.sharded import start_sharded
from harness.features.change_feeds import background, slots
from harness.features.migrations import LASTING, PATIENT, Tool, cleanup, cluster, command, migrate
from harness.workloads.every_value import connect

__all__ = ["cleanup", "cluster", "node"]

pytestmark = pytest.mark.trefoil

FEW = {"databases": 2}


def keys_in(text):
    events = [json.loads(line) for line in text.split("\n")[:-1]]
    return [event["key"] for event in events if event["key"].startswith("n:")]


def changes(one, *words):
    ran = subprocess.run([binary(), "changes", "-p", str(one.port), *words], capture_output=True, text=True, timeout=60)
    return ran.returncode, keys_in(ran.stdout), ran.stderr


def test_slots_move_through_every_mode_under_load(node, cluster, cleanup, tmp_path):
    old, written, stop = cluster("follower", **FEW), [], threading.Event()
    waits = {"leader_wait": 60_000, "forward_timeout": 120_000}
    proxy = Proxy(tmp_path, {"cluster": f"127.0.0.1:{old[0].port}", "peer_secret": "shared", **waits, **FEW})
    cleanup.callback(proxy.kill)
    until(lambda: proxy.ask("ACL SETUSER shop on >pw ~n:* ~stream +@all"), "a user")
    proxy.one(username="shop", password="pw", db=1).execute_command("CHANGES SLOT CREATE into INTO stream OWNER shop")
    proxy.ask("CHANGES SLOT CREATE exec")
    delivered, errors = tmp_path / "delivered", tmp_path / "errors"
    words = [binary(), "changes", "-p", proxy.port, "--follow", "--slot", "exec", "--exec", "cat"]
    words += ["--user", "shop", "--password", "pw"]
    consumer = cleanup.enter_context(background(words, delivered, errors))

    def write():
        client = connect(proxy)
        while not stop.wait(0.05):
            key = f"n:{len(written)}"
            client.run([["SET", key, 1], ["SET", f"hidden:{key}", 1, "PX", 300]])
            written.append(key)

    load = concurrent.futures.ThreadPoolExecutor(1).submit(write)
    cleanup.callback(stop.set)
    for mode in ["sharded", "shards", "leaderless", "regions", "alone"]:
        new = start_sharded(node, 2, 1, **LASTING, **FEW).running() if mode == "shards" else cluster(mode, **FEW)
        output = migrate(old[::-1], new, "--cutover", "--move-slots", *PATIENT)
        assert "slot exec continues" in output and "slot into continues" in output
        goal = len(written) + 5
        until(lambda goal=goal: len(written) > goal or load.done(), "further writes")
        for one in old:
            one.kill()
        old = new
        assert consumer.poll() is None, errors.read_text()
    stop.set()
    load.result()

    def appended():
        return [fields[b"key"].decode() for _, fields in new[0].one(db=1).xrange("stream")]

    until(lambda: written[-1] in appended() and written[-1] in keys_in(delivered.read_text()), "the last change")
    assert sorted(appended()) == sorted(written)
    assert set(keys_in(delivered.read_text())) == set(written)
    assert slots(new[0])["into"]["owner"] == b"shop"


def test_a_lagging_slot_stops_the_cutover_and_each_remedy_works(cluster, cleanup):
    old, new = cluster("alone"), cluster("alone")
    source, keys = old[0], [f"n:{at}" for at in range(50)]
    for words in ["read", "skipped", "stalled INTO stream", "quiet MATCH other:*"]:
        source.ask("CHANGES", "SLOT", "CREATE", *words.split())
    connect(source).run([["SET", key, 1] for key in ["stream", *keys]])
    hurried = ["--cutover", "--timeout", "0", "--max-pause", "500"]

    until(lambda: slots(source)["stalled"]["state"] == b"stalled", "a stalled slot")
    assert "feed slot stalled has not caught up (WRONGTYPE" in migrate(old, new, *hurried, code=1)
    source.ask("CHANGES SLOT DROP stalled")
    output = migrate(old, new, *hurried, "--skip-slot", "quiet", code=1)
    assert "--skip-slot read" in output and "pausing" not in output
    assert changes(source, "--slot", "read")[:2] == (0, keys)

    # An attempt that fails after it has moved the slots leaves none of them to the next.
    tool = Tool(cleanup, command(old, new, "--cutover", "--move-slots", "--skip-slot", "skipped", *PATIENT))
    tool.stop_in("fencing the source")
    tool.process.send_signal(signal.SIGCONT)
    until(lambda: sorted(slots(new[0])) == ["quiet", "read"], "the moved slots")
    tool.kill()
    assert "no feed slot read" in migrate(old, new, "--cutover", "--skip-slot", "skipped", *PATIENT)
    assert slots(new[0]) == {}

    for rest in (keys, []):
        code, found, errors = changes(source, "--slot", "skipped")
        assert (code, found) == (1, rest) and f"MIGRATED 127.0.0.1:{new[0].port}" in errors
