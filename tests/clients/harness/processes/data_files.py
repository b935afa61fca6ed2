"""Copies, edits and damages the files in a node's data directory."""

import shutil
import struct
import subprocess
from pathlib import Path

from clusters import Node, until

from harness.clients.peer_probe import crc32c
from harness.processes.starting import StartingNode

TARGET = b"the-damaged-value"


def copy_data(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def clone(node, original, **options):
    """Starts a copy of a running node."""
    folder = node.new_folder()
    with original.frozen():
        copy_data(original.data, folder / "data")
    return node(folder=folder, **options)


def replace_directory(node: StartingNode, copy: Path) -> None:
    shutil.rmtree(node.data)
    shutil.copytree(copy, node.data)


def edit_snapshot(node, replacements):
    node.ask("SAVE")
    node.terminate()
    path = max(node.data.glob("snap-*.trefoil"))
    data = path.read_bytes()
    for old, new in replacements.items():
        data = data.replace(old.encode(), new.encode())
    data, at = bytearray(data), 16 + struct.unpack_from("<I", data, 12)[0]
    while at < len(data) - 37:
        end = at + 42 + struct.unpack_from("<I", data, at + 4)[0]
        struct.pack_into("<I", data, at, crc32c(data[at + 4 : end]))
        at = end
    path.write_bytes(data)
    node.start()


def flip(server: Node, prefix: str) -> None:
    """Flips a bit of TARGET in the newest file of a kind."""
    with newest(server, prefix).open("r+b") as file:
        file.seek(file.read().rindex(TARGET))
        file.write(bytes([TARGET[0] ^ 1]))


def newest(server: Node, prefix: str) -> Path:
    return server.data / server.files(prefix)[-1]


def files_check(server: Node) -> dict[str, int]:
    return server.info("persistence")["scrub_files"]


def repaired(server: Node, count: int = 1) -> None:
    until(lambda: files_check(server)["repaired"] == count, "the repair")
    assert files_check(server)["found"] == count
