"""The JSON APIs of redis-py and node-redis, in every mode. The expected replies are RedisJSON's."""

import itertools
import json

import pytest
import redis
import tools
from conftest import REPLY_SECONDS
from deployments import Deployment, deploy
from harness.clusters.sharded import start_sharded
from harness.processes.programs import output_of
from tools import APPS

pytestmark = pytest.mark.trefoil

NUMBERS = itertools.count()
SHOP = {
    "name": "café",
    "open": True,
    "owner": None,
    "stock": 10,
    "tags": ["tea", "cake"],
    "branch": {"name": "kiosk", "open": "never", "stock": 1.5, "tags": 7},
    "items": [{"id": 1, "price": 2.5}, {"id": 2, "price": 8}, {"id": 3, "price": 12, "sale": True}],
}


@pytest.fixture(scope="module", params=["alone", "follower", "shards", "regions", "leaderless"])
def entry(request, tmp_path_factory):
    """The port that clients connect to, and whether they are cluster clients."""
    folder = tmp_path_factory.mktemp("world")
    if request.param != "shards":
        with deploy(request.param, folder) as world:
            yield world.entry.port, False
        return
    world = Deployment(folder, {})
    try:
        start_sharded(world.add, 2, 1)
        yield world.entry.port, True
    finally:
        for one in world.nodes:
            one.kill()


def connect(entry, **arguments):
    port, is_cluster = entry
    kind = redis.RedisCluster if is_cluster else redis.Redis
    return kind("127.0.0.1", port, decode_responses=True, socket_timeout=REPLY_SECONDS, **arguments)


# By default redis-py speaks RESP3, and converts the replies to the shapes that it returns for RESP2.
@pytest.fixture(params=[{"protocol": 2}, {}], ids=["resp2", "resp3"])
def client(request, entry):
    with connect(entry, **request.param) as connected:
        yield connected


@pytest.fixture
def api(client):
    return client.json()


@pytest.fixture
def key(api):
    """A key that holds SHOP. Appending to its name gives a missing key in the same slot."""
    name = f"{{shop:{next(NUMBERS)}}}"
    assert api.set(name, "$", SHOP) is True
    return name


def test_set_and_get(client, api, key):
    assert json.dumps(api.get(key)) == json.dumps(SHOP), "the order of members and the types of numbers"
    assert (client.type(key), api.get(key + "x"), api.get(key, no_escape=True)) == ("ReJSON-RL", None, SHOP)
    assert api.get(key, ".name") == api.get(key, "name") == api.get(key, '["name"]') == "café"
    assert api.get(key, ".name", "stock") == {".name": "café", "stock": 10}
    assert api.get(key, "$..stock", ".name", "$.no") == {"$..stock": [10, 1.5], ".name": ["café"], "$.no": []}

    assert (api.set(key, "$.stock", 0, nx=True), api.set(key, "$.city", "Oslo", xx=True)) == (None, None)
    assert (api.set(key, "$", 0, nx=True), api.set(key + "x", "$", 0, xx=True)) == (None, None)
    assert api.set(key, "$.city", "Oslo", nx=True) and api.set(key, "$..stock", [], xx=True)
    assert api.set(key, "$.no.such", 1) is None
    assert api.get(key, "$..stock") == [[], []]
    assert api.objkeys(key) == [*SHOP, "city"]


def test_paths(api, key):
    expected = {
        "$.items[-1].id": [3],
        "$.items[*].id": [1, 2, 3],
        "$.items[1:].id": [2, 3],
        "$.items[::2].id": [1, 3],
        "$.items[2,0].id": [3, 1],
        "$['name','stock']": ["café", 10],
        "$..name": ["café", "kiosk"],
        "$.branch.*": ["kiosk", "never", 1.5, 7],
        "$.items[?(@.price < $.stock)].id": [1, 2],
        "$.items[?(@.id == 1 || @.price >= 12 && @.sale == true)].id": [1, 3],
        "$.items[?(@.sale)].id": [3],
        '$.tags[?(@ =~ "(?i)^CA")]': ["cake"],
        "$.items[3]": [],
    }
    assert {path: api.get(key, path) for path in expected} == expected


