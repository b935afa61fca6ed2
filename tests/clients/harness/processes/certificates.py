"""A self-signed certificate for a listener on localhost."""

import subprocess
from pathlib import Path

import tools
from conftest import free_port


def localhost_tls(folder: Path) -> dict[str, object]:
    """Writes a certificate and its key, and returns the options of a server that uses them."""
    cert, key = folder / "cert.pem", folder / "key.pem"
    tools.require("openssl")
    words = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=localhost".split()
    extensions = ["-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*words, *extensions, "-keyout", key, "-out", cert], check=True, capture_output=True)
    return {"tls_port": free_port(), "tls_cert_file": cert, "tls_key_file": key, "tls_auth_clients": "no"}
