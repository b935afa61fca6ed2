"""A deposed primary takes back the keys of a void script in bounded memory, and serves its clients meanwhile."""

import contextlib

import pytest
from clusters import until
from harness.clusters.leaderless import start_members
from harness.clusters.live_members import fleet
from harness.clusters.void import fill_list, local_state, reset_peak, run_void
from harness.processes.memory import DEADLINE_SECONDS, status_mb

__all__ = ["fleet"]

pytestmark = pytest.mark.trefoil

LIST_MB = 24
LENGTH = LIST_MB * 1_000
KEYS = 2_500
SCRIPT = f"""
redis.call('LPOP', KEYS[1])
for i = 1, {KEYS} do redis.call('SET', KEYS[1] .. i, i) end
"""


def check_commands(node):
    """Commands with majority quorums, on the tainted key and on others."""
    with node.one(decode_responses=True) as client:
        assert client.llen("{void}") == LENGTH
        pipeline = client.pipeline(transaction=False)
        for at in range(20):
            pipeline.set(f"plain:{at}", at).get(f"plain:{at}")
        assert pipeline.execute() == [it for at in range(20) for it in (True, str(at))]
        assert client.pipeline().set("{void}other", 1).llen("{void}").delete("{void}other").execute() == [1, LENGTH, 1]
        values = {f"split:{at}": str(at) for at in range(20)}
        assert client.mset(values) and client.mget(values) == list(values.values())
        assert client.eval_ro("return redis.call('LLEN', KEYS[1])", 1, "{void}") == LENGTH
        assert client.xread({"{void}stream": "$"}, block=10) == []
        assert client.blpop("{void}empty", 0.01) is None


@pytest.mark.parametrize(("count", "options"), [(3, {}), (4, {"n": 3})], ids=["n-all", "n-3"])
def test_a_correction_streams_while_commands_are_forwarded(fleet, count, options):
    with contextlib.ExitStack() as stack:
        nodes, links = start_members(fleet, stack, count, r=2, w=2, **options)
        fill_list(nodes[0], "{void}", LIST_MB)
        until(lambda: all(it.info()["region_unsettled_keys"] == 0 for it in nodes), "stability", DEADLINE_SECONDS)
        with run_void(nodes, links, "{void}", SCRIPT) as old:
            assert local_state(old) == (1 + KEYS, LENGTH - 1)
            before = [reset_peak(it) for it in nodes]
            # At this rate the list takes minutes, which is far beyond the timeout of a request.
            for link in links.values():
                link.rate = 200_000

        until(lambda: "forwards its quorum commands" in str(old.ask("REPLICATION", "STATUS")), "the problem")
        check_commands(old)
        assert local_state(old)[1] == LENGTH - 1, "the correction was still on its way"

        for link in links.values():
            link.rate = 0
        until(lambda: local_state(old) == (1, LENGTH), "the correction", DEADLINE_SECONDS)
        growth = [status_mb(it, "VmHWM") - low for it, low in zip(nodes, before, strict=True)]
        assert max(growth) < LIST_MB * 2 // 3, growth
        until(lambda: "catching-up" not in str(old.ask("REPLICATION", "STATUS")), "the end of the problem")