def test_several_keys_and_merge_patches(client, api, key):
    other, text = key + "other", key + "text"
    client.set(text, "{}")
    assert api.mset([(key, "$.stock", 11), (other, "$", {"stock": 2})]) is True
    assert api.mget([key, other, text, key + "x"], "$.stock") == [[11], [2], None, None]
    assert api.mget([key, other], ".name") == ["café", None]
    with pytest.raises(redis.ResponseError, match="new objects must be created at the root"):
        api.mset([(key, "$.stock", 12), (key + "x", "$.stock", 1)])
    assert api.get(key, ".stock") == 11

    assert api.merge(other, "$", {"stock": None, "address": {"city": "Oslo"}, "tags": [1, 2]}) is True
    assert api.merge(other, "$", {"address": {"zip": "0150"}, "tags": [3]}) is True
    assert api.merge(other, "$.phone", "123") and api.merge(key + "new", "$", {"a": 1})
    assert api.get(other) == {"address": {"city": "Oslo", "zip": "0150"}, "tags": [3], "phone": "123"}
    assert api.get(key + "new") == {"a": 1}


def test_delete_and_clear(client, api, key):
    assert (api.delete(key, "$.no"), api.delete(key + "x")) == (0, 0)
    assert (api.delete(key, "$..name"), api.forget(key, ".owner")) == (2, 1)
    assert api.delete(key, "$.items[?(@.id != 2)]") == 2
    assert api.get(key, ".items") == [{"id": 2, "price": 8}]
    assert (api.clear(key, "$.*"), api.clear(key, "$.*")) == (4, 0)
    assert api.get(key) == {"open": True, "stock": 0, "tags": [], "branch": {}, "items": []}
    assert (api.clear(key), api.get(key)) == (1, {})
    assert (api.delete(key), client.exists(key)) == (1, 0)


@pytest.mark.filterwarnings("ignore:Call to deprecated")
def test_numbers_strings_and_booleans(api, key):
    assert repr(api.numincrby(key, "$..stock", 2)) == "[12, 3.5]"
    assert repr(api.numincrby(key, ".branch.stock", 0.5)) == "4.0"
    assert repr(api.nummultby(key, "$..stock", -3)) == "[-36, -12.0]"
    assert (api.numincrby(key, "$.name", 1), api.numincrby(key, "$.no", 1)) == ([None], [])
    assert repr(api.get(key, "$..stock")) == "[-36, -12.0]"

    assert api.strlen(key, "$..name") == [5, 5], "lengths are in bytes"
    assert (api.strappend(key, '"\n', "$..open"), api.strappend(key, "s", ".name")) == ([None, 7], 6)
    assert (api.get(key, ".branch.open"), api.strlen(key + "x")) == ('never"\n', None)
    assert (api.toggle(key, "$..open"), api.toggle(key, ".open")) == ([0, None], True)


def test_arrays(api, key):
    assert api.arrappend(key, "$..tags", {"a": [1]}, None) == [4, None]
    assert (api.arrinsert(key, "$.tags", 0, 1, 2), api.arrinsert(key, ".tags", -1, "tea")) == ([6], 7)
    assert api.get(key, ".tags") == [1, 2, "tea", "cake", {"a": [1]}, "tea", None]
    assert (api.arrlen(key, "$..tags"), api.arrlen(key, ".tags"), api.arrlen(key + "x")) == ([7, None], 7, None)
    assert [api.arrindex(key, ".tags", "tea", *bounds) for bounds in ([], [3], [3, 5], [-2, 0])] == [2, 5, -1, 5]
    assert api.arrindex(key, "$..tags", {"a": [1]}) == [4, None]
    assert (api.arrpop(key, "$..tags"), api.arrpop(key, ".tags", 4)) == ([None, None], {"a": [1]})
    assert (api.arrpop(key, ".tags", -99), api.arrpop(key, ".tags", 99)) == (1, "tea")
    assert (api.arrtrim(key, "$..tags", 1, 99), api.get(key, ".tags")) == ([2, None], ["tea", "cake"])
    assert (api.arrtrim(key, ".tags", 1, 0), api.arrpop(key, "$.tags")) == (0, [None])


