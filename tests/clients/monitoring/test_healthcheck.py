"""`trefoil healthcheck` finds the local node and reports its state."""

import http.server
import os
import subprocess
import threading

import pytest
from clusters import until
from conftest import binary, free_port
from deployments import wait_ready
from harness.processes.certificates import localhost_tls
from harness.processes.starting import new_node  # noqa: F401

pytestmark = pytest.mark.trefoil


def check(*words: object, **variables: str) -> tuple[int, str]:
    words = [binary(), "healthcheck", *map(str, words)]
    ran = subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, timeout=60)
    return ran.returncode, (ran.stdout + ran.stderr).strip()


def test_it_needs_no_credentials_and_finds_the_address_like_the_node(new_node, tmp_path):
    node = new_node(requirepass="secret", **localhost_tls(tmp_path))
    wait_ready(node.start())
    address, port = node.options["http"], node.options["http"].split(":")[1]
    file = tmp_path / "trefoil.conf"
    file.write_text(f"http {address}\nrequirepass-file {tmp_path}/unreadable\n")
    passed = (0, "ok: leader")
    assert check("--http", address) == check("--config", file) == check(TREFOIL_CONFIG=str(file)) == passed
    file.write_text("http off\n")
    for host in ["localhost", "0.0.0.0"]:
        assert check("--config", file, TREFOIL_HTTP=f"{host}:{port}") == passed
    with node.frozen():
        code, text = check("--live", "--timeout", 1, "--http", address)
        assert code == 1 and "timed out" in text
    node.stop()
    code, text = check("--live", "--http", address)
    assert code == 1 and f"no answer from a node at {address}" in text


@pytest.mark.parametrize("options", [{}, {"member_kind": "witness"}], ids=["data", "witness"])
def test_a_waiting_node_is_alive_and_passes_once_it_has_joined(new_node, options):
    first = new_node()
    address = new_node(join=first.options["peer"], **options).start().options["http"]
    until(lambda: first.options["peer"] in check("--http", address)[1], "the reason")
    assert check("--http", address)[0] == 1 and check("--live", "--http", address) == (0, "ok")
    first.start()
    until(lambda: check("--http", address)[0] == 0, "readiness")


@pytest.mark.parametrize(
    ("address", "error"), [("off", "`http` is off"), ("127.0.0.1:0", "any port"), ("8379", "host:port")]
)
def test_an_unusable_address_is_explained(address, error):
    code, text = check("--http", address)
    assert code == 1 and error in text


def test_another_program_on_the_port_does_not_pass():
    class Page(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"<html>")

    with http.server.HTTPServer(("127.0.0.1", free_port()), Page) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        code, text = check("--http", f"127.0.0.1:{server.server_port}")
    assert code == 1 and "not a Trefoil node" in text
