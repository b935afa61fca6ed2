"""Random stream commands, valid and invalid, for comparing two servers."""

import random

KEYS = ["s", "t"]
GROUPS = ["g", "streams"]
CONSUMERS = ["ann", "bob", "c" * 200]
VALUES = ["v", "", "0", "7", "007", "-5", "4096", "70000", "5000000000", "9" * 18, "9" * 19, "x" * 70, "y" * 5000]
ODD_WORDS = ["x", "-1", "0", "-", "$", ">", "(", "(-", "1-x", "1-", "COUNT", "LIMIT", "MAXLEN", "NOACK", "IDLE"]
LARGEST = f"{2**64 - 1}-{2**64 - 1}"

# Each `{name}` is drawn anew; each `[part]` is left out half of the time.
TEMPLATES = {
    "XADD {key} {new} f {value} [{value} {value}]": 14,
    "XADD {key} [NOMKSTREAM] [{trim}] {new} f {value}": 2,
    "XTRIM {key} {trim}": 1,
    "XDEL {key} {id} [{id}]": 2,
    "XLEN {key}": 1,
    "XRANGE {key} {start} {end} [COUNT {count}]": 2,
    "XREVRANGE {key} {end} {start} [COUNT {count}]": 2,
    "XREAD [COUNT {count}] STREAMS {key} {key} {id} {position}": 2,
    "XSETID {key} {id} [ENTRIESADDED {added}] [MAXDELETEDID {id}]": 1,
    "XGROUP CREATE {key} {group} {position} [MKSTREAM] [ENTRIESREAD {count}]": 4,
    "XGROUP SETID {key} {group} {position} [ENTRIESREAD {count}]": 1,
    "XGROUP DESTROY {key} {group}": 0.3,
    "XGROUP CREATECONSUMER {key} {group} {consumer}": 1,
    "XGROUP DELCONSUMER {key} {group} {consumer}": 1,
    "XREADGROUP GROUP {group} {consumer} COUNT {count} STREAMS {key} >": 5,
    "XREADGROUP GROUP {group} {consumer} [COUNT {count}] [NOACK] STREAMS {key} {key} > {id}": 2,
    "XACK {key} {group} {id} {id} [{id}]": 3,
    "XPENDING {key} {group}": 1,
    "XPENDING {key} {group} [IDLE {idle}] {start} {end} {count} [{consumer}]": 2,
    "XCLAIM {key} {group} {consumer} {idle} {id} {id} [IDLE 9000000] [RETRYCOUNT {count}] [FORCE] [JUSTID]": 3,
    "XCLAIM {key} {group} {consumer} 0 {id} [TIME 5] [LASTID {id}]": 1,
    "XAUTOCLAIM {key} {group} {consumer} {idle} {start} [COUNT {count}] [JUSTID]": 2,
    "XINFO STREAM {key} [FULL]": 2,
    "XINFO STREAM {key} FULL COUNT {count}": 1,
    "XINFO GROUPS {key}": 4,
    "XINFO CONSUMERS {key} {group}": 1,
    "COPY s t REPLACE": 0.2,
    "RENAME t s": 0.1,
    "DEL s": 0.2,
    "TYPE {key}": 0.2,
    "SORT {key}": 0.1,
    "OBJECT ENCODING {key}": 0.1,
}


class Words:
    """Draws the words of a template. Ids stay near a slowly advancing millisecond, so commands often hit entries."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.ms = 1

    def __getitem__(self, name: str) -> object:
        rng = self.rng
        self.ms += name == "new" and rng.random() < 0.3
        near = f"{max(0, self.ms - rng.randrange(-1, 6))}{rng.choice(['', '-0', '-1', '-2'])}"
        choices: dict[str, list] = {
            "key": KEYS * 15 + ["missing", "text"],
            "group": GROUPS,
            "consumer": CONSUMERS,
            "value": VALUES,
            "count": [-1, 0, 1, 1, 2, 3, 200],
            "added": [0, 3, 1000],
            "idle": [0, 0, 5_000_000],
            "id": [near],
            "new": [f"{self.ms}-*"] * 4 + [f"{self.ms}-2"],
            "position": [near, "0", "$"],
            "start": [near, f"({near}", "-"] * 5 + [f"({LARGEST}"],
            "end": [near, f"({near}", "+", "+"] * 5 + ["(0-0"],
            "trim": [f"MAXLEN {rng.randrange(12)}", "MAXLEN = 5", f"MINID {near}", "MAXLEN 5 LIMIT 1", "MAXLEN ~ 0"],
        }
        return rng.choice(choices[name])


def draw(words: Words, templates: dict[str, float], length: int, *, mutates: bool = False) -> list[list[bytes]]:
    """Fills in random templates, for an empty database."""
    rng, commands = words.rng, [["SET", "text", "v"]]
    for template in rng.choices(list(templates), list(templates.values()), k=length):
        parts = template.replace(" [", "| ").replace("]", "|").split("|")
        kept = "".join(part for at, part in enumerate(parts) if at % 2 == 0 or rng.random() < 0.5)
        command = kept.format_map(words).split(" ")
        if mutates and command[0].startswith("X") and rng.randrange(12) == 0:
            at = rng.randrange(2, len(command) + 1)
            command[at : at + rng.randrange(2)] = rng.sample(ODD_WORDS, rng.randrange(2))
        commands.append(command)
    return [[word.encode() for word in command] for command in commands]


def sequence(seed: int, length: int) -> list[list[bytes]]:
    """Commands for an empty database. One stream command in twelve has a word replaced, inserted or removed."""
    return draw(Words(random.Random(seed)), TEMPLATES, length, mutates=True)
