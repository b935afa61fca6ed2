"""Compares the replies of two servers to COMMAND INFO."""

FIELDS = ["name", "arity", "flags", "first key", "last key", "step", "categories", "tips", "key specifications"]
UNORDERED = {"flags", "categories", "tips"}
# test_redis_8_commands.py compares these with Redis.
REDIS_8 = {"delex", "digest", "increx", "xackdel", "xdelex", "xnack"}
HOTKEYS = {"hotkeys", *(f"hotkeys|{name}" for name in ("get", "help", "reset", "start", "stop"))}


def described(connection, name):
    connection.send_command("COMMAND", "INFO", name)
    return connection.read_response()[0]


def text(value):
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, (list, set, tuple)):
        return [text(element) for element in value]
    return value


def comparable(field, value):
    value = text(value)
    if field in UNORDERED:
        return sorted(value)
    if field == "key specifications":
        return [specification(pairs) for pairs in value]
    return value


def specification(pairs):
    fields = dict(zip(pairs[::2], pairs[1::2], strict=False))
    fields.pop("notes", None)
    return {name: sorted(value) if name == "flags" else value for name, value in fields.items()}


def differences(ours, theirs):
    for at, field in enumerate(FIELDS):
        mine, other = comparable(field, ours[at]), comparable(field, theirs[at])
        if mine != other:
            yield field, mine, other
