"""Zones in network namespaces, joined by a switch that delays, counts and drops their frames.

Use it inside `namespaces.run_isolated`. Clients reach each zone over a link of its own, which has no delay.
"""

import collections
import pathlib
import queue
import socket
import subprocess
import threading
import time

import redis
from clusters import Node, until

from harness.processes.namespaces import inside, run

ETH_P_ALL, SOL_PACKET, PACKET_VNET_HDR = 3, 263, 15
VNET_HEADER_BYTES = 10
BROADCAST = b"\xff" * 6


class WideArea:
    """The kernel's netem module is often missing, so the delay is added here."""

    def __init__(self, folder: pathlib.Path, zones: list[str], round_trip: float) -> None:
        self.folder, self.zones, self.delay = folder, zones, round_trip / 2
        self.isolated: str | None = None
        self.bytes_to: collections.Counter[str] = collections.Counter()
        self.nodes: list[ZoneNode] = []
        self.in_flight: queue.SimpleQueue[tuple[float, str, bytes]] = queue.SimpleQueue()
        run("mount -t tmpfs tmpfs /run")
        self.ports = {zone: self.connect(at, zone) for at, zone in enumerate(zones, 1)}
        for zone in zones:
            threading.Thread(target=self.receive, args=(zone,), daemon=True).start()
        threading.Thread(target=self.deliver, daemon=True).start()

    @staticmethod
    def connect(number: int, zone: str) -> socket.socket:
        run(
            f"ip netns add {zone}",
            f"ip link add {zone} up type veth peer name wan address 02:00:00:00:00:0{number} netns {zone}",
            f"ip link add {zone}-lan up type veth peer name lan netns {zone}",
            f"ip addr add 10.96.{number}.1/24 dev {zone}-lan",
            f"ip route add 10.97.0.{number} dev {zone}-lan",
        )
        inside(zone, f"ip addr add 10.97.0.{number}/24 dev wan", f"ip addr add 10.96.{number}.2/24 dev lan")
        inside(zone, *(f"ip link set {link} up" for link in ("lo", "wan", "lan")))
        port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        # The header carries the checksum and segmentation work that veth leaves undone.
        port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
        port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
        port.bind((zone, ETH_P_ALL))
        return port

    def receive(self, source: str) -> None:
        while True:
            frame, (_, _, kind, *_) = self.ports[source].recvfrom(1 << 17)
            mac = frame[VNET_HEADER_BYTES : VNET_HEADER_BYTES + 6]
            for number, zone in enumerate(self.zones, 1):
                is_addressed = zone != source and mac in (BROADCAST, bytes([2, 0, 0, 0, 0, number]))
                if is_addressed and kind != socket.PACKET_OUTGOING and self.isolated not in (source, zone):
                    self.in_flight.put((time.monotonic() + self.delay, zone, frame))

    def deliver(self) -> None:
        while True:
            due, zone, frame = self.in_flight.get()
            time.sleep(max(0, due - time.monotonic()))
            self.bytes_to[zone] += self.ports[zone].send(frame)

    def start(self, zone: str, **options: object) -> "ZoneNode":
        """Starts a node, which joins the first one."""
        at, host = len(self.nodes), f"10.97.0.{self.zones.index(zone) + 1}"
        options |= {"zone": zone, "bind": host, "peer": f"{host}:{7379 + at}", "peer_secret": "shared"}
        options |= {"protected_mode": "no", "threads": 1}
        if self.nodes:
            options["join"] = self.nodes[0].options["peer"]
        node = ZoneNode(self.folder / f"{zone}-{at}", 6379 + at, options)
        self.nodes.append(node)
        until(lambda: node.ask("PING"), f"a node in {zone}")
        return node


class ZoneNode(Node):
    def __init__(self, folder: pathlib.Path, port: int, options: dict[str, object]) -> None:
        self.fixed_port = port
        folder.mkdir()
        super().__init__(folder, options)

    def start(self) -> None:
        self.port = self.fixed_port
        with self.log.open("ab") as log:
            words = ["nsenter", f"--net=/run/netns/{self.options['zone']}", *self.words(self.options)]
            self.process = subprocess.Popen(words, stdout=log, stderr=log)

    def one(self, **arguments: object) -> redis.Redis:
        return redis.Redis(self.options["bind"], self.port, **{"socket_timeout": 20, **arguments})
