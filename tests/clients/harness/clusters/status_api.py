"""Reads the cluster status over HTTP and with `trefoil status`."""

import base64
import contextlib
import http.client
import json
import urllib.parse

import pytest
import redis
from clusters import BRIEF, until
from deployments import Deployment
from redis.crc import key_slot

from harness.clusters.live_members import trefoil
from harness.clusters.topologies import cli


@pytest.fixture
def world(tmp_path):
    deployment = Deployment(tmp_path, {"threads": 1})
    yield deployment
    for node in deployment.nodes:
        node.kill()


def console_url(port, page=""):
    """The address of a page of the console, with the access token of the node on this client port."""
    with contextlib.closing(redis.Redis("127.0.0.1", port, socket_timeout=20, **BRIEF)) as client:
        url = client.execute_command("INSPECT", "CONSOLE").decode()
    return f"{url}&{page.removeprefix('#')}" if page else url


def token(node):
    """The node's access token, or "" if it gives none to a client without a password."""
    if vars(node).get("token_of") is not node.process:
        try:
            node.token = console_url(node.port).partition("#token=")[2]
        except redis.RedisError:
            return ""
        node.token_of = node.process
    return node.token


def visit(page, node, fragment=""):
    """Opens the console in a browser, with the access token if the node has no password."""
    prefix = f"#token={secret}&" if (secret := token(node)) else "#"
    page.goto(f"http://{node.options['http']}/{prefix}{fragment.removeprefix('#')}".removesuffix("#"))


def get(node, path, login=None, **headers):
    """The status code, headers and text of a response. Without a login, the API gets the access token."""
    if login is None and path.startswith("/api/") and "Trefoil-Token" not in headers:
        headers["Trefoil-Token"] = token(node)
    if login is not None:
        headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
    with contextlib.closing(http.client.HTTPConnection(node.options["http"], timeout=20)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()


def api(node, path="status", login=None):
    code, _, body = get(node, f"/api/{path}", login)
    assert code == 200, body
    return json.loads(body)


def placement(node):
    """The leaderless partitions as (slots, client ports of the replicas)."""
    status = api(node)
    ports = {it["name"]: int(it["address"].rpartition(":")[2]) for it in status["nodes"]}
    shards = status["placement"]["shards"]
    size = 16384 // len(shards)
    return [
        (range(at * size, (at + 1) * size), [ports[name] for name in it["serving"]]) for at, it in enumerate(shards)
    ]


def ports_of(shards, key):
    return next(ports for slots, ports in shards if key_slot(key.encode()) in slots)


def listed_keys(port, prefix=""):
    """The names on all pages of /api/keys of the node on this client port, sorted."""
    names, cursor, url = [], "0-0", urllib.parse.urlsplit(console_url(port))
    while cursor:
        query = urllib.parse.urlencode({"prefix": prefix, "cursor": cursor})
        with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=20)) as connection:
            connection.request(
                "GET", f"/api/keys?{query}", headers={"Trefoil-Token": url.fragment.removeprefix("token=")}
            )
            page = json.load(connection.getresponse())
        assert "keys" in page, page
        names += [key["name"]["text"] for key in page["keys"]]
        cursor = page["cursor"]
    return sorted(names)


def eventually(node, condition, login=None):
    """The first status that meets the condition."""
    seen = [None]

    def check():
        seen[0] = api(node, login=login)
        return condition(seen[0]) and seen[0]

    try:
        return until(check, "the expected status", 60)
    except AssertionError as error:
        raise AssertionError(json.dumps(seen[0], indent=1)) from error


def is_healthy(status, count):
    return status["health"] == "healthy" and [it["healthy"] for it in status["nodes"]] == [True] * count


def healthy(node, count, login=None):
    return eventually(node, lambda status: is_healthy(status, count), login)


def row(status, node):
    (found,) = [it for it in status["nodes"] if it["address"] == f"127.0.0.1:{node.port}"]
    return found


def kinds(status):
    assert all(alert["command"] for alert in status["alerts"])
    return {alert["kind"] for alert in status["alerts"]}


def assert_cli_agrees(node, status):
    """`trefoil status` collects on client ports, and must arrive at the same topology."""

    def outline(it):
        nodes = [[one[key] for key in ("name", "group", "role", "state", "address", "http")] for one in it["nodes"]]
        return sorted(it), it["mode"], it["health"], nodes, [(link["from"], link["to"]) for link in it["links"]]

    def agrees():
        text = cli(node, "status", "--json")
        return text and outline(json.loads(text)) == outline(status)

    until(agrees, "the same status")


def metric(node, name):
    lines = get(node, "/metrics")[2].splitlines()
    return next((float(line.split()[-1]) for line in lines if line.startswith(f"{name} ")), None)


def alert_for(node, cause):
    status = eventually(node, lambda it: any(alert["cause"] == cause for alert in it["alerts"]))
    return next(alert for alert in status["alerts"] if alert["cause"] == cause)


def cli_status(one):
    return json.loads(trefoil("status", "--json", "-p", one.port, code=None))
