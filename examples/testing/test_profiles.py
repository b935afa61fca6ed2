"""Runs the profiles against a lagging replica and through a failover."""

import pytest
import redis
from profiles import FixedProfiles, Profiles, Session
from trefoil_server import ClusterFactory

# Trefoil's default level hides most lag. At this one, followers serve stale data like Redis replicas.
LIKE_REDIS = {"default-consistency": "eventual"}


@pytest.mark.parametrize(("application", "shown"), [(Profiles, "Ada"), (FixedProfiles, "Grace")], ids=["bug", "fix"])
def test_rename_while_replica_lags(trefoil_cluster: ClusterFactory, application: type[Profiles], shown: str) -> None:
    cluster = trefoil_cluster(nodes=3, readonly_followers=True, parameters=LIKE_REDIS)
    # Keep the leader even if a busy machine stalls it.
    redis.Redis.from_url(cluster.leader.url).execute_command("KEYSPACE ALTER default failover-timeout 15000")
    replica = cluster.followers[0]
    app, session = application(cluster.leader.url, replica.url), Session("user-1")
    app.rename(session, "Ada")
    cluster.wait_converged()

    replica.pause_replication()
    app.rename(session, "Grace")
    assert app.name(session) == shown

    cluster.heal()
    cluster.wait_converged()
    assert app.name(session) == "Grace"


def test_profile_survives_failover(trefoil_cluster: ClusterFactory) -> None:
    cluster = trefoil_cluster(nodes=3)
    leader = cluster.leader
    # A follower forwards writes to the current leader.
    url = next(node.url for node in cluster.nodes if node != leader)
    app, session = FixedProfiles(url, url), Session("user-1")
    app.rename(session, "Ada")

    leader.kill()
    assert cluster.leader != leader
    assert app.name(session) == "Ada"
