"""Yjs updates that build documents of different shapes, as one client encodes them."""

from harness.clients.raw_websocket import number, sized

DELETED, STRING, FORMAT, TYPE, ANY = 1, 4, 6, 7, 8
HAS_KEY, HAS_RIGHT, HAS_LEFT = 0x20, 0x40, 0x80
ONE_VALUE = b"\1\x77" + sized(b"value")
KEYS = 100


def item(kind: int, content: bytes, left: int = -1, right: int = -1, key: bytes = b"", parent: int = -1) -> bytes:
    """An item whose neighbors and parent are clocks of client 1. The default parent is the root `text`."""
    info = kind | HAS_LEFT * (left >= 0) | HAS_RIGHT * (right >= 0) | HAS_KEY * bool(key)
    place = b"".join(b"\1" + number(clock) for clock in (left, right) if clock >= 0)
    if not place:
        place = (b"\0\1" + number(parent) if parent >= 0 else b"\1" + sized(b"text")) + (key and sized(key))
    return bytes([info]) + place + content


def update(items: list[bytes], clock: int = 0, deleted: range = range(0)) -> bytes:
    deletions = b"\1\1\1" + number(deleted.start) + number(len(deleted)) if deleted else b"\0"
    return b"\1" + number(len(items)) + b"\1" + number(clock) + b"".join(items) + deletions


def overwrites(count: int, start: int = 0) -> bytes:
    """Sets the keys of a Y.Map in turn. Each old value leaves a tombstone that merges with no other."""
    live = start + count - KEYS
    contents = ((at, (ANY, ONE_VALUE) if at >= live else (DELETED, b"\1")) for at in range(start, start + count))
    items = [item(*content, left=at - KEYS, key=b"key%d" % (at % KEYS)) for at, content in contents]
    return update(items, start, range(max(start - KEYS, 0), live))


def entries(count: int) -> bytes:
    return update([item(ANY, ONE_VALUE, key=b"key%d" % at) for at in range(count)])


def values(count: int) -> bytes:
    return update([item(ANY, number(count) + b"\x78" * count)])


def nested_maps(count: int) -> bytes:
    pairs = ((item(TYPE, b"\1", left=at - 2), item(ANY, ONE_VALUE, key=b"k", parent=at)) for at in range(0, count, 2))
    return update([one for pair in pairs for one in pair])


def prepended(count: int) -> bytes:
    return update([item(STRING, sized(b"x"), right=at - 1) for at in range(count)])


def keystrokes(count: int) -> bytes:
    """What Y.mergeUpdates makes of typing: adjacent items that have not been merged."""
    return update([item(STRING, sized(b"x"), left=at - 1) for at in range(count)])


def pushes(count: int) -> bytes:
    return update([item(ANY, ONE_VALUE, left=at - 1) for at in range(count)])


def formats(count: int) -> bytes:
    return update([item(FORMAT, sized(b"bold") + sized(b"true"), left=at - 1) for at in range(count)])


def splits(count: int) -> bytes:
    """Writes runs of text, and then inserts a character between each two."""
    runs = [item(STRING, sized(b"x" * 100), right=at - 100) for at in range(0, count, 100)]
    return update(runs + [item(STRING, sized(b"y"), left=at, right=at + 1) for at in range(count) if at % 100 < 99])


def roots(count: int) -> bytes:
    return update([b"\4\1" + sized(b"root%d" % at) + sized(b"x") for at in range(count)])


def authors(count: int) -> bytes:
    """Each client sets one key."""
    sections = (b"\1" + number(at) + b"\0" + item(ANY, ONE_VALUE, key=b"key%d" % at) for at in range(count, 0, -1))
    return number(count) + b"".join(sections) + b"\0"


SHAPES = [overwrites, entries, values, nested_maps, prepended, formats, splits, roots, authors]
