"""`trefoil home`, and homes in the status, the metrics, INFO and REPLICATION PROMISE."""

import json
import shlex
import subprocess

import pytest
import redis
from clusters import node, until
from conftest import binary, free_port
from deployments import deploy, http_get, wait_ready
from harness.clusters.live_members import trefoil
from harness.clusters.proxies import proxy
from harness.clusters.regions import regions
from harness.clusters.status_api import cli_status, eventually, is_healthy, metric
from harness.manual.tables import fields_of
from harness.workloads.concurrent_writes import race_in_regions

__all__ = ["node", "proxy", "regions"]
pytestmark = pytest.mark.trefoil


def home(one, *words, code=0):
    return trefoil("home", *words, "-p", one.port, code=code)


def await_cluster(nodes):
    trefoil("status", "--wait", "--timeout", 60, "-p", nodes[0].port)


def alerts(one):
    return {alert["kind"]: alert for alert in cli_status(one)["alerts"]}


def remedies(one, kind):
    return [line for alert in cli_status(one)["alerts"] if alert["kind"] == kind for line in alert["remedies"]]


def await_alert(one, kind):
    return until(lambda: alerts(one).get(kind), kind, 60)


def paste(command, code=0):
    """Runs a suggested command in a shell."""
    line = shlex.quote(str(binary())) + command.removeprefix("trefoil")
    ran = subprocess.run(["sh", "-c", line], capture_output=True, text=True, timeout=120)
    assert ran.returncode == code, ran
    return ran.stdout + ran.stderr


def has_p24(one):
    return "P24" in one.promise()["guarantees"]


def test_rules_are_changed_and_observed_through_any_node_or_proxy(tmp_path, proxy):
    (tmp_path / "world").mkdir()
    with deploy("region-follower", tmp_path / "world", threads=1) as world:
        leader, remote, follower = world.nodes
        await_cluster(world.nodes)
        front = proxy([leader], http=f"127.0.0.1:{free_port()}")
        assert home(front).splitlines()[1].split() == ["(default)", "-", "n0", "active", "-"]
        for entry in (leader, follower, front):
            assert "can then grant the same lock" in home(entry, "default", "--local")
            assert "(local)" in home(entry, "default")
            until(lambda entry=entry: fields_of(entry)["home_default"] == "region=*,state=active", "a local default")
            assert "The default home is n0." in home(entry, "default", "n0")
            assert "Every region runs" in home(entry, "set", "q\x1b[2J", "--local", "--db", 2)
            until(lambda entry=entry: metric(entry, 'trefoil_home_rules{home="*",state="active"}') == 1, "the rule")
            for region in ("n0", "n1"):
                assert f"in database 2 is {region}." in home(entry, "set", "q\x1b[2J", region, "--db", 2)
                (rule,) = json.loads(home(entry, "list", "--json"))
                assert (rule["region"], rule["state"]) == (region, "active")
            assert r'"q\u{1b}[2J"' in home(entry, "list")
            until(lambda entry=entry: home(entry, "of", "q\x1b[2J:1", "--db", 2) == "n1\n", "the key's home")
            assert home(entry, "of", "q\x1b[2J:1") == "no home\n"
            assert "is removed" in home(entry, "remove", "q\x1b[2J", "--db", 2)
            assert json.loads(home(entry, "list", "--json")) == []
        assert "There is no rule" in home(leader, "remove", "typo")
        assert "the regions are" in home(leader, "set", "q:", "mars", code=1)
        assert "pass --local" in home(leader, "set", "q:", "local", code=1)
        assert "two hexadecimal digits" in home(leader, "set", "--hex", "abc", "n0", code=1)

        leader.alter(acks="async")
        notes = home(follower, "set", "q:", "n1")
        assert "P24 is not met by n0, n1," in notes
        assert "cannot be checked" in home(front, "set", "q:", "n1")
        assert not has_p24(remote)
        for one in (remote, leader):
            one.alter(fsync="always")
        until(lambda: has_p24(remote) and not has_p24(leader), "P24 on the lone node only")
        assert "P24 is not met by n0, so" in home(leader, "set", "q:", "n1")
        leader.alter(acks="semi-sync:1", on_lost_acks="block")
        until(lambda: has_p24(leader) and has_p24(follower), "P24 with acknowledgements")
        assert home(leader, "set", "q:", "n1") == 'The home of prefix "q:" is n1.\n'

        for entry in (leader, follower, front):
            entry.ask("INCR", "q:count")
            assert metric(entry, 'trefoil_home_rules{home="n1",state="active"}') == 1
            assert metric(entry, 'trefoil_home_forwarded_commands_total{home="n1"}') == 1
            assert metric(entry, 'trefoil_home_default{home="n0",state="active"}') == 1
            assert fields_of(entry)["home_forwarding_n1"].startswith("commands=1,latency_ms=")
        seen = eventually(remote, lambda it: is_healthy(it, 3) and it["homes"][0]["durable"])
        assert [(it["prefix"], it["state"], it["durable"]) for it in seen["homes"]] == [("q:", "active", True)]
        (row,) = until(
            lambda: [it for it in cli_status(remote)["home-forwarding"] if it["commands"] == 2], "both nodes"
        )
        assert (row["from"], row["to"]) == ("n0", "n1") and row["latency-ms"] is not None
        page = trefoil("status", "-p", leader.port, code=None)
        assert "FORWARDING TO HOMES" in page and "its homed keys fail in every region" in page

        remote.kill()
        unreachable = 'trefoil_home_rules{home="n1",state="unreachable"}'
        until(lambda: all(metric(it, unreachable) == 1 for it in (leader, follower, front)), "an unreachable home")
        wait_ready(leader, follower, front)
        assert "q:" not in http_get(leader, "/metrics")[1]


