"""Certificates and cluster checks shared by the tests of the peer network."""

import pathlib
import subprocess

import tools
from clusters import Node, pairs, until
from conftest import free_port

FORM_SECONDS = 60


class Authority:
    """A certificate authority in a folder of its own."""

    def __init__(self, folder: pathlib.Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.certificate, self.key = self.request("ca", "-addext", "keyUsage=critical,keyCertSign")

    def request(self, label: str, *more: str) -> tuple[str, str]:
        certificate, key = (str(self.folder / f"{label}.{suffix}") for suffix in ("pem", "key"))
        tools.require("openssl")
        words = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        words += ["-subj", f"/CN={self.folder.name}-{label}", "-out", certificate, "-keyout", key]
        subprocess.run([*words, *more], check=True, capture_output=True)
        return certificate, key

    def issue(self, *names: str) -> dict[str, str]:
        """Returns the peer and client TLS flags for a new certificate that has only these DNS names."""
        extensions = ["basicConstraints=CA:FALSE", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names)]
        words = [word for extension in extensions for word in ("-addext", extension)]
        certificate, key = self.request(names[-1], "-CA", self.certificate, "-CAkey", self.key, *words)
        files = {"cert_file": certificate, "key_file": key, "ca_cert_file": self.certificate}
        return {f"{prefix}_{name}": path for prefix in ("tls", "peer_tls") for name, path in files.items()}


def free_addresses(count: int, host: str = "127.0.0.1") -> list[str]:
    return [f"{host}:{free_port()}" for _ in range(count)]


def members(node: Node) -> list[dict]:
    return [pairs(row) for row in node.ask("CLUSTER", "MEMBERS")]


def node_id(node: Node) -> str:
    return (node.data / "node.id").read_text().split()[1]


def formed(nodes: list[Node]) -> Node:
    """Waits until exactly these nodes are one cluster that can fail over, and returns its leader."""
    by_id = {node_id(node): node for node in nodes}

    def leader_seen_by(node: Node) -> str | None:
        rows = members(node)
        is_whole = {row["node"] for row in rows if row["electable"] and row["vote"] == "voter"} == set(by_id)
        is_whole = is_whole and len(rows) == len(nodes) and node.ask("SET", "formed", 1)
        return next(row["node"] for row in rows if row["leads"]) if is_whole else None

    def leader() -> Node | None:
        seen = {leader_seen_by(node) for node in nodes}
        return by_id.get(seen.pop()) if len(seen) == 1 else None

    try:
        return until(leader, "one cluster", FORM_SECONDS)
    except AssertionError as error:
        raise AssertionError("\n\n".join(node.log_tail() for node in nodes)) from error


def logs(node: Node, text: str) -> None:
    until(lambda: node.says(text), f"the log line {text!r}")
