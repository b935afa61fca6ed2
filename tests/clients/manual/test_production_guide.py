"""Follows docs/production.md on loopback addresses, with a folder as the bucket and child processes as the services."""

import contextlib
import os
import random
import re
import signal
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest
import tools
from conftest import binary
from ports import free_port
from tools import ROOT

pytestmark = pytest.mark.trefoil

PAGE = (ROOT / "docs/production.md").read_text()
HOSTS = (1, 2, 3)
TIMEOUT_SECONDS = 120


def blocks(step, language="sh"):
    section = re.search(rf"^## {step}\. .*?(?=^## )", PAGE, flags=re.MULTILINE | re.DOTALL)[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, flags=re.MULTILINE | re.DOTALL)


class Site:
    """The workstation's directory, in which `db-N` also stands for that host's /etc/trefoil."""

    def __init__(self, folder):
        self.folder = folder
        self.subnet = f"127.{random.SystemRandom().randrange(1, 255)}.0."
        self.ports = {port: str(free_port()) for port in ("6379", "7379", "8379", "6390")}
        self.services = {}
        (folder / "bin").mkdir()
        (folder / "bin/trefoil").symlink_to(Path(binary()).resolve())
        self.env = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}"}

    def run(self, script):
        script = re.sub("|".join(self.ports), lambda port: self.ports[port[0]], script)
        script = script.replace("10.0.0.", self.subnet).replace("s3://your-bucket/prod", str(self.folder / "bucket"))
        script = script.replace("/etc/trefoil/", "").replace("/var/lib/trefoil", "data")
        assert not re.search(r"://|\b(sudo|ssh|scp)\b", script), script
        words = ["timeout", str(TIMEOUT_SECONDS), "bash", "-ec", script]
        ran = subprocess.run(words, cwd=self.folder, env=self.env, capture_output=True, text=True, check=False)
        assert ran.returncode == 0, f"{script}\n{ran.stdout}{ran.stderr}"
        return ran.stdout

    def start(self, host):
        folder = self.folder / f"db-{host}"
        with (folder / "journal").open("ab") as journal:
            words = [self.folder / "bin/trefoil", "server", "--config", "trefoil.conf"]
            self.services[host] = subprocess.Popen(words, cwd=folder, env=self.env, stdout=journal, stderr=journal)

    def kill(self, host):
        self.services[host].kill()
        self.services[host].wait()

    def get(self, host, route):
        url = f"http://{self.subnet}{host}:{self.ports['8379']}{route}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(url, timeout=TIMEOUT_SECONDS) as response:
                return response.read().decode()
        except urllib.error.HTTPError:
            return None

    def leaders(self):
        return [host for host in HOSTS if self.get(host, "/primary") is not None]

    def close(self):
        for host in self.services:
            self.kill(host)
        # A daemon that stops cleanly removes this file, so a missing process has crashed.
        with contextlib.suppress(FileNotFoundError):
            os.kill(int((self.folder / "trial/trefoil.pid").read_text()), signal.SIGKILL)


@pytest.mark.needs("openssl", "redis-cli")
def test_the_guide_deploys_a_cluster_that_restores_and_fails_over(tmp_path):
    with contextlib.closing(Site(tmp_path)) as site:
        site.run("".join(blocks(2) + blocks(3)))
        for host in HOSTS:
            site.start(host)

        shortcuts, check = blocks(5)
        status = [line.split() for line in site.run(shortcuts + check).splitlines()]
        for line in blocks(5, "text")[0].splitlines():
            assert line.split() in status
        without_tls = site.run("! trefoil status --host 10.0.0.1 --port 6379 2>&1")
        assert "the port expects TLS; add --tls" in without_tls and "Is the node running?" not in without_tls
        assert set(site.run(shortcuts + "".join(blocks(6))).split()) == {"OK"}
        assert site.run(shortcuts + blocks(7)[0]).split()[-1] == "hello"
        for host in HOSTS:
            assert "\ntrefoil_ready " in site.get(host, "/metrics")

        planned, _, after_the_crash = blocks(9)
        before = site.leaders()
        site.run(shortcuts + planned)
        [leader] = site.leaders()
        assert [leader] != before
        site.kill(leader)
        site.start(leader)
        assert site.run(shortcuts + after_the_crash).split()[-1] == "hello"


def test_prometheus_accepts_the_configuration(tmp_path):
    (tmp_path / "prometheus.yml").write_text(blocks(8, "yaml")[0])
    (tmp_path / "alerts.yml").symlink_to(ROOT / "packaging/monitoring/alerts.yml")
    subprocess.run([tools.program("promtool"), "check", "config", tmp_path / "prometheus.yml"], check=True)
