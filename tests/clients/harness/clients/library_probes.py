"""Repeats the probes with which client libraries tell a standalone server from a cluster."""

import contextlib

import tools
from raw_resp import RawConnection

from harness.clients.raw_client import Client

GO_LIBRARIES = ["rueidis", "valkey"]
# The library name of current releases, with and without a framework's suffix, and an older release's connection name.
STACK_EXCHANGE = [
    "CLIENT SETINFO lib-name SE.Redis",
    "CLIENT SETINFO lib-name SE.Redis-aspnet-DC",
    "CLIENT SETNAME host(SE.Redis-v2.6.66.47313)",
]
NO_CLUSTER = "-ERR This instance has cluster support disabled"
# Whether a probe finds a cluster in databases 0 and 1.
FINDINGS = {"native": [True, False], "standalone": [False, False], "cluster": [True, True]}


def ask_lines(connection, *lines):
    return [reply.decode() for reply in connection.ask([line.encode().split() for line in lines])]


def go_handshake(connection, library):
    """rueidis and valkey-go give up if HELLO or CLIENT TRACKING fails."""
    announce = [f"CLIENT SETINFO LIB-NAME {library}", "CLIENT SETINFO LIB-VER 1.0.68"]
    hello, *others = ask_lines(connection, "HELLO 3", "CLIENT TRACKING ON OPTIN", *announce)
    assert hello.startswith("%") and others == ["+OK\r\n"] * 3


def go_mode(port, library):
    """With one address, an error that mentions the cluster selects the standalone client."""
    with RawConnection(port) as connection:
        go_handshake(connection, library)
        slots, shards = ask_lines(connection, "CLUSTER SLOTS", "CLUSTER SHARDS")
    assert slots[0] == shards[0]
    if slots.startswith("*"):
        return "cluster"
    assert "CLUSTER" in slots.upper()
    return "standalone"


def stack_exchange_modes(port, announcement):
    """The server types that StackExchange.Redis concludes from its probes. The last one holds."""
    with RawConnection(port) as connection:
        assert ask_lines(connection, announcement, "CLIENT ID", "CONFIG GET databases")[0] == "+OK\r\n"
        probes = ["SENTINEL MASTERS", "INFO replication", "INFO server", "CLUSTER NODES"]
        masters, _, info, nodes = ask_lines(connection, *probes)
    reported = info.partition("_mode:")[2].split()[0]
    return ["sentinel"] * masters.startswith("*") + [reported] + ["cluster"] * (not nodes.startswith("-"))


def assert_probes_find_a_standalone_server(one):
    assert [go_mode(one.port, library) for library in GO_LIBRARIES] == ["standalone"] * 2
    assert [stack_exchange_modes(one.port, line) for line in STACK_EXCHANGE] == [["standalone"]] * 3


def glide_client(one):
    glide = tools.native_client("glide_sync")
    addresses = [glide.NodeAddress("127.0.0.1", one.port)]
    advanced = glide.AdvancedGlideClientConfiguration(connection_timeout=20_000)
    options = glide.GlideClientConfiguration(addresses, request_timeout=20_000, advanced_config=advanced)
    return contextlib.closing(glide.GlideClient.create(options))


def findings(one):
    """JuiceFS's probe. If it finds a cluster, it uses other key names, in database 0."""
    replies = [Client(one, f"SELECT {db}")("CLUSTER INFO") for db in (0, 1)]
    return [("cluster mode" if reply[0] == "-" else "cluster_state:") in reply for reply in replies]


def assert_origin(origin, *nodes):
    for one in nodes:
        assert (one.info("cluster")["cluster_data_origin"], findings(one)) == (origin, FINDINGS[origin])