def test_a_lost_home_is_moved_by_force_and_the_overlap_is_reported(regions):
    world = regions(2, fsync="always")
    us, eu = world.nodes
    await_cluster(world.nodes)
    home(us, "set", "--hex", "00ff27", "eu")
    assert has_p24(us)
    world.sever(1)
    (remedy,) = until(lambda: remedies(us, "home-unreachable"), "an unreachable home", 60)
    assert "name it in --without" in home(us, "set", "other", "us", code=1)
    refusal = paste(remedy, code=1)
    assert "a job can run twice" in refusal and "add --force" in refusal
    assert us.ask("HOME", "OF", b"\0\xff'") == b"eu"

    assert "a job can run twice" in paste(f"{remedy} --force")
    assert us.ask("INCR", b"\0\xff'") == 1
    assert "has not reached eu" in alerts(us)["home-overlap"]["text"] and not remedies(us, "home-unreachable")
    assert us.info()["home_overlaps"] == 1 and not has_p24(us)

    world.mend()
    assert "eu may also have served" in await_alert(us, "home-overlap-ended")["text"]
    until(lambda: cli_status(us)["health"] == "healthy" and has_p24(us) and has_p24(eu), "the guarantee", 60)


def test_the_default_home_shows_its_cost_and_follows_the_operator(regions):
    world = regions(3)
    us, eu, third = world.nodes
    await_cluster(world.nodes)
    for one in world.nodes:
        assert one.ask("INCR", "views:1") and one.ask("SET", "plain:1", 1)
    with eu.one() as client:
        client.pipeline().incr("views:2").execute()
        client.eval("return redis.call('incr', KEYS[1])", 1, "\x1b:1")
    seen = cli_status(eu)
    assert (seen["health"], seen["default-home"]["region"], eu.promise()["default-home"]) == ("healthy", "us", "us")
    waits = {it["prefix"]: it for it in seen["default-home"]["waits"]}
    assert {prefix: it["commands"] for prefix, it in waits.items()} == {"views:": 3, "\x1b:": 1}
    page = trefoil("status", "-p", eu.port)
    assert "reads and plain writes go on" in page and "can then grant the same lock" in page and "\x1b" not in page
    paste(waits["views:"]["make-local"])
    assert [it["prefix"] for it in cli_status(eu)["default-home"]["waits"]] == ["\x1b:"]

    world.sever(0)
    (remedy,) = until(lambda: remedies(eu, "home-unreachable"), "the remedy", 60)
    assert eu.info()["home_default"] == {"region": "us", "state": "unreachable"}
    assert remedy.startswith("trefoil home default eu --without us ")
    assert eu.ask("INCR", "views:1") and eu.ask("SET", "plain:1", 2)
    paste(f"{remedy} --force")
    assert third.ask("SETNX", "lock", 1) == 1 and "keys without a rule" in alerts(eu)["home-overlap"]["text"]
    world.mend()
    await_cluster(world.nodes)

    assert "Moving the default home from eu to us." in trefoil("cluster", "remove", "eu", "-p", us.port)
    assert third.ask("SETNX", "lock", 2) == 0


