"""Sends the same commands to the server under test and to Valkey, and compares the replies as bytes."""

from collections.abc import Callable, Iterator, Sequence

import pytest
from conftest import Server
from raw_resp import RawConnection

Command = str | Sequence[object]


def words(command: Command) -> list[bytes]:
    parts = command.split() if isinstance(command, str) else command
    return [part if isinstance(part, bytes) else str(part).encode() for part in parts]


class SideBySide:
    def __init__(self, ours: RawConnection, theirs: RawConnection) -> None:
        self.ours, self.theirs = ours, theirs

    def check(self, *commands: Command, normalize: Callable[[bytes], object] = bytes) -> list[bytes]:
        """Asserts that both servers reply alike, and returns our replies."""
        requests = [words(command) for command in commands]
        replies = self.ours.ask(requests)
        for request, ours, theirs in zip(requests, replies, self.theirs.ask(requests), strict=True):
            assert normalize(ours) == normalize(theirs), f"{request[:20]}\nours   {ours[:400]}\nvalkey {theirs[:400]}"
        return replies


@pytest.fixture
def both(server: Server, valkey: int, protocol: int) -> Iterator[SideBySide]:
    with RawConnection(server.port, protocol) as ours, RawConnection(valkey, protocol) as theirs:
        servers = SideBySide(ours, theirs)
        servers.check("FLUSHALL")
        yield servers


def split_lines(*lines):
    return [line.encode().split() for line in lines]
