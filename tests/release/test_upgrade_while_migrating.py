"""Nodes are upgraded from the previous release while they follow a Valkey server that takes writes."""

import pytest
from clusters import until
from harness.clusters.live_members import fleet  # noqa: F401
from redis_servers import assert_same_data, populate, start_redis, writing  # noqa: F401
from releases import new, old  # noqa: F401
from upgrades import using


@pytest.mark.parametrize("size", [1, 3])
def test_the_link_resumes_and_a_dead_source_allows_the_cutover(size, fleet, start_redis, old, new):
    source = start_redis(repl_backlog_size="64mb")
    populate(source)
    with using(old):
        first = fleet.start(failover_per_minute_max=0)
        nodes = [first, *(fleet.start(via=first, failover_per_minute_max=0) for _ in range(size - 1))]

    def streaming():
        return until(lambda: [it for it in nodes if it.info().get("source_state") == "streaming"], "a link")[0]

    until(lambda: first.ask("REPLICAOF", "127.0.0.1", source.port), "REPLICAOF")
    with writing(source) as wait:
        streaming()
        for node in nodes:
            wait()
            assert node.terminate() == 0, node.log_tail()
            with using(new):
                node.restart()
            streaming()
        wait()
    assert_same_data(source, streaming())
    assert source.info("stats")["sync_full"] == 1
    leader = streaming()
    source.kill()
    until(lambda: leader.ask("REPLICAOF", "NO", "ONE"), "a cutover")
    assert until(lambda: leader.ask("SET", "after", 1), "a write")
