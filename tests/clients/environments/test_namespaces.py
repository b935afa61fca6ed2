"""Three hosts with their own network namespaces, host names and certificates."""

import os
import pathlib
import shutil
import subprocess
import sys

import pytest
import redis
from clusters import Node, until
from harness.clusters.peer_network import Authority, formed, logs, members
from harness.processes.namespaces import inside, run, run_isolated

pytestmark = pytest.mark.trefoil

NAMES = ["db-0.test", "db-1.test", "db-2.test"]
SERVICE = "db.test"


@pytest.mark.needs("namespaces", "openssl")
def test_a_tls_cluster_forms_fails_over_and_moves_across_hosts(tmp_path):
    run_isolated(__file__, tmp_path)


class Host(Node):
    """A node in the network namespace `name`, on the same ports as all others."""

    def __init__(self, folder, name, options):
        self.name = name
        folder.mkdir()
        super().__init__(folder, options)

    def start(self):
        self.port = 6379
        with self.log.open("ab") as log:
            words = ["nsenter", f"--net=/run/netns/{self.name}", *self.words(self.options)]
            self.process = subprocess.Popen(words, stdout=log, stderr=log)

    def one(self, **arguments):
        if "tls_port" not in self.options:
            return redis.Redis(self.name, self.port, **arguments)
        return redis.Redis(self.name, 6380, ssl=True, ssl_ca_certs=self.options["tls_ca_cert_file"], **arguments)


def build_network(folder):
    """Joins the hosts with a bridge, on links with a small MTU. Names resolve only through `folder/hosts`."""
    (folder / "hosts").touch()
    (folder / "nsswitch.conf").write_text("hosts: files\n")
    for name in ("hosts", "nsswitch.conf"):
        subprocess.run(["mount", "--bind", folder / name, f"/etc/{name}"], check=True)
    os.environ["RESOLV_MULTI"] = "on"
    run("mount -t tmpfs tmpfs /run", "ip link add switch up type bridge", "ip addr add 10.98.0.1/24 dev switch")
    for name in NAMES:
        run(f"ip netns add {name}", f"ip link add {name} mtu 1280 type veth peer name eth0 mtu 1280 netns {name}")
        run(f"ip link set {name} master switch up")
        inside(name, "ip link set eth0 up", "ip link set lo up")


def assign_addresses(first):
    for at, name in enumerate(NAMES):
        inside(name, "ip addr flush dev eth0", f"ip addr add 10.98.0.{first + at}/24 dev eth0")


def publish(folder, first, count=3):
    lines = [f"10.98.0.{first + at} {name} {SERVICE}\n" for at, name in enumerate(NAMES[:count])]
    (folder / "hosts").write_text("".join(lines))


def ip_counter(name, counter):
    words = ["nsenter", f"--net=/run/netns/{name}", "cat", "/proc/net/snmp"]
    names, values = subprocess.check_output(words, text=True).splitlines()[:2]
    return int(values.split()[names.split().index(counter)])


def scenario(folder):
    build_network(folder)
    assign_addresses(10)
    authority = Authority(folder / "authority")
    listeners = {"bind": "0.0.0.0", "peer": "0.0.0.0:7379", "protected_mode": "no", "failover_per_minute_max": 0}
    template = listeners | {"join": f"{SERVICE}:7379", "bootstrap_expect": 3}
    template |= {"tls_port": 6380, "tls_auth_clients": "no"}
    hosts = [Host(folder / name, name, template | authority.issue(SERVICE, name)) for name in NAMES]

    # The nodes start before their names exist, and two of three are not enough.
    for host in hosts:
        logs(host, f"cannot resolve {SERVICE}:7379")
    publish(folder, 10, count=2)
    logs(hosts[0], "found 2 of the 3 nodes")
    publish(folder, 10)
    leader = formed(hosts)
    assert sum(host.says("founding cluster") for host in hosts) == 1
    expected = {(f"{name}:7379", f"{name}:6380") for name in NAMES}
    assert {(row["peers"], row["address"]) for row in members(leader)} == expected

    # A silent partition of the leader causes a failover, and heals.
    survivor = next(host for host in hosts if host is not leader)
    run(f"ip link set {leader.name} nomaster")
    until(lambda: survivor.ask("SET", "k", "v"), "a failover")
    run(f"ip link set {leader.name} master switch")
    formed(hosts)

    # All hosts get new addresses while their nodes keep running.
    assign_addresses(20)
    publish(folder, 20)
    formed(hosts)
    until(lambda: [host.ask("GET", "k") for host in hosts] == [b"v"] * 3, "the data on every node")

    # A node that comes back empty rejoins.
    leader.kill()
    shutil.rmtree(leader.data)
    leader.start()
    until(lambda: leader.ask("GET", "k") == b"v", "a rejoined node")
    assert [ip_counter(name, "FragCreates") for name in NAMES] == [0] * 3

    # Without a certificate to name it, a wildcard listener announces the host's address.
    for host in hosts:
        host.kill()
    first = Host(folder / "first", NAMES[0], listeners | {"peer_secret": "shared"})
    second = Host(folder / "second", NAMES[1], first.options | {"join": f"{NAMES[0]}:7379"})
    until(lambda: second.ask("SET", "k", "v"), "a forwarded write")
    assert {row["peers"] for row in members(first)} == {"10.98.0.20:7379", "10.98.0.21:7379"}


if __name__ == "__main__":
    scenario(pathlib.Path(sys.argv[1]))