def test_a_stuck_change_names_the_region_and_can_lose_to_another(regions):
    world = regions(2, leader_wait=2000)
    us, eu = world.nodes
    await_cluster(world.nodes)
    eu.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    assert "timed out after 1 s of waiting for" in home(us, "set", "q:", "eu", "--timeout", 1, code=1)
    words = [binary(), "home", "set", "q:", "eu", "-p", str(us.port)]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as waiting:
        assert "Waiting for eu to accept the change.\n" in waiting.stdout
        stuck = await_alert(us, "home-stuck")
        assert "for eu, so" in stuck["text"] and stuck["health"] == "degraded"
        paste(f"{stuck['remedies'][0]} --force")
        assert 'a concurrent change has won, and gives prefix "q:" the home us' in waiting.stdout.read()
        assert waiting.wait() == 1
    assert us.ask("INCR", "q:count") == 1 and "home-stuck" not in alerts(us)


def test_the_keys_of_a_removed_home_get_a_new_one(regions):
    world = regions(2)
    us, eu = world.nodes
    await_cluster(world.nodes)
    home(us, "set", "", "eu", "--db", 1)
    home(us, "default", "eu")
    eu.kill()
    until(lambda: any("--recover" in it["advice"] for it in cli_status(us)["alerts"]), "frozen membership", 60)
    trefoil("cluster", "remove", "--recover", "eu", "-p", us.port)
    until(lambda: us.info()["home_default"] == {"region": "us", "state": "active"}, "the takeover")
    paste(*await_alert(us, "home-removed")["remedies"])
    assert us.one(db=1).incr("count") == 1 and "home-removed" not in alerts(us)


def test_the_suggested_commands_stop_duplicates(regions):
    world = regions(2, leader_wait=500)
    us, eu = world.nodes
    cases = {"celery": ("SELECT 1; RPUSH {0} a b; SELECT 0; SET pushed 1", "SELECT 1; LPOP {0}")}
    await_cluster(world.nodes)
    home(us, "default", "--local")
    home(us, "set", "$x*:", "--local")
    race_in_regions(world, cases | {"$x*:lock:1": ("", "SETNX {0} 1")})
    await_cluster(world.nodes)
    (pop,), (default, lock) = [await_alert(us, kind)["remedies"] for kind in ("duplicate-pop", "duplicate-lock")]
    assert pop == default and pop.startswith("trefoil home default us ")
    assert lock.startswith("trefoil home remove '$x*:' ")
    assert f"remedy: {pop}\n" in trefoil("status", "-p", us.port, code=1)
    paste(pop)
    paste(lock)
    assert alerts(us)["duplicate-pop"]["remedies"] == []

    world.sever(1)
    for db, words in ((1, ("LPOP", "celery")), (0, ("SETNX", "$x*:lock:2", 1))):
        assert us.one(db=db).execute_command(*words)
        with pytest.raises(redis.RedisError, match="home"):
            eu.one(db=db).execute_command(*words)
