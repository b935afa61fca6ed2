"""The server accepts the parameters that the Helm chart renders. It runs without a network, and waits for its peers."""

import pathlib
import re
import shutil
import subprocess
import sys

import pytest
from clusters import until
from conftest import binary
from harness.clusters.peer_network import Authority
from harness.features.helm_chart import render
from harness.features.helm_values import EVERYTHING, JOINING, command, pod_of
from harness.processes.namespaces import run, run_isolated

pytestmark = pytest.mark.trefoil

RELEASES = [{}, {"mode": "leaderless", "zones": {"enabled": True}}, JOINING, EVERYTHING]


@pytest.mark.needs("namespaces", "openssl", "helm")
def test_the_server_accepts_every_rendered_parameter(tmp_path):
    run_isolated(__file__, tmp_path)


def write_secrets(folder):
    issued = Authority(folder / "authority").issue("*.db-peers.prod.svc.cluster.local", "db")
    secrets = folder / "etc/trefoil"
    for name in ("auth", "backup-keys", "client-tls", "peer-tls"):
        (secrets / name).mkdir(parents=True)
    for name in ("auth/password", "auth/peer-secret", "backup-keys/backup.keys"):
        (secrets / name).write_text("ab" * 32)
    for use in ("client-tls", "peer-tls"):
        for name, kind in {"tls.crt": "cert", "tls.key": "key", "ca.crt": "ca_cert"}.items():
            shutil.copy(issued[f"tls_{kind}_file"], secrets / use / name)


def check(folder, values):
    def relocated(text):
        return re.sub(r"(^|=)(/etc/|/data/|/backups/)", rf"\1{folder}\2", text)

    folder.mkdir()
    write_secrets(folder)
    objects = render(values)
    arguments, variables = command(pod_of(objects["StatefulSet/db"]), objects)
    assert "--node-name=db-4" in arguments
    if values is EVERYTHING:
        assert {"--maxmemory=2000000000", "--sentinel-name=$(POD_NAME)", "--zone=a"} <= set(arguments)
        assert not any(word.startswith("--threads") for word in arguments)
    log = folder / "server.log"
    with log.open("wb") as output:
        environment = {name: relocated(value) for name, value in variables.items()}
        server = subprocess.Popen([binary(), *map(relocated, arguments)], env=environment, stdout=output, stderr=output)
    waiting = "cannot resolve db-peers.prod.svc.cluster.local:7379"
    until(lambda: server.poll() is not None or waiting in log.read_text(), "a node that looks for its peers")
    assert server.poll() is None, log.read_text()
    # The server ignores a variable that names no parameter, with a warning.
    assert not re.search("WARN.*TREFOIL_", log.read_text()), log.read_text()
    server.kill()
    server.wait()


if __name__ == "__main__":
    run("ip link set lo up")
    for number, values in enumerate(RELEASES):
        check(pathlib.Path(sys.argv[1]) / str(number), values)