def test_inspection(api, key):
    assert api.type(key, "$.*") == ["string", "boolean", "null", "integer", "array", "object", "array"]
    assert (api.type(key, ".branch.stock"), api.type(key, ".no"), api.type(key + "x")) == ("number", None, None)
    assert (api.objlen(key), api.objlen(key, "$.items[*]"), api.objlen(key, "$.name")) == (7, [2, 2, 3], [None])
    assert api.objkeys(key, "$['branch','name']") == [["name", "open", "stock", "tags"], None]
    assert api.resp(key, "$.items[2]") == [["{", "id", 3, "price", 12, "sale", "true"]]
    assert (api.resp(key, ".tags"), api.resp(key, "$.branch.stock")) == (["[", "tea", "cake"], ["1.5"])
    assert api.debug("MEMORY", key) > api.debug("MEMORY", key, "$.tags")[0] > 0 == api.debug("MEMORY", key + "x")


def test_a_refused_command_changes_nothing(client, api, key):
    client.set(key + "text", "{}")
    refusals = [
        ("new objects must be created at the root", lambda: api.set(key + "x", "$.a", 1)),
        ("does not exist", lambda: api.get(key, ".no")),
        ("key that doesn't exist", lambda: api.arrappend(key + "x", "$", 1)),
        ("not an array", lambda: api.arrappend(key, ".name", 1)),
        ("index out of bounds", lambda: api.arrinsert(key, "$.tags", 3, 1)),
        ("index out of range", lambda: api.set(key, "$.tags[2]", 1)),
        ("expected one of", lambda: api.get(key, "$.tags[")),
        ("line 1 column", lambda: client.execute_command("JSON.SET", key, "$.name", "{'a': 1}")),
        ("(?i)wrong", lambda: api.get(key + "text")),
        ("WRONGTYPE", lambda: client.get(key)),
    ]
    for message, call in refusals:
        with pytest.raises(redis.ResponseError, match=message):
            call()
    assert (api.get(key), client.exists(key + "x")) == (SHOP, 0)


@pytest.mark.parametrize("transaction", [False, True], ids=["pipeline", "transaction"])
def test_batches(client, api, key, transaction):
    with client.pipeline(transaction=transaction) as pipe:
        queued = pipe.json()
        queued.set(key, "$.log", [])
        queued.arrappend(key, "$.log", "a", "b")
        queued.strappend(key, "!", "$.log[0]")
        queued.delete(key, "$.log[1]")
        # redis-py's cluster transactions fail on the options that `get` passes to its own decoder.
        queued.execute_command("JSON.GET", key, "$.log")
        assert pipe.execute() == [True, [2], [2], 1, [["a!"]]]


def test_scripts(client, api, key):
    sell = """
        local item = cjson.decode(redis.call('JSON.GET', KEYS[1], '$.items[?(@.id == ' .. ARGV[1] .. ')]'))[1]
        local refused = redis.pcall('JSON.ARRAPPEND', KEYS[1], '.name', 1)
        redis.call('JSON.SET', KEYS[1], '$.sold', cjson.encode({item.price}))
        return {redis.call('JSON.NUMINCRBY', KEYS[1], '$.stock', -1), type(refused.err)}"""
    assert client.eval(sell, 1, key, 2) == ["[9]", "string"]
    assert api.get(key, ".sold", ".stock") == {".sold": [8], ".stock": 9}


def test_the_native_shapes_of_resp3(entry):
    with connect(entry, protocol=3) as client:
        api, key = client.json(), f"shop:{next(NUMBERS)}"
        assert api.set(key, "$", SHOP)
        assert (api.type(key, "$..stock"), api.type(key), api.type(key + "x")) == (
            [["integer", "number"]],
            ["object"],
            [None],
        )
        assert repr([api.numincrby(key, path, 1) for path in ("$..stock", ".stock", ".name")]) == (
            "[[11, 2.5], [12], [None]]"
        )
        assert api.resp(key, "$.branch.stock") == [2.5]


@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
def test_node_redis(entry, protocol):
    port, is_cluster = entry
    words = ["node", APPS / "node_redis_json.js", json.dumps([port, is_cluster, protocol])]
    assert output_of(words, env=tools.node_environment()) == "passed\n"
