"""A self-signed certificate for a listener on localhost."""

import pathlib
import subprocess
import tempfile
import time
from pathlib import Path

import tools
from conftest import free_port

DAY = 86_400


def localhost_tls(folder: Path) -> dict[str, object]:
    """Writes a certificate and its key, and returns the options of a server that uses them."""
    cert, key = folder / "cert.pem", folder / "key.pem"
    tools.require("openssl")
    words = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=localhost".split()
    extensions = ["-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*words, *extensions, "-keyout", key, "-out", cert], check=True, capture_output=True)
    return {"tls_port": free_port(), "tls_cert_file": cert, "tls_key_file": key, "tls_auth_clients": "no"}


def peer_tls(folder):
    """Flags for a new self-signed certificate, which is its own authority."""
    folder.mkdir()
    cert, key = folder / "cert.pem", folder / "key.pem"
    tools.require("openssl")
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1"
    words = [*request.split(), "-addext", "basicConstraints=CA:FALSE", "-out", cert, "-keyout", key]
    subprocess.run(words, check=True, capture_output=True)
    return {"peer_tls_cert_file": cert, "peer_tls_key_file": key, "peer_tls_ca_cert_file": cert}


def mount(folder, files):
    """Replaces all files at once, as Kubernetes does."""
    version = pathlib.Path(tempfile.mkdtemp(dir=folder))
    for name, text in files.items():
        (version / name).write_text(text)
    (folder / "next").symlink_to(version)
    (folder / "next").replace(folder / "mount")


def issue(authority, starts=-DAY, expires=29 * DAY, names="DNS:localhost", usage="clientAuth,serverAuth"):
    """The files of a certificate. Its times are in seconds from now."""
    folder = pathlib.Path(tempfile.mkdtemp(dir=authority.folder))
    (folder / "index").touch()
    lines = "[c] database=index serial=serial policy=p copy_extensions=copy [p] commonName=supplied"
    (folder / "conf").write_text(lines.replace(" ", "\n"))
    first, last = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + it)) for it in (starts, expires))
    for line in (
        "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout key -out request "
        f"-addext subjectAltName={names} -addext extendedKeyUsage={usage}",
        "ca -batch -config conf -name c -md sha256 -rand_serial -notext -outdir . -in request -out cert "
        f"-cert ../ca.pem -keyfile ../ca.key -startdate {first} -enddate {last}",
    ):
        subprocess.run(["openssl", *line.split()], cwd=folder, check=True, capture_output=True)
    paths = {"cert": folder / "cert", "key": folder / "key", "ca": authority.folder / "ca.pem"}
    return {name: path.read_text() for name, path in paths.items()}
