"""The table's columns, and the credentials and volumes that they need."""

import enum
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from tools import ROOT

from harness.clusters.peer_network import Authority

DOCS = ROOT / "docs"
MEGABYTE = 1 << 20
IDLE_SECONDS = 2
CACHE_BYTES = 2 * MEGABYTE
VOLUME_BYTES = 64 * MEGABYTE
FREE_BYTES = 10 * MEGABYTE


class Condition(enum.Flag):
    TLS = enum.auto()
    PORTS = enum.auto()
    USER = enum.auto()
    IDLE = enum.auto()
    LAG = enum.auto()
    HOMES = enum.auto()
    CACHE = enum.auto()
    DISK = enum.auto()
    PROXY = enum.auto()


TLS, PORTS, USER, IDLE, LAG, HOMES, CACHE, DISK, PROXY = Condition

# The page of the manual that creates each user.
USERS = {
    "admin": "acl.md",
    "monitor": "acl.md",
    "backup": "acl.md",
    "operator": "acl.md",
    "proxy": "acl.md",
    "app": "production.md",
    "indexer": "changes.md",
}


def documented_rules(user: str) -> list[str]:
    """The user's rules in the manual, without its password."""
    rules = re.search(rf"ACL SETUSER {user} (on .*)", (DOCS / USERS[user]).read_text())[1]
    return [rule for rule in shlex.split(rules) if not rule.startswith(">")]


class Credentials:
    """A folder of secrets and certificates that all nodes share."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.password = "first-password"
        self.write(password=self.password, secret="first-peer-secret", **self.issue("first"))

    def issue(self, name: str) -> dict[str, str]:
        """A new CA, and its certificate for 127.0.0.1. One file has that and its key, so both change at once."""
        ca = Authority(self.folder / name)
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"]
        pair = ca.request("node", "-CA", ca.certificate, "-CAkey", ca.key, *extensions)
        return {"ca": Path(ca.certificate).read_text(), "pair": "".join(Path(it).read_text() for it in pair)}

    def write(self, **files: str | None) -> None:
        for name, text in files.items():
            if text is None:
                (self.folder / name).unlink()
            else:
                (self.folder / "next").write_text(text)
                (self.folder / "next").replace(self.folder / name)

    def secret_files(self) -> dict[str, Path]:
        return {
            "requirepass_file": self.folder / "password",
            "requirepass_alternate_file": self.folder / "other_password",
            "peer_secret_file": self.folder / "secret",
            "peer_secret_alternate_file": self.folder / "other_secret",
        }

    def tls_files(self, prefix: str = "tls") -> dict[str, Path]:
        files = {"cert_file": "pair", "key_file": "pair", "ca_cert_file": "ca"}
        return {f"{prefix}_{option}": self.folder / name for option, name in files.items()}


class Volume:
    """A small file system. A process of its own holds the mount namespace, so that it outlasts a node's restart."""

    def __init__(self, mount_point: Path) -> None:
        script = f'mount -t tmpfs -o size={VOLUME_BYTES} tmpfs "$0" && echo mounted && exec cat'
        words = ["unshare", "-rm", "sh", "-c", script, mount_point]
        self.holder = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.holder.stdout.readline() == b"mounted\n"
        self.prefix = ["nsenter", f"--target={self.holder.pid}", "--user", "--mount", "--preserve-credentials"]
        self.path = Path(f"/proc/{self.holder.pid}/root{mount_point}")

    def leave(self, free_bytes: int) -> None:
        """Resizes another program's file so that this much space is free."""
        with (self.path / "ballast").open("ab") as ballast:
            size = ballast.tell() + shutil.disk_usage(self.path).free - free_bytes
            ballast.truncate(size)
            os.posix_fallocate(ballast.fileno(), 0, size)

    def close(self) -> None:
        self.holder.communicate()
