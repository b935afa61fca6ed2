"""Stands in for a network plugin, kube-proxy and cluster DNS. Services follow the real controller's EndpointSlices."""

import itertools
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from harness.processes.namespaces import inside, run
from kube_api import Api

HOST = "10.244.0.1"
DOMAIN = "svc.cluster.local"
# The address from which Istio's sidecar passes connections on.
SIDECAR = "127.0.0.6"


def create_bridge(folder: Path) -> None:
    """Sets up this process's namespaces, which stand for the Kubernetes nodes."""
    run("mount -t tmpfs tmpfs /run", "mount -t proc proc /proc", "ip link set lo up")
    run("ip link add pods up address 02:00:00:00:00:01 type bridge", f"ip addr add {HOST}/16 dev pods")
    run("ip route add 10.96.0.0/24 dev pods")
    files = {"resolv.conf": f"nameserver {HOST}", "nsswitch.conf": "hosts: files dns", "hosts": "127.0.0.1 localhost"}
    for name, text in files.items():
        (folder / name).write_text(text + "\n")
        subprocess.run(["mount", "--bind", folder / name, f"/etc/{name}"], check=True)


class Network:
    """As in CoreDNS, an answer is cached for `cache_seconds`, so it can name the previous address of a Pod."""

    def __init__(self, api: Api) -> None:
        self.cache_seconds = 3
        self.has_sidecars = False
        self.numbers = itertools.count(2)
        self.lock = threading.Lock()
        self.changed = threading.Event()
        self.attached: set[str] = set()
        self.names: dict[str, list[str]] = {}
        self.cache: dict[str, tuple[float, list[str]]] = {}
        self.rules = ""
        self.services = api.watch("services", self.changed.set)
        self.slices = api.watch("endpointslices", self.changed.set)
        for work in (self.follow_services, self.serve_dns):
            threading.Thread(target=work, daemon=True).start()

    def attach(self) -> tuple[str, str]:
        """Creates a pod's network namespace, and returns its name and its address. No address is used twice."""
        with self.lock:
            number = next(self.numbers)
            name, address = f"pod{number}", f"10.244.{number // 256}.{number % 256}"
            run(f"ip netns add {name}", f"ip link add {name} master pods up type veth peer name eth0 netns {name}")
            inside(name, "ip link set lo up", "ip link set eth0 up", f"ip addr add {address}/16 dev eth0")
            inside(name, "ip route add 10.96.0.0/24 dev eth0")
            self.attached.add(name)
            self.install_rules(name)
        return name, address

    def detach(self, name: str) -> None:
        with self.lock:
            self.attached.remove(name)
            run(f"ip link del {name}", f"ip netns del {name}")

    def endpoints(self, service: dict) -> list[tuple[dict, dict[str, int]]]:
        """The ready endpoints of a Service, each with its ports by name."""
        return [
            (endpoint, {port["name"]: port["port"] for port in piece["ports"]})
            for piece in self.slices.copy().values()
            if any(owner["uid"] == service["metadata"]["uid"] for owner in piece["metadata"].get("ownerReferences", []))
            for endpoint in piece["endpoints"] or []
            if endpoint["conditions"]["ready"]
        ]

    def follow_services(self) -> None:
        while self.changed.wait():
            self.changed.clear()
            names, rules = {}, []
            for service in self.services.copy().values():
                name = "{name}.{namespace}.".format(**service["metadata"]) + DOMAIN
                address, endpoints = service["spec"]["clusterIP"], self.endpoints(service)
                if address == "None":
                    names[name] = [it["addresses"][0] for it, _ in endpoints]
                    names |= {f"{it['hostname']}.{name}": it["addresses"] for it, _ in endpoints}
                    continue
                names[name] = [address]
                for port in service["spec"]["ports"]:
                    targets = [f"{it['addresses'][0]}:{ports[port['name']]}" for it, ports in endpoints]
                    rules += round_robin(address, port["port"], targets)
            with self.lock:
                self.names, previous, self.rules = names, self.rules, "".join(rules)
                if self.rules != previous:
                    for name in [None, *self.attached]:
                        self.install_rules(name)

    def install_rules(self, name: str | None) -> None:
        """Makes a pod's namespace, or this one, translate the addresses of Services."""
        enter = ["nsenter", f"--net=/run/netns/{name}"] if name else []
        rules = self.rules
        if name and self.has_sidecars:
            rules += f"-A INPUT -i eth0 -p tcp -j SNAT --to {SIDECAR}\n"
        subprocess.run([*enter, "iptables-restore"], input=f"*nat\n{rules}COMMIT\n", text=True, check=True)

    def serve_dns(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind((HOST, 53))
            while True:
                query, client = server.recvfrom(512)
                server.sendto(dns_reply(query, self.resolve), client)

    def resolve(self, name: str) -> list[str]:
        if name not in self.cache or self.cache[name][0] < time.monotonic():
            self.cache[name] = (time.monotonic() + self.cache_seconds, self.names.get(name, []))
        return self.cache[name][1]


def round_robin(address: str, port: int, targets: list[str]) -> list[str]:
    """iptables rules that give new connections to the targets in turn. Without any, a closed port refuses them."""
    targets = targets or [f"{HOST}:1"]
    rule = f"-A OUTPUT -d {address} -p tcp --dport {port} -m statistic --mode nth --packet 0"
    return [f"{rule} --every {len(targets) - at} -j DNAT --to {target}\n" for at, target in enumerate(targets)]


def dns_reply(query: bytes, resolve: Callable[[str], list[str]]) -> bytes:
    """Answers a query for IPv4 addresses. A name without addresses does not exist."""
    labels, at = [], 12
    while length := query[at]:
        labels.append(query[at + 1 : at + 1 + length].decode())
        at += 1 + length
    addresses = resolve(".".join(labels).lower())
    answers = addresses if query[at + 1 : at + 3] == b"\0\1" else []
    header = query[:2] + struct.pack("!5H", 0x8580 if addresses else 0x8583, 1, len(answers), 0, 0)
    records = [struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) for address in answers]
    return header + query[12 : at + 5] + b"".join(records)
