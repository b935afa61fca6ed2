"""`trefoil region evacuate`, `resume` and `fail`."""

import json

import pytest
import redis
from clusters import pairs, until
from deployments import http_get, wait_ready
from harness.clusters.home_rules import PATIENT, regions, rules, set_default, set_home
from harness.clusters.live_members import fleet, settle, trefoil  # noqa: F401
from harness.workloads.travellers import Travellers

pytestmark = pytest.mark.trefoil


def region(node, *words, code=0):
    grace = ["--grace", 0] if words[0] == "evacuate" else []
    return trefoil("region", *words, *grace, "-p", node.port, code=code)


def homes(node):
    """The active default home and rules, by prefix."""
    rows = {None: pairs(node.ask("HOME", "DEFAULT"))} | {prefix: row for (_, prefix), row in rules(node).items()}
    assert all(row["state"] == "active" for row in rows.values()), rows
    return {prefix: row["region"] for prefix, row in rows.items()}


def status(node):
    return json.loads(trefoil("status", "--json", "-p", node.port, code=None))


def test_an_evacuation_is_unnoticed_outlasts_a_restart_and_is_undone(tmp_path):
    with regions(tmp_path, 3, 1, **PATIENT) as (deployment, (us, [eu])):
        nodes = deployment.nodes
        set_home(nodes, "own:", "n0")
        set_home(nodes, "far:", "n1")
        set_default(nodes, "LOCAL", prefix="views:")
        before = homes(eu)

        with Travellers([us[1], eu]) as clients:
            output = region(us[0], "evacuate", "n0")
            assert "The default home is n1." in output and 'prefix "own:" is n1.' in output, output
            assert "Client connections still open" in output, output
            assert homes(us[0]) == homes(eu) == {None: "n1", "own:": "n1", "far:": "n1", "views:": ""}
            assert [http_get(node)[0] for node in [*us, eu]] == [503, 503, 503, 200]
            assert [http_get(node, "/healthz")[0] for node in us] == [200] * 3
            clients.go_on()
            assert "The home" not in region(eu, "evacuate", "n0"), "a repetition moves nothing"

            seen = status(eu)
            assert seen["evacuated"] == [{"region": "n0", "lost": False}] and "n0 (evacuated)" in seen["summary"]
            alerts = [alert["text"] for alert in seen["alerts"] if alert["health"] != "healthy"]
            assert alerts == ["region n0 is evacuated"]
            assert "n0 is evacuated too" in region(eu, "evacuate", "n1", code=1)

            assert "back in service" in region(us[2], "resume", "n0")
            assert homes(us[0]) == homes(eu) == before
            wait_ready(*nodes)
            clients.go_on()
        assert "is not evacuated" in region(eu, "resume", "n0")

        region(eu, "evacuate", "n1")
        eu.kill()
        assert us[0].ask("INCR", "far:id") == 1
        eu.start()
        until(lambda: "evacuated" in http_get(eu)[1], "the mark after a restart")
        region(us[0], "resume", "n1")
        assert homes(eu) == before and eu.ask("INCR", "far:id") == 2
        trefoil("status", "--wait", "-p", eu.port)


def test_homes_return_from_nested_evacuations_unless_an_operator_has_moved_them(tmp_path):
    with regions(tmp_path, 1, 1, 1, **PATIENT) as (deployment, _):
        nodes = us, eu, ap = deployment.nodes
        set_home(nodes, "moved:", "n0")
        set_home(nodes, "eu:", "n1")
        for words, error in [
            (["evacuate", "mars"], "the regions are n0, n1, n2"),
            (["evacuate", "n0", "--to", "n0"], "another region than n0"),
            (["fail", "n0", "--force"], "is running and linked"),
            (["fail", "n0", "n1", "n2", "--force"], "no other region"),
        ]:
            assert error in region(eu, *words, code=1)
        with pytest.raises(redis.ResponseError, match="from itself"):
            eu.ask("HOME", "EVACUATE", "n0", "n0")

        # This is all that an interrupted command has done.
        assert ap.ask("HOME", "EVACUATE", "n0", "n1") == b"OK"
        region(ap, "evacuate", "n0", "--to", "n1")
        set_home(nodes, "moved:", "n2")
        region(ap, "evacuate", "n1")
        assert homes(us) == {None: "n2", "moved:": "n2", "eu:": "n2"}
        region(ap, "resume", "n0")
        region(ap, "resume", "n1")
        assert homes(us) == {None: "n0", "moved:": "n2", "eu:": "n1"}

        # A region is lost in the middle of a move, and later moves do without it.
        ap.freeze()
        assert us.ask("HOME", "SET", "eu:", "n0") == b"OK"
        ap.kill()
        region(eu, "fail", "n2", "--force")
        assert homes(us) == {None: "n0", "moved:": "n1", "eu:": "n0"}
        region(eu, "evacuate", "n0")
        assert homes(us) == {None: "n1", "moved:": "n1", "eu:": "n1"}

        # Only an evacuated region is left.
        eu.kill()
        assert "This ends the evacuation of n0" in region(us, "fail", "n1", "--force")
        assert homes(us) == {None: "n0", "moved:": "n0", "eu:": "n0"}
        wait_ready(us)


