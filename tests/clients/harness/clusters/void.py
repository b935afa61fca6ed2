"""Makes a leaderless primary run a script that is then voided."""

import contextlib
import os
import pathlib

import pytest
import redis
from clusters import until

from harness.clusters.leaderless import primary_of
from harness.processes.memory import status_mb

# It logs only after it has been found slow and started again, so it needs no further admission.
HOLD = """
local function spin(seconds) local at = os.clock() while os.clock() < at + seconds do end end
spin(0.3) redis.log(redis.LOG_WARNING, 'holding ' .. ARGV[1]) spin(2)
"""


@contextlib.contextmanager
def run_void(nodes, links, key, script):
    """Yields the primary that has run the script on `key`. It is deposed, and cut off until the block ends."""
    until(lambda: nodes[0].ask("EVAL", "redis.call('DEL', KEYS[1]) return 1", 1, f"{key}:elect"), "a primary")
    old = primary_of(nodes)
    new = next(it for it in nodes if it is not old)
    severed = [link for pair, link in links.items() if nodes.index(old) in pair]
    mark = f"script {old.log_tail().count('holding')} on {key}"
    with old.one(socket_timeout=120) as client:
        client.connection.send_command("EVAL", HOLD + script, 1, key, mark)
        until(lambda: f"holding {mark}" in old.log_tail(), "the script")
        for link in severed:
            link.sever()
        until(lambda: new.ask("EVAL", "return 1", 1, key), "a new primary")
        with pytest.raises(redis.ResponseError, match="UNKNOWN"):
            client.connection.read_response()
    yield old
    for link in severed:
        link.mend()


def local_state(node, key="{void}"):
    """The number of keys with the tag of `key`, and the length of that list, in the node's own copy."""
    with node.one() as client:
        client.execute_command("CONSISTENCY", "R", 1, "W", 1)
        return client.execute_command("CLUSTER", "COUNTKEYSINSLOT", redis.crc.key_slot(key.encode())), client.llen(key)


def fill_list(node, key, megabytes):
    with node.one() as client:
        for _ in range(megabytes * 4):
            client.rpush(key, *(os.urandom(1_000) for _ in range(250)))


def reset_peak(node):
    """Lowers the peak of the node's resident memory to the current amount, and returns that in MB."""
    pathlib.Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    return status_mb(node, "VmHWM")
