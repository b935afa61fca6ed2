"""Nodes on hosts of their own, joined by a router that can drop some of their packets.

This runs inside `run_isolated`. Clients run on the router, so no network fault lies between them and a node.
"""

import contextlib
import fcntl
import json
import os
import pathlib
import re
import select
import socket
import subprocess
import threading
import urllib.request
from collections.abc import Iterator

import redis
from clusters import Node, until
from conftest import binary

from harness.clusters.proxies import SECRET, proxy_words
from harness.processes.namespaces import inside, run

CLIENT_PORT, PEER_PORT, HTTP_PORT = 6379, 7379, 8379
PIPE_BYTES = 4096
# The routing table whose paths carry only small packets.
NARROW = 100


def start_router() -> None:
    run("mount -t tmpfs tmpfs /run", "ip link set lo up")
    pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    # Without these errors, senders cannot discover a path's MTU.
    run("ip rule add iif lo ipproto icmp blackhole")


def address_of(number: int) -> str:
    return f"10.97.{number}.2"


def peer_address_of(number: int) -> str:
    return f"{address_of(number)}:{PEER_PORT}"


@contextlib.contextmanager
def rules(*selectors: str) -> Iterator[None]:
    def apply(verb: str) -> None:
        lines = "".join(f"rule {verb} {selector}\n" for selector in selectors)
        subprocess.run(["ip", "-batch", "-"], input=lines, text=True, check=True)

    apply("add")
    yield
    apply("del")


class Host(Node):
    """A node or a proxy whose standard error is a pipe."""

    def __init__(self, folder: pathlib.Path, number: int, is_proxy: bool = False, **options: object) -> None:
        self.name, self.address, self.is_proxy = f"h{number}", address_of(number), is_proxy
        self.log_is_read = threading.Lock()
        run(
            f"ip netns add {self.name}",
            f"ip link add {self.name} up type veth peer name eth0 netns {self.name}",
            f"ip addr add 10.97.{number}.1/24 dev {self.name}",
            f"ip route add {self.address} dev {self.name} mtu lock 1400 table {NARROW}",
        )
        inside(self.name, "ip link set eth0 up", "ip link set lo up", f"ip addr add {self.address}/24 dev eth0")
        inside(self.name, f"ip route add default via 10.97.{number}.1")
        shared = {"bind": self.address, "protected_mode": "no", "peer_secret": SECRET, "threads": 1}
        own = (
            {"http": f"{self.address}:{HTTP_PORT}"}
            if is_proxy
            else {"peer": peer_address_of(number), "failover_per_minute_max": 0}
        )
        (folder / self.name).mkdir()
        super().__init__(folder / self.name, shared | own | options)

    def start(self) -> None:
        self.port = CLIENT_PORT
        words = proxy_words(self.port, self.options) if self.is_proxy else self.words(self.options)
        reader, self.pipe = os.pipe()
        fcntl.fcntl(self.pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        command = ["nsenter", f"--net=/run/netns/{self.name}", *words]
        self.process = subprocess.Popen(command, cwd=self.folder, stdout=self.pipe, stderr=self.pipe)
        self.log.touch()
        threading.Thread(target=self.copy_log, args=(reader,), daemon=True).start()

    def copy_log(self, reader: int) -> None:
        with self.log.open("ab", buffering=0) as log:
            while piece := os.read(reader, PIPE_BYTES):
                with self.log_is_read:
                    log.write(piece)

    def one(self, **arguments: object) -> redis.Redis:
        return redis.Redis(self.address, self.port, **{"socket_timeout": 60, **arguments})

    def tool(self, *words: str) -> str:
        command = [binary(), *words, "--host", self.address, "-p", str(self.port)]
        return subprocess.run(command, capture_output=True, text=True, timeout=120).stdout

    def status(self) -> dict:
        return json.loads(until(lambda: self.tool("status", "--json"), "a status"))

    def problems(self) -> set[str]:
        """The causes in a proxy's metrics. It is no member, so `trefoil status` does not list it."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.options['http']}/metrics", timeout=60) as response:
            return set(re.findall(r'^trefoil_problem\{cause="(.*?)".* 1$', response.read().decode(), re.MULTILINE))

    def peer_connections(self) -> set[tuple[str, str, str]]:
        """Each open connection to another node, as this host's port and the other's address and port."""
        command = ["nsenter", f"--net=/run/netns/{self.name}", "ss", "-Htn4", "state", "established"]
        rows = [line.split() for line in subprocess.check_output(command, text=True).splitlines()]
        ends = [(own.partition(":")[2], *other.split(":")) for *_, own, other in rows]
        return {(own, address, port) for own, address, port in ends if str(PEER_PORT) in (own, port)}

    @contextlib.contextmanager
    def silent_connections(self) -> Iterator[None]:
        """Enters the block once this host has given up every silenced connection."""
        selectors, silenced = [], self.peer_connections()
        for own, address, port in silenced:
            selectors.append(f"from {self.address} to {address} ipproto tcp sport {own} dport {port} blackhole")
            selectors.append(f"from {address} to {self.address} ipproto tcp sport {port} dport {own} blackhole")
        assert silenced
        with rules(*selectors):
            until(lambda: silenced.isdisjoint(self.peer_connections()), "the end of the silent connections")
            yield

    def large_packets_dropped(self) -> contextlib.AbstractContextManager[None]:
        return rules(f"iif {self.name} lookup {NARROW}")

    def outgoing_packets_dropped(self) -> contextlib.AbstractContextManager[None]:
        return rules(f"iif {self.name} blackhole")

    def incoming_packets_dropped(self) -> contextlib.AbstractContextManager[None]:
        return rules(
            f"from 10.97.0.0/16 to {self.address} ipproto tcp sport {PEER_PORT} blackhole",
            f"from 10.97.0.0/16 to {self.address} ipproto tcp dport {PEER_PORT} blackhole",
        )

    @contextlib.contextmanager
    def blocked_log_pipe(self) -> Iterator[None]:
        with self.log_is_read:
            # The reader takes one of these before it stops, and the other fills the pipe.
            for _ in range(2):
                threading.Thread(target=os.write, args=(self.pipe, b"\n" * PIPE_BYTES), daemon=True).start()
            until(lambda: not select.select([], [self.pipe], [], 0.5)[1], "a full pipe")
            # Every kind of node logs a warning about this.
            with socket.create_connection((self.address, self.port)) as browser:
                browser.sendall(b"POST / HTTP/1.1\r\n")
            yield
