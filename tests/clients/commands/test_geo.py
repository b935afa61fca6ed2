"""The GEO commands against Valkey, and searches against a full scan."""

import random
import re

import pytest
from harness.reference.side_by_side import both
from harness.reference.valkey import valkey

pytestmark = pytest.mark.trefoil
__all__ = ["both", "valkey"]

UNITS = {"m": 1, "KM": 1_000, "ft": 0.3048, "mi": 1_609.34}
LATITUDE_MAX = 85.05112878


def point_near(rng, center, degrees):
    longitude, latitude = (coordinate + rng.uniform(-degrees, degrees) for coordinate in center)
    return [(longitude + 180) % 360 - 180, max(-LATITUDE_MAX, min(LATITUDE_MAX, latitude))]


def as_redis_7(reply):
    """Valkey 9 reworded two errors; Trefoil keeps the texts of Redis 7.2."""
    reply = re.sub(rb"member .* does not exist", b"could not decode requested zset member", reply)
    return reply.replace(b"BYRADIUS, BYBOX and BYPOLYGON", b"BYRADIUS and BYBOX")


def unordered(reply):
    return sorted(as_redis_7(reply).split(b"\r\n"))


def rounded(reply):
    return [round(float(number), 5) for number in re.findall(rb"[\n,](\d+\.\d+)", reply)]


@pytest.mark.parametrize(("center", "degrees"), [((13, 52), 0.1), ((0, 0), 3), ((180, -17), 5), ((-70, 10), 30)])
def test_random_searches_are_answered_as_valkey_does(both, center, degrees):
    rng = random.Random(degrees)
    for _ in range(300):
        options = rng.sample(["NX", "XX", "CH"], rng.choice([0, 0, 1, 2]))
        both.check(["GEOADD", "g", *options, *point_near(rng, center, degrees), rng.randrange(100)])
    both.check("ZRANGE g 0 -1 WITHSCORES", ["GEOPOS", "g", *range(110)], ["GEOHASH", "g", *range(110)])
    for _ in range(60):
        unit, member, point = rng.choice(list(UNITS)), rng.randrange(100), point_near(rng, center, degrees)
        radius, height = (rng.uniform(0, degrees * 100_000 / UNITS[unit]) for _ in range(2))
        area = rng.choice([["FROMMEMBER", member], ["FROMLONLAT", *point]])
        area += rng.choice([["BYRADIUS", radius, unit], ["BYBOX", radius, height, unit]])
        # Valkey misses members of a polygon that spans nearly all longitudes.
        if rng.randrange(3) == 0 and center[0] != 180:
            vertices = [point_near(rng, center, degrees) for _ in range(rng.randint(3, 7))]
            area = ["BYPOLYGON", len(vertices), *(coordinate for vertex in vertices for coordinate in vertex)]
        order = rng.choice([["ASC"], ["DESC"], ["COUNT", 3], ["COUNT", 5, "DESC"], ["COUNT", 200, "ANY", "ASC"]])
        extras = rng.sample(["WITHDIST", "WITHHASH", "WITHCOORD"], rng.randrange(4))
        suffix = rng.choice(["", "_RO"])
        both.check(["GEOSEARCH", "g", *area, *extras], normalize=unordered)
        both.check(
            ["GEODIST", "g", member, rng.randrange(100), unit],
            ["GEOSEARCH", "g", *area, *order, *extras],
            ["GEORADIUS" + suffix, "g", *point, radius, unit, *order, *extras],
            ["GEORADIUSBYMEMBER" + suffix, "g", member, radius, unit, *order, *extras],
            ["GEORADIUS", "g", *point, radius, unit, *order, "STORE", "near"],
            "ZRANGE near 0 -1 WITHSCORES",
            ["GEOSEARCHSTORE", "distances", "g", *area, *order, "STOREDIST"],
            normalize=as_redis_7,
        )
        both.check("ZRANGE distances 0 -1 WITHSCORES", normalize=rounded)


def test_malformed_commands_are_answered_as_valkey_does(both):
    templates = [
        "GEOADD g NX CH 1 2 a 3 4 b",
        "GEODIST g a b km",
        "GEOPOS g a",
        "GEOHASH g a",
        "GEORADIUS g 1 2 500 km COUNT 9 ANY STORE d",
        "GEORADIUS_RO g 1 2 500 km WITHDIST",
        "GEORADIUSBYMEMBER g a 500 km STORE d STOREDIST e",
        "GEOSEARCH g FROMMEMBER a BYBOX 900 900 km ASC COUNT 9",
        "GEOSEARCH g BYPOLYGON 3 0 0 0 9 9 0 WITHDIST",
        "GEOSEARCHSTORE d g FROMLONLAT 1 2 BYRADIUS 500 km STOREDIST",
    ]
    noise = ["", "-1", "0", "181", "86", "nan", "text", "missing", "XX", "ANY", "WITHHASH", "STORE", "FROMMEMBER a"]
    noise += ["STORE g", "BYRADIUS 1 m", "BYBOX 1 1 m", "FROMLONLAT 3 4", "BYPOLYGON 3 0 0 0 5 5 0"]
    rng = random.Random(1)
    for _ in range(1_500):
        command = rng.choice(templates).split()
        at = rng.randint(1, len(command))
        command[at : at + rng.choice([0, 1, 1, 1, 2, 3])] = rng.choice(noise).split()
        setup = ["DEL g missing", "MSET text x d x e x", "GEOADD g 1 2 a 3 4 b"]
        both.check(*setup, command, "ZCARD d", "ZCARD e", "ZCARD g", normalize=unordered)


def test_the_edges_of_the_map_are_encoded_as_in_valkey(both):
    for longitude in (-180, 0, 180):
        for latitude in (-LATITUDE_MAX, 0, LATITUDE_MAX):
            both.check(["GEOADD", "g", longitude, latitude, "a"], "ZSCORE g a", "GEOPOS g a", "GEOHASH g a")


def test_destinations_count_as_keys(both):
    both.check(
        "COMMAND GETKEYS GEORADIUS g 1 2 3 m",
        "COMMAND GETKEYS GEORADIUS g 1 2 3 m STORE a STOREDIST b",
        "COMMAND GETKEYS GEORADIUSBYMEMBER g STORE 3 m STORE STORE ASC",
    )


def test_searches_miss_nothing_near_the_poles_or_the_antimeridian(client):
    rng = random.Random(1)
    points = [point_near(rng, (180, rng.choice([-80, 0, 80])), rng.choice([8, 180])) for _ in range(1_200)]
    client.geoadd("g", [word for name, point in enumerate([[180, 0], *points]) for word in (*point, name)])
    for member in map(str, range(12)):
        everything = client.geosearch("g", member=member, radius=float("inf"), unit="km", withdist=True)
        assert len(everything) == 1_201
        for radius in (1, 300, 1_500, 9_000, 19_000):
            inside = sorted(name for name, distance in everything if distance <= radius)
            assert sorted(client.geosearch("g", member=member, radius=radius, unit="km")) == inside
    assert len(client.geosearch("g", member="0", radius=9_000, unit="km", count=7, any=True)) == 7
    band = client.execute_command("GEOSEARCHSTORE", "band", "g", "BYPOLYGON", 4, -179, 1, 179, 1, 179, 84, -179, 84)
    assert band == sum(abs(longitude) < 179 and 1 < latitude < 84 for longitude, latitude in points)
