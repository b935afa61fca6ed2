"""Builds the image with buildah and runs it without a container engine or a registry.

`buildah run --isolation chroot` gives a process the image's files, user and environment. The network and the
volumes are set up here, in namespaces of the test's own.
"""

import json
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import threading
from pathlib import Path

from clusters import DEADLINE_SECONDS
from harness.processes.namespaces import inside, run

ROOT = Path(__file__).parents[2]
CONTAINERFILE = ROOT / "packaging/container/Containerfile"
USER = 65532
# The test's own address on the bridge, where it also answers DNS queries.
GATEWAY = "10.97.0.1"
# What the Containerfile runs, besides cargo.
BUILDER_TOOLS = ["sh", "bash", "env", "strip", "ldd", "grep", "cp", "chmod", "mkdir"]


def output_of(*words: object, **options: object) -> str:
    words = list(map(str, words))
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, timeout=300, check=True, **options).stdout.strip()


class Storage:
    """A store of images and containers in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.words = ["buildah", "--root", folder / "root", "--runroot", folder / "run", "--storage-driver", "vfs"]

    def buildah(self, *words: object) -> str:
        return output_of(*self.words, *words)

    def build(self, binary: Path) -> None:
        """Packages `binary` as the image `trefoil`."""
        self.build_builder(binary)
        context = self.folder / "context"
        context.mkdir()
        output_of("strip", "-o", context / "trefoil", binary)
        self.build_from(context, "--tag=trefoil", "--build-arg=EXECUTABLE=prebuilt")

    def build_from(self, context: Path, *more: object) -> str:
        options = "--isolation chroot --pull=never --format docker --build-arg BUILDER=localhost/builder".split()
        return self.buildah("build", *options, *more, "--file", CONTAINERFILE, context)

    def build_builder(self, binary: Path) -> None:
        """Makes a stand-in for the Rust image from this machine's tools, libraries and certificates."""
        container = self.buildah("from", "scratch")
        root = Path(self.buildah("mount", container))
        tools = [shutil.which(tool) for tool in BUILDER_TOOLS]
        linked = subprocess.run(["ldd", binary, *tools], capture_output=True, text=True).stdout
        libraries = set(re.findall(r"(/\S+) \(0x", linked))
        output_of("cp", "--parents", "--dereference", *libraries, "/etc/ssl/certs/ca-certificates.crt", root)
        for folder in ["bin", "usr/bin"]:
            output_of("install", "-D", "--target-directory", root / folder, *tools)
        self.buildah("commit", "--quiet", "--rm", container, "builder")

    def config(self) -> dict:
        return json.loads(self.buildah("inspect", "--type", "image", "trefoil"))["Docker"]["config"]


class Network:
    """A bridge with a DNS server for its hosts. Create it in new network and mount namespaces."""

    def __init__(self) -> None:
        self.addresses: dict[str, str] = {}
        run("mount -t tmpfs tmpfs /run", "ip link set lo up", "ip link add switch up type bridge")
        run(f"ip addr add {GATEWAY}/24 dev switch")
        self.dns = socket.socket(type=socket.SOCK_DGRAM)
        self.dns.bind((GATEWAY, 53))
        threading.Thread(target=self.answer_queries, daemon=True).start()

    def add(self, name: str) -> str:
        address = self.addresses[name] = f"10.97.0.{10 + len(self.addresses)}"
        run(f"ip netns add {name}", f"ip link add {name} type veth peer name eth0 netns {name}")
        run(f"ip link set {name} master switch up")
        inside(name, "ip link set eth0 up", "ip link set lo up", f"ip addr add {address}/24 dev eth0")
        return address

    def answer_queries(self) -> None:
        """Answers A queries for the hosts' names, which have one label. Other queries get no records."""
        while True:
            query, client = self.dns.recvfrom(512)
            end = query.index(0, 12) + 5
            address = self.addresses.get(query[13 : end - 5].decode())
            is_known = bool(address) and query[end - 4 : end - 2] == b"\0\1"
            header = query[:2] + struct.pack("!5H", 0x8180, 1, is_known, 0, 0)
            record = struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) if is_known else b""
            self.dns.sendto(header + query[12:end] + record, client)


class Container:
    """A container of the image, with its own address, read-only files and a volume at /data."""

    def __init__(self, storage: Storage, network: Network, folder: Path, environment: dict[str, str]) -> None:
        self.storage, self.config, self.environment = storage, storage.config(), environment
        self.name, self.data, self.log = folder.name, folder / "data", folder / "server.log"
        self.address = network.add(self.name)
        self.id = storage.buildah("from", "--pull=never", "--dns=none", "trefoil")
        # The test's volume takes the place of the anonymous one.
        storage.buildah("config", "--volume=/data-", self.id)
        self.root = Path(storage.buildah("mount", self.id))
        folder.mkdir()
        # Like an engine, give a new volume the owner and mode of the image's directory.
        output_of("cp", "--archive", self.root / "data", self.data)
        self.hosts = self.root / "etc/hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        (self.root / "etc/hostname").touch()
        (self.root / "etc/resolv.conf").write_text(f"nameserver {GATEWAY}\n")
        # `buildah run` has no read-only root, so each directory of the image is a read-only volume.
        self.read_only = [path.name for path in self.root.iterdir() if path.name != "data"]
        self.volumes = [f"{self.root / name}:/{name}:ro" for name in self.read_only]
        self.volumes.append(f"{self.data}:/data")
        self.user = self.config["User"]
        self.process: subprocess.Popen | None = None

    def words(self, *command: str) -> list[object]:
        variables = [f"--env={name}={value}" for name, value in self.environment.items()]
        volumes = [f"--volume={volume}" for volume in self.volumes]
        options = ["--isolation=chroot", "--cap-drop=all", "--no-hosts", f"--user={self.user}", *volumes, *variables]
        nsenter = ["nsenter", f"--net=/run/netns/{self.name}"]
        return [*nsenter, *self.storage.words, "run", *options, self.id, "--", *command]

    def start(self, *command: str) -> None:
        words = self.words(*self.config["Entrypoint"], *(command or self.config["Cmd"]))
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def exec(self, *command: str) -> subprocess.CompletedProcess:
        words = self.words(*command)
        return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)

    def passes(self, test: list[str]) -> bool:
        """Runs a health check in the form that images and Compose files share."""
        assert test[0] == "CMD", "the image has no shell"
        return self.exec(*test[1:]).returncode == 0

    def pid(self) -> int:
        return int((self.data / "trefoil.pid").read_text())

    def stop(self) -> None:
        os.kill(self.pid(), signal.SIGTERM)
        assert self.process.wait(DEADLINE_SECONDS) == 0