def test_a_lost_region_fails_in_one_step_and_returns_evacuated(tmp_path):
    with regions(tmp_path, 1, 3, fsync="always", **PATIENT) as (deployment, ([us], eu)):
        set_home(deployment.nodes, "lock:", "n0")
        assert eu[1].ask("INCR", "id") == 1
        us.kill()
        assert "region fail n0" in region(eu[1], "evacuate", "n0", code=1)
        output = region(eu[1], "fail", "n0", code=1)
        assert 'keys without a rule, prefix "lock:"' in output and "issued again" in output, output
        assert "nothing was changed" in output and status(eu[0])["evacuated"] == []

        for _ in range(2):
            region(eu[1], "fail", "n0", "--force")
            assert homes(eu[0]) == {None: "n1", "lock:": "n1"}
        assert eu[2].ask("INCR", "id") == 2
        assert status(eu[0])["evacuated"] == [{"region": "n0", "lost": True}]
        assert "start it first" in region(eu[0], "resume", "n0", code=1)

        us.start()
        until(lambda: "evacuated" in http_get(us)[1], "the mark in the returned region")
        region(us, "resume", "n0")
        assert homes(us) == {None: "n0", "lock:": "n0"} and us.ask("INCR", "id") == 3
        wait_ready(*deployment.nodes)


def test_a_new_region_takes_the_policies_and_can_then_change_them(fleet):  # noqa: F811
    def policies(node):
        shown = pairs(node.ask("KEYSPACE", "INFO"))
        return [shown[name] for name in ("acks", "ack-level", "failover-timeout", "max-loss", "fsync")]

    def grow(leader, name):
        return fleet.start(leader, mode="multi-leader", region=name)

    us = fleet.start(mode="multi-leader", region="us")
    old = grow(us, "old")
    settle([us, grow(us, "us"), old])
    us.alter(acks="sync", ack_level="flushed", max_loss=7, fsync="always")
    us.alter(failover_timeout=9000)
    until(lambda: policies(old)[-1] == "always", "the policy of all nodes")

    eu = grow(us, "eu")
    until(lambda: policies(eu) == ["async", "flushed", 9000, "7", "always"], "the policies that one node can have")
    eu.kill()
    eu.start()
    until(lambda: eu.ask("SET", "alone", 1), "a write on the region's only node")
    assert policies(eu)[:2] == ["async", "flushed"]
    follower = grow(eu, "eu")
    until(lambda: policies(eu) == policies(follower) == policies(us), "acks, once it can be met")
    assert policies(old) == ["async", "received", 1500, "any", "always"]

    eu.alter(ack_level="received")
    eu.kill()
    eu.start()
    trefoil("status", "--wait", "-p", eu.port)
    assert policies(eu)[:2] == ["sync", "received"]


def test_a_majority_home_stays_one_until_no_majority_is_left(tmp_path):
    def default(node):
        row = pairs(node.ask("HOME", "DEFAULT"))
        return row["region"], row.get("elected")

    with regions(tmp_path, 1, 1, 1, fsync="always", **PATIENT) as (deployment, _):
        us, eu, ap = deployment.nodes
        trefoil("home", "default", "n0", "--majority", "-p", us.port)
        with Travellers([us, ap]) as clients:
            for command, home in [("evacuate", "n1"), ("resume", "n0")]:
                region(eu, command, "n0")
                assert [default(node) for node in deployment.nodes] == [(home, home)] * 3
                clients.go_on()

        us.kill()
        output = region(eu, "fail", "n0", "--force")
        assert "repeat nothing" in output and "issued again" not in output and default(ap) == ("n1", "n1"), output
        assert ap.ask("INCR", "id") == 1
        eu.kill()
        assert "lose that option" in region(ap, "fail", "n1", "--force")
        assert default(ap) == ("n2", None) and ap.ask("INCR", "id") == 2

        for node, name in [(us, "n0"), (eu, "n1")]:
            node.start()
            region(ap, "resume", name)
        assert default(ap) == ("n0", None) and eu.ask("INCR", "id") == 3
